// Two sections: placement, with the hottest shards, the pins and the pause, and the quotas.
import { html } from './preact-htm.js';
import { amount, capital, rate, span } from './format.js';
import { Badge, Bar, Columns, ShardLink } from './widgets.js';

const PINS_SHOWN = 50;

export function Placement({ placement: { by, paused, planned_moves: planned, pins, hottest } }) {
  const hot = ({ shard, owner, load_per_min: load }) => html`<li key=${shard}>
    <${ShardLink} shard=${shard} />
    <span><span class="number">${rate(load)}</span><${Bar} share=${load / hottest[0].load_per_min} color="#f08a3d" /></span>
    <span>${owner ? html`<${Badge} name=${owner} />${owner}` : 'no owner'}</span>
  </li>`;
  const pin = ([shard, to, minutes]) => html`<span key=${shard}>
    <${ShardLink} shard=${shard} /> to ${to}${minutes != null && ` for ${minutes < 120 ? `${minutes} min` : span(minutes * 60e3)}`}
  </span>`;
  return html`<section id="placement">
    <div class="line">
      <h2>Placement</h2>
      <span>by ${by}</span>
      ${paused && html`<b class="in_doubt">Balancing is paused</b>`}
      ${planned > 0 && html`<span class="moving">${planned} ${planned === 1 ? 'move' : 'moves'} planned</span>`}
      ${!hottest.length && html`<span class="end faint">No load is reported.</span>`}
    </div>
    ${hottest.length > 0 && html`<h3>Hottest shards</h3><ol id="hottest">${hottest.map(hot)}</ol>`}
    ${pins.length > 0 && html`<p id="pins" class="line">
      <span class="faint">Pinned</span>
      ${pins.slice(0, PINS_SHOWN).map(pin)}
      ${pins.length > PINS_SHOWN && html`<span class="faint">and ${pins.length - PINS_SHOWN} more</span>`}
    </p>`}
  </section>`;
}

export function Quotas({ quotas }) {
  const fields = ['free', 'held', 'in_use', 'spent', 'written_off', 'waiting'];
  const label = (field) => field.replace('_', ' ');
  const titles = ['Quota', 'Limit', ...fields.map((field) => capital(label(field)))];
  return html`<section id="quotas">
    <h2>Quotas</h2>
    <div class="rows"><table>
      <${Columns} titles=${titles} />
      <tbody>${quotas.map((it) => html`<tr key=${it.name}>
        <td><b>${it.name}</b></td>
        <td class="text">${it.limit}${it.deficit > 0 && html` <span class="in_doubt">▲ ${amount(it.deficit)} above it</span>`}</td>
        ${fields.map((field) => html`<td data-label=${label(field)} class=${field === 'waiting' && it.waiting ? 'in_doubt' : ''}>
          ${amount(it[field])}
        </td>`)}
      </tr>`)}</tbody>
    </table></div>
  </section>`;
}
