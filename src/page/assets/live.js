// Live objects: the overview's part about all of them, and the part of one object's view.
import { html } from './preact-htm.js';
import { objectsAt } from './address.js';
import { EndsTable, LeftOut, errorsAt, subjectsOf } from './ends.js';
import { amount, time } from './format.js';
import { ObjectLink, Part } from './parts.js';
import { visible } from './text.js';
import { Columns } from './widgets.js';

const Kinds = ({ kinds }) => html`<div class="rows"><table id="instances" class="figures">
  <${Columns} titles=${['Kind', 'Instances', 'Connections']} />
  <tbody>${kinds.map(([kind, { instances, connections }]) => html`<tr key=${kind}>
    <td class="name"><a href=${objectsAt({ kind })}>${kind}</a></td>
    <td data-label="instances">${amount(instances)}</td>
    <td data-label="connections">${amount(connections)}</td>
  </tr>`)}</tbody>
</table></div>`;

const Largest = ({ rooms }) => html`<div class="rows"><table id="largest" class="figures">
  <${Columns} titles=${['Largest rooms', 'Connections']} />
  <tbody>${rooms.map((it) => html`<tr key="${it.kind}/${it.key}">
    <td class="name text"><${ObjectLink} to=${it} /></td>
    <td data-label="connections">${amount(it.connections)}</td>
  </tr>`)}</tbody>
</table></div>`;

export function LiveObjects({ figures }) {
  const steps = subjectsOf(figures, 'live');
  const kinds = Object.entries(figures.data?.live.kinds ?? {});
  if (steps.length === 0 && kinds.length === 0) return null;

  const about = () => html`<span class="faint">at the running processes, with the ends of the last 10 min</span>`;
  const show = ({ live, ends }) => html`
    <${LeftOut} reasons=${live.unknown} />
    <div class="halves">
      <div>
        ${kinds.length > 0 && html`<${Kinds} kinds=${kinds} />`}
        ${steps.length > 0 && html`<${EndsTable} title="Step" subjects=${steps} ends=${ends} />`}
      </div>
      ${live.largest.length > 0 && html`<${Largest} rooms=${live.largest} />`}
    </div>`;
  return html`<${Part} id="live" title="Live objects" part=${figures} about=${about} show=${show} />`;
}

// `live` is what the owner of an object of `kind` knows of its instances, if anything. It knows of no end before `since`.
export function Instance({ kind, live, since }) {
  const { in_memory: isInMemory, connections = 0, last_end: end } = live ?? {};
  return html`<section id="instance">
    <div class="line">
      <h2>Live instance</h2>
      <span>${isInMemory ? 'In memory' : 'Not in memory'}, with ${amount(connections)} ${connections === 1 ? 'connection' : 'connections'}</span>
    </div>
    ${!end && since != null && html`<p class="faint">
      No instance has ended since ${time(since)}. If one ended before, its end is not known here, as after a crash or a move.
    </p>`}
    ${end && html`<div class=${end.error ? 'evidence' : ''}>
      <p class="faint">The last instance ended at ${time(end.at_ms)}: ${visible(end.why)}</p>
      ${end.error && html`<p class="error">${visible(end.error)}</p>`}
      ${end.step && html`<p><a href=${errorsAt({ sort: 'live', kind, name: end.step })}>The last errors of ${kind}.${end.step}</a></p>`}
    </div>`}
  </section>`;
}
