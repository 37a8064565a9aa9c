// The view of one object: its owner, its live instance, its work, its tasks' outputs, its state, and its logs and maps.
import { html, useState } from './preact-htm.js';
import { Action } from './changes.js';
import { amount, capital, counted, plural, sizeOver, span, time } from './format.js';
import { KeptItem } from './kept.js';
import { Instance } from './live.js';
import { Key, ObjectLink, Part, Text, Trail, usePart, why } from './parts.js';
import { StoredState } from './state.js';
import { objectName, shownKey, visible } from './text.js';
import { Inline, isCut } from './values.js';
import { ShardLink } from './widgets.js';
import { Evidence, Name, State, otherProblems, schedule, stateOf } from './work.js';

const MAX_ITEMS = 1000;

// Loads a part that has lists. Also returns a function that draws how much of a list is shown, with a button for more.
function useLists(id, name) {
  const [limit, setLimit] = useState(10);
  const more = ({ count, items }, which) => count > items.length && html`
    <span class="end faint">the ${which} ${amount(items.length)}</span>
    ${limit < MAX_ITEMS && html`<button onClick=${() => setLimit(limit * 10)}>Show more</button>`}`;
  return [usePart('object', { ...id, part: name, limit }), more];
}

// The size of the state, the logs and the maps together. A document has nearly all of it in a log.
function storedSize({ state }, { entries, more_entries: hasMore }) {
  const bytes = entries.reduce((sum, it) => sum + it.bytes, state?.bytes ?? 0);
  return sizeOver(bytes, hasMore || entries.some((it) => it.more_bytes));
}

function Facts({ stored, entries, live: { data, error } }) {
  const unknown = error ? why(error) : data?.owner_unknown;
  const { owner, turn, turn_unknown: silence, live_unknown: unreported } = (!unknown && data) || {};
  return html`<div id="facts" class="line faint">
    ${stored?.state && html`<span>Version ${amount(stored.version)}</span>`}
    ${stored?.state && entries && html`<span>Stores ${storedSize(stored, entries)}</span>`}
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
      <span class="end actions">${problems.some((it) => it.can_retry) && html`<${Action} what=${objectName(id)}
        change=${{ verb: 'retry', ...id }} effect="All its stopped and failing work runs again now." />`}</span>
    </div>
    ${problems.map((it) => html`<p class="in_doubt">▲ ${capital(it.what)}: <${Text} of=${it.advice} /></p>`)}
  </section>`;
}

function Item({ id, sort, item }) {
  const state = stateOf(item);
  const name = item.name != null ? `“${shownKey(item.name)}”` : `with the id ${item.id}`;
  const what = `the ${sort} ${item.task ?? item.method} ${name} of ${objectName(id)}`;
  const fields = html`<dl><dt>Arguments</dt><dd><${Inline} value=${item} /></dd><dt>Id</dt><dd class="value">${item.id}</dd></dl>`;
  const details = html`<p class="faint">${capital(state)}, ${schedule(item)}</p>${fields}`;
  const one = { ...id, flag: 'message', value: item.id };
  return html`<article>
    <div class="line">
      <${State} item=${item} />
      <span><${Name} item=${item} />${item.kind && (item.kind !== id.kind || item.key !== id.key) && html` to <${ObjectLink} to=${item} />`}</span>
      <span class="faint schedule">${schedule(item)}${item.crashes > 0 && `, ${plural(item.crashes, 'crash', 'crashes')}`}</span>
      <span class="end actions">
        ${['failing', 'failed', 'stopped'].includes(state) && html`<${Action} what=${what} details=${details} change=${{ verb: 'retry', ...one }}
          effect=${state === 'failed' ? 'It begins again now, with all its tries.' : 'It runs again now.'} />`}
        ${state === 'running' && html`<${Action} label="Restart" what="the running tasks of ${objectName(id)}" change=${{ verb: 'retry', ...id, flag: 'running' }}
          effect="Each running task of this object is interrupted, and begins again. That uses no try." />`}
        <${Action} what=${what} details=${details} change=${{ verb: 'drop', ...one }} effect="It is removed, and does not run again. This cannot be undone." />
      </span>
    </div>
    <${Evidence} item=${item} />
    ${fields}
  </article>`;
}

