// Two views that are lists: the objects of a kind, and the tasks of a definition.
import { html } from './preact-htm.js';
import { objectsAt } from './address.js';
import { amount, capital, size, time } from './format.js';
import { Empty, Pages, Part, Text, Trail, usePart } from './parts.js';
import { Columns } from './widgets.js';
import { STATES, TaskActions, WorkTable, countOf, groupsOf } from './work.js';

export function Keys({ address }) {
  const { kind, prefix = '', after = '' } = address;
  const filter = (event) => {
    history.replaceState(null, '', objectsAt({ kind, prefix: event.target.value }));
    dispatchEvent(new Event('hashchange'));
  };

  const row = ({ key, version, bytes, shard, alarm_ms: alarm }) => html`<tr key=${key}>
    <td class="name text"><a href=${objectsAt({ kind, key })}><${Text} of=${key} /></a></td>
    <td data-label="version">${amount(version)}</td>
    <td>${size(bytes)}</td>
    <td data-label="shard">${shard}</td>
    <td data-label="alarm">${alarm != null && time(alarm)}</td>
  </tr>`;
  const show = ({ objects, next }) => html`
    ${objects.length ? html`<table><${Columns} titles=${['Key', 'Version', 'State', 'Shard', 'Alarm']} /><tbody>${objects.map(row)}</tbody></table>`
      : html`<${Empty}>${prefix || after ? 'No key matches.' : 'This kind has no objects. To find an object, type its kind, a slash and its key.'}<//>`}
    <${Pages} address=${address} next=${next} />`;

  return html`
    <${Trail}>${kind}<//>
    <${Part} id="keys" title="Objects" part=${usePart('keys', { kind, prefix, after })} show=${show}>
      <input class="end" type="search" aria-label="Keys that begin with" placeholder="Keys that begin with" value=${prefix} onInput=${filter} />
    <//>`;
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
