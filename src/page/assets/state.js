// The state of one object. A large one is folded, and is read whole only on request.
import { html, useState } from './preact-htm.js';
import { size, time } from './format.js';
import { Empty, Part, reloadParts, usePart } from './parts.js';
import { Block, isCut } from './values.js';

const WHOLE_STATE_PAUSE_MS = 60000;

const Form = ({ state }) => html`
  <span class="faint">${state.hex != null ? 'binary' : 'JSON'}, ${size(state.bytes)}${isCut(state) && ', of which this is the start'}</span>`;

const show = ({ state }) => (state ? html`<${Block} value=${state} />` : html`<${Empty}>No state is stored under this key.<//>`);

// The whole state is read seldom, so it has its time. `folded` is read often, and tells when it has become outdated.
function Whole({ id, folded, fold }) {
  const whole = usePart('object', { ...id, part: 'whole_state' }, WHOLE_STATE_PAUSE_MS);
  const isOutdated = whole.data && folded.at > whole.at && folded.data.version !== whole.data.version;
  const about = ({ state }) => html`
    ${state && html`<${Form} state=${state} />`}
    ${whole.data && html`<span class=${isOutdated ? 'in_doubt' : 'faint'}>${isOutdated && '▲ '}as of ${time(whole.at)}${isOutdated && ', and changed since'}</span>`}
    <span class="end actions">
      ${isOutdated && html`<button onClick=${reloadParts}>Refresh</button>`}
      <button onClick=${fold}>Fold</button>
    </span>`;
  const part = whole.data ? whole : { ...folded, error: whole.error };
  return html`<${Part} id="state" title="State" part=${part} about=${about} show=${show} />`;
}

// `folded` is the part that has the start of the state.
export function StoredState({ id, folded }) {
  const [wantsAll, setWantsAll] = useState(false);
  const isLarge = Boolean(folded.data?.state) && isCut(folded.data.state);
  if (wantsAll && isLarge) return html`<${Whole} id=${id} folded=${folded} fold=${() => setWantsAll(false)} />`;

  const about = ({ state }) => state && html`
    <${Form} state=${state} />
    ${isLarge && html`<button class="end" onClick=${() => setWantsAll(true)}>Show all</button>`}`;
  return html`<${Part} id="state" title="State" part=${folded} about=${about} show=${show} />`;
}
