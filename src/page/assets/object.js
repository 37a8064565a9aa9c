// The view of one object: its owner, its live instance, its work, its tasks' outputs, its state, and its logs and maps.
import { html, useState } from './preact-htm.js';
import { Action } from './changes.js';
import { amount, capital, counted, plural, size, span, time, visible } from './format.js';
import { Instance } from './live.js';
import { Empty, ObjectLink, Part, Text, Trail, usePart, why } from './parts.js';
import { Block, Inline, isCut } from './values.js';
import { ShardLink } from './widgets.js';
import { Evidence, Name, State, otherProblems, schedule, stateOf } from './work.js';

const MAX_ITEMS = 1000;
const WHOLE_STATE_PAUSE_MS = 60000;

// Loads a part that has lists. Also returns a function that draws how much of a list is shown, with a button for more.
function useLists(id, name) {
  const [limit, setLimit] = useState(10);
  const more = ({ count, items }, which) => count > items.length && html`
    <span class="end faint">the ${which} ${amount(items.length)}</span>
    ${limit < MAX_ITEMS && html`<button onClick=${() => setLimit(limit * 10)}>Show more</button>`}`;
  return [usePart('object', { ...id, part: name, limit }), more];
}

function Facts({ stored, live: { data, error } }) {
  const unknown = error ? why(error) : data?.owner_unknown;
  const { owner, turn, turn_unknown: silence, live_unknown: unreported } = (!unknown && data) || {};
  return html`<div id="facts" class="line faint">
    ${stored?.state && html`<span>Version ${amount(stored.version)}</span>`}
    ${stored && html`<${ShardLink} shard=${stored.shard} />`}
    ${stored?.results > 0 && html`<span>${plural(stored.results, 'stored result')}</span>`}
    ${data && !unknown && html`<span>${owner ? `Owned by ${owner.name}` : 'It has no owner'}</span>`}
    ${turn && html`<span class="in_doubt">▲ ${turn.method ?? 'A block'} has run for ${span(turn.ms)}, and ${plural(turn.waiting, 'turn waits', 'turns wait')}</span>`}
    ${(unknown || silence) && html`<details>
      <summary class="in_doubt">${unknown ? 'Its owner is unknown' : 'Its running turn is unknown'}</summary>${unknown ?? silence}
    </details>`}
    ${unreported && html`<details><summary class="in_doubt">Its connections are unknown</summary>${unreported}</details>`}
  </div>`;
}

function Problems({ id, problems }) {
  return problems.length > 0 && html`<section id="problems">
    <div class="line">
      <h2>Problems</h2>
      <span class="end actions">${problems.some((it) => it.can_retry) && html`<${Action} what="${id.kind}/${id.key}"
        change=${{ verb: 'retry', ...id }} effect="All its stopped and failing work runs again now." />`}</span>
    </div>
    ${problems.map((it) => html`<p class="in_doubt">▲ ${capital(it.what)}: <${Text} of=${it.advice} /></p>`)}
  </section>`;
}

function Item({ id, sort, item }) {
  const state = stateOf(item);
  const what = `the ${sort} ${item.task ?? item.method}`;
  const one = { ...id, flag: 'message', value: item.id };
  return html`<article>
    <div class="line">
      <${State} of=${state} />
      <span><${Name} item=${item} />${item.kind && (item.kind !== id.kind || item.key !== id.key) && html` to <${ObjectLink} to=${item} />`}</span>
      <span class="faint schedule">${schedule(item)}${item.crashes > 0 && `, ${plural(item.crashes, 'crash', 'crashes')}`}</span>
      <span class="end actions">
        ${state.startsWith('fail') && html`<${Action} what=${what} change=${{ verb: 'retry', ...one }}
          effect=${state === 'failed' ? 'It begins again now, with all its tries.' : 'It runs again now.'} />`}
        ${state === 'running' && html`<${Action} label="Restart" what="the running tasks" change=${{ verb: 'retry', ...id, flag: 'running' }}
          effect="Each running task of this object is interrupted, and begins again. That uses no try." />`}
        <${Action} what=${what} change=${{ verb: 'drop', ...one }} effect="It is removed, and does not run again. This cannot be undone." />
      </span>
    </div>
    <${Evidence} item=${item} />
    <dl><dt>Arguments</dt><dd><${Inline} value=${item} /></dd><dt>Id</dt><dd class="value">${item.id}</dd></dl>
  </article>`;
}

function Work({ id }) {
  const [part, more] = useLists(id, 'work');
  const sorts = ['task', 'message', 'timer'];
  return sorts.map((sort) => {
    const list = part.data?.[`${sort}s`];
    const about = () => html`<span class="faint">${list.count ? counted(list.count) : 'none'}</span>${more(list, 'first')}`;
    const show = () => list.items.map((it) => html`<${Item} key=${it.id} id=${id} sort=${sort} item=${it} />`);
    return html`<${Part} id="${sort}s" title="${capital(sort)}s" part=${part} about=${about} show=${show} />`;
  });
}

const END_STYLES = { succeeded: 'served', failed: 'not_served', cancelled: 'faint' };

