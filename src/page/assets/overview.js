// The overview of objects: what is failing, and the kinds, methods, blocks, live objects and tasks.
import { html, useState } from './preact-htm.js';
import { objectsAt } from './address.js';
import { Action } from './changes.js';
import { END_TITLES, EndCells, EndsTable, LeftOut, SORTS, errorsAt, mostlyFails, nameOf, subjectsOf, totalOf } from './ends.js';
import { amount, capital, counted, plural, rounded, span } from './format.js';
import { KeptMessages } from './kept.js';
import { LiveObjects } from './live.js';
import { Empty, ObjectLink, Pages, Part, Text, usePart, why } from './parts.js';
import { Columns } from './widgets.js';
import { STATES, TaskActions, WorkTable, countOf, groupsOf, otherProblems } from './work.js';

const KINDS_PAUSE_MS = 5000;
const FAILURES_SHOWN = 5;
const NAMED_IN_HEADLINE = 3;
const BARS = 30;

// The ends of the last ten minutes, unless they are unknown.
const endsOf = (figures) => (figures.error ? undefined : figures.data?.ends);

// The headline's sentences about the subjects that mostly fail. Those with the most failures are named.
function mostlyFailing(figures) {
  const failing = (endsOf(figures)?.items ?? []).filter((it) => mostlyFails(it.counts)).sort((a, b) => b.counts.failed - a.counts.failed);
  const sentences = failing.slice(0, NAMED_IN_HEADLINE).map(({ of, counts }) => html`
    ${SORTS[of.sort].lead} <a href=${errorsAt(of)}>${nameOf(of)}</a> failed ${amount(counts.failed)} of ${amount(totalOf(counts))} times in the last 10\u00a0minutes.`);
  const more = failing.length - sentences.length;
  return more > 0 ? [...sentences, `${plural(more, 'more mostly fails', 'more mostly fail')}.`] : sentences;
}

// The headline if nothing is known to fail. It is green only if every executor has said how its work has ended.
function quietHeadline(figures) {
  const sentence = 'No task, message or timer is failing.';
  if (figures.error) return ['faint', [sentence, 'It is unknown how calls and tasks have ended.']];
  if (!figures.data) return ['faint', ['Loading…']];
  const { unknown } = figures.data.ends;
  if (unknown.length > 0) return ['faint', [sentence, `It is unknown how calls and tasks have ended on ${plural(unknown.length, 'executor')}.`]];
  const silent = figures.data.live.unknown.length;
  if (silent > 0) return ['faint', [sentence, `It is unknown how blocks and live objects have ended on ${plural(silent, 'executor')}.`]];
  return ['served', [sentence]];
}

// The summary's level, which is a CSS class, and its sentences.
function headline({ data, error }, figures, problems) {
  const failing = mostlyFailing(figures);
  if (error) return ['in_doubt', failing.length ? failing : ['It is unknown whether anything fails.']];
  if (!data) return failing.length ? ['in_doubt', failing] : ['faint', ['Loading…']];
  const sum = (state, isTask) => groupsOf(data).filter((it) => Boolean(it.task) === isTask).reduce((all, it) => all + (it[state]?.count ?? 0), 0);
  const say = (count, one, many) => count > 0 && `${amount(count)}\u00a0${count === 1 ? one : many}.`;
  const stored = [say(sum('failed', true), 'task has failed', 'tasks have failed'), say(sum('failing', true), 'task is failing', 'tasks are failing'),
    say(sum('failing', false), 'message or timer is failing', 'messages or timers are failing'),
    say(sum('failed', false), 'message or timer is stopped', 'messages or timers are stopped')].filter(Boolean);
  const sentences = [...failing, ...stored.map((it) => (data.incomplete.includes('failed') ? `At least ${it}` : it)),
    say(problems.length, 'problem needs attention', 'problems need attention')].filter(Boolean);
  return sentences.length ? ['in_doubt', sentences] : quietHeadline(figures);
}

