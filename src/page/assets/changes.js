// Buttons that change objects. Each asks first, and shows the command that does the same.
import { createContext, html, useContext, useState } from './preact-htm.js';
import { capital, visible } from './format.js';
import { mayChange, post } from './manager.js';
import { reloadParts } from './parts.js';
import { Command, Failure, submitted, useDialog } from './widgets.js';

const Ask = createContext();

// `change` has the arguments of src/page/local/changes.rs. `what` completes the question, and `effect` says what will happen.
export function Action({ change, label = capital(change.verb), what, effect }) {
  const ask = useContext(Ask), title = visible(`${label} ${what}`), style = change.verb === 'retry' ? '' : 'danger';
  return mayChange() && html`<button class=${style} aria-label=${title} onClick=${() => ask({ change, label, title, effect, style })}>
    ${label}
  </button>`;
}

function words({ verb, kind, key, flag, value }) {
  const names = [kind, key].filter(Boolean), flags = flag ? [value ? `--${flag}=${value}` : `--${flag}`] : [];
  return ['objects', verb, ...(names.some((it) => it.startsWith('-')) ? [...flags, '--', ...names] : [...names, ...flags])];
}

function Question({ change, label, title, effect, style, close, tell }) {
  const [{ busy, error }, setProgress] = useState({}), [dialog, done] = useDialog(close);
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
    <p>${effect}</p>
    <${Command} words=${words(change)} />
    <${Failure} error=${error} />
    <p class="line">
      <button type="button" class="end" autofocus onClick=${done}>${busy ? 'Close' : 'Cancel'}</button>
      <button class="main ${style}" disabled=${busy}>${busy ? 'Working…' : label}</button>
    </p>
  </form></dialog>`;
}

// The dialog is outside the parts, so that it stays when its row goes.
export function Changes({ children }) {
  const [asked, ask] = useState(), [outcome, tell] = useState();
  return html`<${Ask.Provider} value=${ask}>
    ${children}
    ${asked && html`<${Question} ...${asked} close=${() => ask(undefined)} tell=${tell} />`}
    <div id="outcome" role="status">
      ${outcome && html`<p class="line">${outcome}<button onClick=${() => tell(undefined)}>Dismiss</button></p>`}
    </div>
  <//>`;
}