// The last items of an output. Pieces of text, such as a model's words, are joined. Other items are listed.
function LastItems({ items }) {
  const isText = items.every((it) => it.start.startsWith('"') && !isCut(it));
  if (isText) return html`<pre tabindex="0">${items[0].number > 1 && '… '}${visible(items.map((it) => JSON.parse(it.start)).join(''))}</pre>`;
  return html`<dl>${items.map((it) => html`<div key=${it.number}><dt>${it.number}</dt><dd><${Inline} value=${it} /></dd></div>`)}</dl>`;
}

function Output({ output: { id, task, name, attempt, length, items, end, until_ms: until } }) {
  const failure = end?.failure;
  return html`<article>
    <div class="line">
      <span class="state ${END_STYLES[end?.status] ?? 'moving'}">${end?.status ?? 'open'}</span>
      <span><${Name} item=${{ task: task ?? `task ${id}`, name }} /></span>
      <span class="faint schedule">${amount(length)} ${length === 1 ? 'item' : 'items'}${attempt > 1 && ` in attempt ${attempt}`}${until && `, kept until ${time(until)}`}</span>
    </div>
    ${items.length > 0 && html`<${LastItems} items=${items} />`}
    ${failure && html`<${Evidence} item=${{ error: `${failure.error}: ${failure.message}` }} />`}
  </article>`;
}

function Outputs({ id }) {
  const [part, more] = useLists(id, 'outputs');
  const about = ({ outputs }) => outputs && html`<span class="faint">${counted(outputs.count)}</span>${more(outputs, 'latest')}`;
  const show = ({ outputs }) => outputs?.items.map((it) => html`<${Output} key=${it.id} output=${it} />`);
  return (part.error || part.data?.outputs) && html`<${Part} id="outputs" title="Outputs of tasks" part=${part} about=${about} show=${show} />`;
}

const Alarm = ({ id, alarm }) => html`<section id="alarm">
  <div class="line">
    <h2>Alarm</h2>
    <${State} of=${stateOf(alarm)} />
    <span class="faint">${schedule(alarm)}</span>
    <span class="end actions">
      <${Action} what="the alarm" change=${{ verb: 'drop', ...id, flag: 'alarm' }} effect="It is removed, and does not run." />
    </span>
  </div>
  <${Evidence} item=${alarm} />
</section>`;

function Entries({ id }) {
  const [part, more] = useLists(id, 'entries');
  const collection = (it) => html`<article key="${it.form}/${it.name}">
    <div class="line">
      <b>${it.name}</b><span class="faint">${it.form}, ${plural(it.count, 'entry', 'entries')}</span>
      ${more(it, it.form === 'log' ? 'last' : 'first')}
    </div>
    <dl>${it.items.map((entry) => html`<div key=${entry.number ?? entry.key}>
      <dt><${Text} of=${String(entry.number ?? entry.key)} /></dt><dd><${Inline} value=${entry} /></dd>
    </div>`)}</dl>
  </article>`;
  const about = ({ entries, more_entries: hasMore }) => html`<span class="faint">${hasMore && 'the first '}${entries.length || 'none'}</span>`;
  return html`<${Part} id="entries" title="Logs and maps" part=${part} about=${about} show=${({ entries }) => entries.map(collection)} />`;
}

export function OneObject({ address: { kind, key } }) {
  const id = { kind, key };
  const [whole, setWhole] = useState(false);
  const live = usePart('object', { ...id, part: 'owner' });
  const stored = usePart('object', { ...id, part: whole ? 'whole_state' : 'state' }, whole ? WHOLE_STATE_PAUSE_MS : undefined);
  const about = ({ state }) => state && html`
    <span class="faint">${state.hex != null ? 'binary' : 'JSON'}, ${size(state.bytes)}${isCut(state) && ', of which this is the start'}</span>
    ${(whole || isCut(state)) && html`<button class="end" onClick=${() => setWhole(!whole)}>${whole ? 'Fold' : 'Show all'}</button>`}`;
  const show = ({ state }) => (state ? html`<${Block} value=${state} />` : html`<${Empty}>No state is stored under this key.<//>`);

  return html`
    <div>
      <div class="line">
        <${Trail} kind=${kind}><${Text} of=${key} /><//>
        <span class="end actions">${(stored.data?.state || stored.data?.results > 0) && html`<${Action} what="${kind}/${key}" change=${{ verb: 'delete', ...id }}
          effect="Its state, alarm, entries, timers, tasks and stored results are deleted for good. Messages that it has sent still arrive." />`}</span>
      </div>
      <${Facts} stored=${stored.data} live=${live} />
    </div>
    <${Problems} id=${id} problems=${otherProblems(live.error ? [] : live.data?.problems)} />
    ${!live.error && live.data?.live && html`<${Instance} kind=${kind} live=${live.data.live} />`}
    <div class="halves">
      <div><${Work} id=${id} /><${Outputs} id=${id} />${stored.data?.alarm && html`<${Alarm} id=${id} alarm=${stored.data.alarm} />`}</div>
      <div><${Part} id="state" title="State" part=${stored} about=${about} show=${show} /><${Entries} id=${id} /></div>
    </div>`;
}
