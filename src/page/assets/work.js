// Tasks, messages and timers, as every view shows them.
import { html } from './preact-htm.js';
import { Action } from './changes.js';
import { amount, naturally, time } from './format.js';
import { Key, ObjectLink } from './parts.js';
import { visible } from './text.js';
import { Columns } from './widgets.js';

// Each state has a sign, so that colour is never the only difference.
export const STATES = {
  running: { sign: '●', style: 'served' },
  waiting: { sign: '◐', style: 'moving' },
  scheduled: { sign: '○', style: 'moving' },
  failing: { sign: '▲', style: 'in_doubt' },
  failed: { sign: '✕', style: 'not_served' },
};

// A message, a timer or an alarm that keeps ending processes waits for an operator, as a failed task does.
const STOPPED = STATES.failed;

export const nextTime = (item) => item.next_ms ?? item.retry_ms ?? item.due_ms ?? item.at_ms;

export function stateOf(item) {
  if (item.stopped) return 'stopped';
  if (item.state && item.state !== 'waiting') return item.state;
  return item.failing ? 'failing' : nextTime(item) > Date.now() ? 'scheduled' : 'waiting';
}

function Badge({ state }) {
  const { sign, style } = STATES[state] ?? STOPPED;
  return html`<span class="state ${style}"><span aria-hidden="true">${sign} </span>${state}</span>`;
}

// A task stays failing while its next attempt runs.
export function State({ item }) {
  const state = stateOf(item);
  return html`${state === 'running' && item.failing && html`<${Badge} state="failing" />${' '}`}<${Badge} state=${state} />`;
}

// The sorts of problems that the page shows from the database already.
const STORED_SORTS = new Set(['task failed', 'task failing', 'timer failing', 'message failing']);

export const otherProblems = (problems) => (problems ?? []).filter((it) => !STORED_SORTS.has(it.what));

// One group for each method or task, with its counts by state.
export function groupsOf({ counts }) {
  const groups = new Map();
  for (const it of counts) {
    const { kind, method, state } = it;
    const name = `${kind}/${method}`;
    groups.set(name, { ...groups.get(name), name, kind, method, task: method.match(/^task:(.*)/)?.[1], [state]: it });
  }
  return [...groups.values()].sort((one, other) => naturally(one.name, other.name));
}

export const countOf = ({ incomplete }, state, found) => `${amount(found?.count ?? 0)}${incomplete.includes(state) ? '+' : ''}`;

export function TaskActions({ group: { kind, task, failing, failed } }) {
  const change = { kind, flag: 'task', value: task };
  return html`
    ${(failing || failed) && html`<${Action} label="Retry all" what="tasks ${kind}.${task}" change=${{ verb: 'retry', ...change }}
      effect="Its held, failing and failed tasks begin again now. A failed one gets all its tries again." />`}
    ${failed && html`<${Action} label="Drop failed" what="tasks ${kind}.${task}" change=${{ verb: 'drop', ...change }}
      effect="Its tasks that have no try left are removed. This cannot be undone." />`}`;
}

// Says when a piece of work runs next, or where it runs now.
export function schedule(item) {
  const state = stateOf(item);
  if (state === 'running') return `on ${item.process} since ${time(item.since_ms)}, attempt ${item.attempt}`;
  if (state === 'failed') return 'no try left';
  if (state === 'stopped') return 'until it is retried';
  return `${{ failing: 'next attempt', scheduled: 'due', waiting: 'since' }[state]} ${time(nextTime(item))}`;
}

export const Name = ({ item }) => html`<b>${item.task ?? item.method}</b>${item.name != null && html` “<${Key} of=${item.name} />”`}`;

// Shows the last failure. A failure that release 0.1.4 has stored has only its error, and no evidence.
// `what` names what has failed, if that is not a numbered attempt.
export function Evidence({ item: { evidence, error }, what }) {
  if (!evidence) return error && html`<div class="evidence"><p class="error">${visible(error)}</p></div>`;
  const { attempt, at_ms: at, process, causes, traceback } = evidence;
  return html`<div class="evidence">
    <p class="faint">${what ?? `Attempt ${attempt}`} failed at ${time(at)}${process && ` on ${process}`}</p>
    <p class="error">${visible(evidence.error)}</p>
    ${causes.map((cause) => html`<p class="error"><span class="faint">caused by: </span>${visible(cause)}</p>`)}
    ${traceback && html`<details><summary>Traceback</summary><pre tabindex="0">${visible(traceback)}</pre></details>`}
  </div>`;
}

export function WorkTable({ items }) {
  const hasErrors = items.some((it) => it.error);
  const when = (it) => (it.failures > 0 && it.evidence ? time(it.evidence.at_ms) : schedule(it));
  return html`<table class="work">
    <${Columns} titles=${['Object', 'Work', 'State', 'Time', hasErrors && 'Last error'].filter(Boolean)} />
    <tbody>${items.map((it) => html`<tr key=${it.id}>
      <td class="name"><${ObjectLink} to=${it.object} /></td>
      <td class="wraps"><${Name} item=${it} /></td>
      <td><${State} item=${it} /></td>
      <td class="faint">${when(it)}</td>
      ${hasErrors && html`<td class="text"><span class="clipped">${visible(it.error ?? '')}</span></td>`}
    </tr>`)}</tbody>
  </table>`;
}
