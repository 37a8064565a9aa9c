// The messages and timers that their receivers have rejected.
import { html } from './preact-htm.js';
import { Action } from './changes.js';
import { amount, time } from './format.js';
import { ObjectLink, Part, usePart } from './parts.js';
import { objectName, visible } from './text.js';
import { Inline } from './values.js';
import { Columns } from './widgets.js';
import { Name } from './work.js';

const reasonOf = ({ code, reason }) => visible(`${code}: ${reason}`);

// One message with its arguments, in the view of its sender or its receiver.
export function KeptItem({ item }) {
  const { id, kind, key, method, sender } = item;
  const what = `the kept message ${method} with the id ${id} to ${objectName(item)}`;
  const fields = html`<dl><dt>Arguments</dt><dd><${Inline} value=${item} /></dd><dt>Id</dt><dd class="value">${id}</dd></dl>`;
  const one = { kind, key, flag: 'message', value: id };
  return html`<article>
    <div class="line">
      <span><${Name} item=${item} /> from <${ObjectLink} to=${sender} /> to <${ObjectLink} to=${item} /></span>
      <span class="faint schedule">kept until ${time(item.until_ms)}</span>
      <span class="end actions">
        <${Action} what=${what} details=${fields} change=${{ verb: 'retry', ...one }} effect="It runs again now. That creates its receiver if it was deleted." />
        <${Action} what=${what} details=${fields} change=${{ verb: 'drop', ...one }} effect="It is removed. This cannot be undone." />
      </span>
    </div>
    <div class="evidence"><p class="faint">Rejected at ${time(item.rejected_ms)}</p><p class="error">${reasonOf(item)}</p></div>
    ${fields}
  </article>`;
}

// Those of all objects. They are no failure, so the part is left out unless it has any.
export function KeptMessages() {
  const part = usePart('kept');
  const about = ({ items, has_more: hasMore }) => html`<span class="faint">${hasMore && 'over '}${amount(items.length)}, rejected by their receivers</span>`;
  const show = ({ items }) => html`<div class="rows"><table class="work">
    <${Columns} titles=${['Receiver', 'Method', 'Sender', 'Rejected', 'Reason']} />
    <tbody>${items.map((it) => html`<tr key=${it.id}>
      <td class="name"><${ObjectLink} to=${it} /></td>
      <td class="wraps"><${Name} item=${it} /></td>
      <td class="name"><${ObjectLink} to=${it.sender} /></td>
      <td class="faint">${time(it.rejected_ms)}</td>
      <td class="text"><span class="clipped">${reasonOf(it)}</span></td>
    </tr>`)}</tbody>
  </table></div>`;
  return part.data?.items.length > 0 && html`<${Part} id="kept" title="Kept messages" part=${part} about=${about} show=${show} />`;
}