function Work({ id }) {
  const [part, more] = useLists(id, 'work');
  const sorts = ['task', 'message', 'timer'];
  const lists = sorts.map((sort) => {
    const list = part.data?.[`${sort}s`];
    const about = () => html`<span class="faint">${list.count ? counted(list.count) : 'none'}</span>${more(list, 'first')}`;
    const show = () => list.items.map((it) => html`<${Item} key=${it.id} id=${id} sort=${sort} item=${it} />`);
    return html`<${Part} id="${sort}s" title="${capital(sort)}s" part=${part} about=${about} show=${show} />`;
  });

  const about = ({ kept }) => html`<span class="faint">${counted(kept.count)}</span>${more(kept, 'first')}`;
  const show = ({ kept }) => kept.items.map((it) => html`<${KeptItem} key=${it.id} item=${it} />`);
  return [...lists, part.data?.kept.count > 0 && html`<${Part} id="kept" title="Kept messages" part=${part} about=${about} show=${show} />`];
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

// Only the owner knows that an alarm is stopped, and says so among the object's `problems`.
function Alarm({ id, alarm, problems }) {
  const item = { ...alarm, failing: alarm.failures > 0, stopped: problems.some((it) => it.what === 'alarm stopped') };
  return html`<section id="alarm">
    <div class="line">
      <h2>Alarm</h2>
      <${State} item=${item} />
      <span class="faint">${schedule(item)}</span>
      <span class="end actions">
        <${Action} what="the alarm of ${objectName(id)}" change=${{ verb: 'drop', ...id, flag: 'alarm' }} effect="It is removed, and does not run." />
      </span>
    </div>
    <${Evidence} item=${alarm} />
  </section>`;
}

function Entries({ part, more }) {
  const collection = (it) => html`<article key="${it.form}/${it.name}">
    <div class="line">
      <b>${it.name}</b><span class="faint">${it.form}, ${plural(it.count, 'entry', 'entries')}, ${sizeOver(it.bytes, it.more_bytes)}</span>
      ${more(it, it.form === 'log' ? 'last' : 'first')}
    </div>
    <dl>${it.items.map((entry) => html`<div key=${entry.number ?? entry.key}>
      <dt><${Key} of=${String(entry.number ?? entry.key)} /></dt><dd><${Inline} value=${entry} /></dd>
    </div>`)}</dl>
  </article>`;
  const about = ({ entries, more_entries: hasMore }) => html`<span class="faint">${hasMore && 'the first '}${entries.length || 'none'}</span>`;
  return html`<${Part} id="entries" title="Logs and maps" part=${part} about=${about} show=${({ entries }) => entries.map(collection)} />`;
}

export function OneObject({ address: { kind, key } }) {
  const id = { kind, key };
  const live = usePart('object', { ...id, part: 'owner' });
  const stored = usePart('object', { ...id, part: 'state' });
  const [entries, moreEntries] = useLists(id, 'entries');
  const { problems, live: instance, ends_known_since_ms: since } = (!live.error && live.data) || {};

  return html`
    <div>
      <div class="line">
        <${Trail} kind=${kind}><${Key} of=${key} /><//>
        <span class="end actions">${(stored.data?.state || stored.data?.results > 0) && html`<${Action} what=${objectName(id)} change=${{ verb: 'delete', ...id }}
          effect="Its state, alarm, entries, timers, tasks, stored results and kept messages are deleted for good. Messages that it has sent still arrive." />`}</span>
      </div>
      <${Facts} stored=${stored.data} entries=${entries.data} live=${live} />
    </div>
    <${Problems} id=${id} problems=${otherProblems(problems)} />
    ${(instance || since != null) && html`<${Instance} kind=${kind} live=${instance} since=${since} />`}
    <div class="halves">
      <div><${Work} id=${id} /><${Outputs} id=${id} />${stored.data?.alarm && html`<${Alarm} id=${id} alarm=${stored.data.alarm} problems=${problems ?? []} />`}</div>
      <div><${StoredState} id=${id} folded=${stored} /><${Entries} part=${entries} more=${moreEntries} /></div>
    </div>`;
}
