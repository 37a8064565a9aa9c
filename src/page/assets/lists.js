// Two views that are lists: the objects of a kind, and the tasks of a definition.
import { html } from './preact-htm.js';
import { objectsAt } from './address.js';
import { LeftOut } from './ends.js';
import { amount, capital, size, time } from './format.js';
import { Empty, Key, Pages, Part, Trail, usePart } from './parts.js';
import { typedKey } from './text.js';
import { Columns } from './widgets.js';
import { STATES, TaskActions, WorkTable, countOf, groupsOf } from './work.js';

const KeyCell = ({ kind, of }) => html`<td class="name text"><a href=${objectsAt({ kind, key: of })}><${Key} of=${of} /></a></td>`;

// The live objects that are in memory. They need not have stored anything.
function Rooms({ address }) {
  const { kind, prefix = '', live_after: after = '' } = address;
  const part = usePart('rooms', { kind, prefix: typedKey(prefix), after });
  if (!part.error && !after && !part.data?.objects.length && !part.data?.unknown.length) return null;

  const row = ({ key, connections }) => html`<tr key=${key}>
    <${KeyCell} kind=${kind} of=${key} />
    <td data-label="connections">${amount(connections)}</td>
  </tr>`;
  const show = ({ objects, next, unknown }) => html`
    <${LeftOut} reasons=${unknown} />
    ${objects.length > 0 && html`<div class="rows"><table><${Columns} titles=${['Key', 'Connections']} /><tbody>${objects.map(row)}</tbody></table></div>`}
    <${Pages} address=${address} next=${next} field="live_after" />`;
  return html`<${Part} id="rooms" title="Live objects in memory" part=${part} show=${show} />`;
}

// The query for the objects that last changed between two local times. Either may be missing.
function period(since, before) {
  const bounds = Object.entries({ changed_since_ms: Date.parse(since), changed_before_ms: Date.parse(before) });
  return Object.fromEntries(bounds.filter(([, ms]) => !Number.isNaN(ms)));
}

export function Keys({ address }) {
  const { kind, prefix = '', after = '', since = '', before = '' } = address;
  const filter = (field) => (event) => {
    history.replaceState(null, '', objectsAt({ kind, prefix, since, before, [field]: event.target.value }));
    dispatchEvent(new Event('hashchange'));
  };
  const part = usePart('keys', { kind, prefix: typedKey(prefix), after, ...period(since, before) });

  const row = ({ key, version, bytes, shard, changed_ms: changed, alarm_ms: alarm }) => html`<tr key=${key}>
    <${KeyCell} kind=${kind} of=${key} />
    <td data-label="version">${amount(version)}</td>
    <td>${size(bytes)}</td>
    <td data-label="shard">${shard}</td>
    <td data-label="changed">${changed != null && time(changed)}</td>
    <td data-label="alarm">${alarm != null && time(alarm)}</td>
  </tr>`;
  const show = ({ objects, next }) => html`
    ${objects.length ? html`<table><${Columns} titles=${['Key', 'Version', 'State', 'Shard', 'Changed', 'Alarm']} /><tbody>${objects.map(row)}</tbody></table>`
      : html`<${Empty}>${prefix || after || since || before ? 'No stored key matches.' : 'No object of this kind is stored. To find an object, type its kind, a slash and its key.'}<//>`}
    <${Pages} address=${address} next=${next} />`;

  return html`
    <div class="line">
      <${Trail}>${kind}<//>
      <label class="end faint">Changed since <input type="datetime-local" value=${since} onInput=${filter('since')} /></label>
      <label class="faint">Changed before <input type="datetime-local" value=${before} onInput=${filter('before')} /></label>
      <input type="search" aria-label="Keys that begin with" placeholder="Keys that begin with" value=${prefix} onInput=${filter('prefix')} />
    </div>
    <${Rooms} address=${address} />
    <${Part} id="keys" title="Stored objects" part=${part} show=${show} />`;
}

function Listed({ kind, task, state }) {
  const about = ({ items, has_more: hasMore }) => hasMore && html`<span class="faint">the ${state.startsWith('fail') ? 'last' : 'first'} ${items.length}</span>`;
  const show = ({ items }) => (items.length ? html`<${WorkTable} items=${items} />` : html`<${Empty}>None was found.<//>`);
  return html`<${Part} id="listed" title="${capital(state)} tasks" part=${usePart('tasks', { kind, task, state })} about=${about} show=${show} />`;
}

export function TasksOf({ address: { kind, task, state = 'failed' } }) {
  const { data } = usePart('counts');
  const group = data && groupsOf(data).find((it) => it.kind === kind && it.task === task);
  const tab = (it) => html`<a href=${objectsAt({ kind, task, state: it })} aria-current=${it === state ? 'page' : null}>
    ${capital(it)} ${data && countOf(data, it, group?.[it])}
  </a>`;
  return html`
    <${Trail} kind=${kind}>task ${task}<//>
    <div class="line">
      <nav class="tabs" aria-label="States">${Object.keys(STATES).map(tab)}</nav>
      ${group && html`<span class="end actions"><${TaskActions} group=${group} /></span>`}
    </div>
    <${Listed} key=${state} kind=${kind} task=${task} state=${state} />`;
}