function Summary({ counts, figures }) {
  const { data, error } = usePart('problems');
  const problems = otherProblems(error ? [] : data?.problems);
  const [level, sentences] = headline(counts, figures, problems);
  const isWell = !error && !['in_doubt', 'not_served'].includes(data?.summary?.level);
  const cluster = error ? 'No manager answers. Objects are shown as the database has them.' : data?.summary?.sentence;

  return html`<section id="summary" class=${isWell ? level : 'in_doubt'}>
    <p id="sentence">${sentences.map((it, at) => [at > 0 && ' ', it])}</p>
    <p title=${error ? why(error) : ''}>${cluster} <a href="#">See the cluster</a></p>
    ${problems.length > 0 && html`<ul>${problems.map(({ what, object, executor, advice }) => html`<li>
      ${capital(what)}${object && html`: <${ObjectLink} to=${object} />`} on ${executor}: <${Text} of=${advice} />
    </li>`)}</ul>`}
  </section>`;
}

function Kinds({ address }) {
  const tile = ({ kind, objects }) => html`<a key=${kind} href=${objectsAt({ kind })}>${kind} <b>${counted(objects)}</b></a>`;
  const show = ({ kinds, next }) => html`
    ${kinds.length ? html`<div class="tiles">${kinds.map(tile)}</div>` : html`<${Empty}>No object is stored yet. One appears here with its first change.<//>`}
    <${Pages} address=${address} next=${next} />`;
  return html`<${Part} id="kinds" title="Kinds" part=${usePart('kinds', { after: address.after ?? '' }, KINDS_PAUSE_MS)} show=${show} />`;
}

const latestFirst = (a, b) => (b.evidence?.at_ms ?? 0) - (a.evidence?.at_ms ?? 0);

function Failures({ counts }) {
  const part = usePart('failures');
  const [all, setAll] = useState(false);
  const ofMethod = ({ kind, method, failing, failed }) => html`<p class="line" key="${kind}/${method}">
    <span>Failing messages and timers for <b>${kind}.${method}</b>: ${countOf(counts.data, 'failing', failing)}${failed && `, and ${countOf(counts.data, 'failed', failed)} stopped`}</span>
    <${Action} label="Retry all" what="messages for ${kind}.${method}" effect="Its failing, stopped and held messages and timers run again now."
      change=${{ verb: 'retry', kind, flag: 'method', value: method }} />
  </p>`;
  const about = ({ items, has_more: hasMore }) => html`
    ${(hasMore || (!all && items.length > FAILURES_SHOWN)) && html`<span class="faint">${all ? items.length : FAILURES_SHOWN} of ${hasMore && 'over '}${items.length}</span>`}
    ${items.length > FAILURES_SHOWN && html`<button class="end" onClick=${() => setAll(!all)}>${all ? 'Show fewer' : 'Show more'}</button>`}`;
  const show = ({ items }) => html`
    <${WorkTable} items=${items.toSorted(latestFirst).slice(0, all ? items.length : FAILURES_SHOWN)} />
    ${counts.data && groupsOf(counts.data).filter((it) => !it.task).map(ofMethod)}`;
  return (part.error || part.data?.items.length > 0) && html`<${Part} id="failures" title="Failures" part=${part} about=${about} show=${show} />`;
}

const total = (numbers) => numbers.reduce((sum, it) => sum + it, 0);
const duration = (ms) => (ms == null ? '–' : ms < 1000 ? `${rounded(ms)} ms` : span(ms));

function Method({ method: it, seconds, ends }) {
  const subject = { sort: 'method', kind: it.kind, name: it.method };
  const rates = it.runs.map((count, at) => count / seconds[at]).reverse().slice(0, BARS);
  const most = Math.max(...rates) || 1;
  const isRecent = it.recent?.count > 0;
  const { median_ms: median, p99_ms: p99 } = isRecent ? it.recent : it.total;
  return html`<tr class=${isRecent ? '' : 'faint'}>
    <td class="name"><b>${nameOf(subject)}</b></td>
    <td>
      <span class="number">${seconds.length ? `${rounded(total(it.runs) / total(seconds))}/s` : '–'}</span>
      <span class="minutes" aria-hidden="true">${rates.map((rate) => html`<i style=${{ height: `${(100 * rate) / most}%` }} />`)}</span>
    </td>
    <${EndCells} ends=${ends} subject=${subject} />
    <td data-label="median">${duration(median)}</td>
    <td data-label="p99">${duration(p99)}</td>
    <td data-label="runs since start">${amount(it.total.count)}</td>
  </tr>`;
}

function Methods({ figures }) {
  const about = ({ methods, seconds }) => methods.length > 0 && html`
    <span class="faint">ends at the running processes in the last 10 min${seconds.length > 0 && `, rates and times in the last ${Math.round(total(seconds))} s`}</span>
    ${methods.some((it) => !it.recent?.count) && html`<span class="end faint">Grey rows have the times since the processes started.</span>`}`;
  const show = ({ methods, seconds, unknown, ends }) => html`
    <${LeftOut} reasons=${unknown.length ? unknown : ends.unknown} />
    ${methods.length ? html`<div class="rows"><table class="figures">
      <${Columns} titles=${['Method', 'Rate', ...END_TITLES, 'Median', 'p99', 'Runs since start']} />
      <tbody>${methods.map((it) => html`<${Method} key="${it.kind}/${it.method}" method=${it} seconds=${seconds} ends=${ends} />`)}</tbody>
    </table></div>` : !unknown.length && html`<${Empty}>No method has run since the processes started.<//>`}`;
  return html`<${Part} id="methods" title="Methods" part=${figures} about=${about} show=${show} />`;
}

function Tasks({ counts }) {
  const cell = ({ kind, task, ...found }, state) => html`<td data-label=${state} class="faint">
    ${found[state] ? html`<a class=${STATES[state].style} href=${objectsAt({ kind, task, state })}>${countOf(counts.data, state, found[state])}</a>`
      : countOf(counts.data, state)}
    ${state === 'waiting' && found.waiting && `, the oldest for ${span(Math.max(0, counts.at - found.waiting.first_ms))}`}
  </td>`;
  const show = (data) => {
    const tasks = groupsOf(data).filter((it) => it.task);
    if (!tasks.length) return html`<${Empty}>${data.incomplete.length ? 'No task is among the rows that were read.' : 'No task runs, waits or needs a retry.'}<//>`;
    return html`<div class="rows"><table class="figures">
      <${Columns} titles=${['Task', ...Object.keys(STATES).map(capital), ' ']} />
      <tbody>${tasks.map((it) => html`<tr key="${it.kind}/${it.task}">
        <td class="name"><b>${it.kind}.${it.task}</b></td>
        ${Object.keys(STATES).map((state) => cell(it, state))}
        <td><span class="actions"><${TaskActions} group=${it} /></span></td>
      </tr>`)}</tbody>
    </table></div>`;
  };
  const about = (data) => data.incomplete.length > 0 && html`<span class="end faint">+ There may be more: counting stops at 100,000 rows.</span>`;
  return html`<${Part} id="tasks" title="Tasks" part=${counts} about=${about} show=${show} />`;
}

// The ends of one sort. `unknownIn` names the part of `figures` that lists the executors which are left out.
function Ended({ figures, sort, id, title, column, unknownIn }) {
  const subjects = subjectsOf(figures, sort);
  const about = () => html`<span class="faint">at the running processes, in the last 10 min</span>`;
  const show = (data) => html`
    <${LeftOut} reasons=${data[unknownIn].unknown} />
    <${EndsTable} title=${column} subjects=${subjects} ends=${data.ends} />`;
  return subjects.length > 0 && html`<${Part} id=${id} title=${title} part=${figures} about=${about} show=${show} />`;
}

export function Overview({ address }) {
  const counts = usePart('counts');
  const figures = usePart('methods');
  return html`
    <${Summary} counts=${counts} figures=${figures} />
    <${Failures} counts=${counts} />
    <${KeptMessages} />
    <${Kinds} address=${address} />
    <${Methods} figures=${figures} />
    <${Ended} figures=${figures} sort="block" id="blocks" title="Blocks" column="Block" unknownIn="live" />
    <${LiveObjects} figures=${figures} />
    <${Tasks} counts=${counts} />
    <${Ended} figures=${figures} sort="task" id="ended" title="Ended tasks" column="Task" unknownIn="ends" />`;
}
