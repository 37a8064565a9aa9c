// Buttons that change objects. Each asks for a confirmation, and shows the command that does the same.
import { createContext, html, useContext, useState } from './preact-htm.js';
import { Command } from './command.js';
import { capital } from './format.js';
import { mayChange, post } from './manager.js';
import { reloadParts } from './parts.js';
import { visible } from './text.js';
import { Failure, submitted, useDialog } from './widgets.js';

const Ask = createContext();

// A button for one change. `change` has the `Arguments` of src/page/local/changes.rs. `what` names the thing to change
// in the confirmation, `details` tells it from similar things, and `effect` says what will happen.
export function Action({ change, label = capital(change.verb), what, details, effect }) {
  const ask = useContext(Ask);
  const title = `${label} ${what}`;
  const style = change.verb === 'retry' ? '' : 'danger';
  return mayChange() && html`<button class=${style} aria-label=${title} onClick=${() => ask({ change, label, title, details, effect, style })}>
    ${label}
  </button>`;
}

// The arguments of the `shard-manager` command that makes the same change.
function words({ verb, kind, key, flag, value }) {
  const names = [kind, key].filter(Boolean);
  const flags = flag ? [value ? `--${flag}=${value}` : `--${flag}`] : [];
  // A name that begins with a dash must come after `--`, or it would be taken for a flag.
  const hasDash = names.some((it) => it.startsWith('-'));
  return ['objects', verb, ...(hasDash ? [...flags, '--', ...names] : [...names, ...flags])];
}

// Retrying a whole object goes through the leader.
const usesDatabase = ({ verb, flag }) => verb !== 'retry' || Boolean(flag);

function Question({ change, label, title, details, effect, style, close, tell }) {
  const [{ busy, error }, setProgress] = useState({});
  const [dialog, done] = useDialog(close);

  const apply = async () => {
    setProgress({ busy: true });
    try {
      tell(`Done: ${(await post('v1/objects/change', change)).text}.`);
      done();
    } catch (failure) {
      if (dialog.current?.open) setProgress({ error: failure });
      else tell(failure.message);
    }
    reloadParts();
  };

  return html`<dialog ref=${dialog} aria-labelledby="change"><form onSubmit=${submitted(apply)}>
    <h2 id="change">${title}?</h2>
    ${details}
    <p>${effect}</p>
    <${Command} words=${words(change)} usesDatabase=${usesDatabase(change)} />
    <${Failure} error=${error} />
    <p class="line">
      <button type="button" class="end" autofocus onClick=${done}>${busy ? 'Close' : 'Cancel'}</button>
      <button class="main ${style}" disabled=${busy}>${busy ? 'Working…' : label}</button>
    </p>
  </form></dialog>`;
}

// Holds the confirmation dialog. It is outside the parts, so that it stays open when the row of its button disappears.
export function Changes({ children }) {
  const [asked, ask] = useState();
  const [outcome, tell] = useState();
  return html`<${Ask.Provider} value=${ask}>
    ${children}
    ${asked && html`<${Question} ...${asked} close=${() => ask(undefined)} tell=${tell} />`}
    <div id="outcome" role="status">
      ${outcome && html`<p class="line">${visible(outcome)}<button onClick=${() => tell(undefined)}>Dismiss</button></p>`}
    </div>
  <//>`;
}
