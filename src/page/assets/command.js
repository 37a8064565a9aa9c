// Shows a command that can be copied into a terminal, and that reaches the page's own cluster from there.
import { createContext, html, useContext, useRef } from './preact-htm.js';
import { IS_LOCAL, useAnswer } from './manager.js';
import { visible } from './text.js';
import { Failure } from './widgets.js';

const Flags = createContext({});

// Quotes one word for a shell. Inside `$'…'`, a shell reads `\xNN` as that byte.
function quoted(word) {
  if (/^[\w./:=@-]+$/.test(word)) return word;
  if (visible(word) === word && !/[\n\t]/.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;

  const bytes = (letter) => Array.from(new TextEncoder().encode(letter), (it) => `\\x${it.toString(16).padStart(2, '0')}`).join('');
  return `$'${word.replace(/[^\w./:=@-]/gu, bytes)}'`;
}

// Shows the command that has `words` and `flags`. The flags go before a `--`, after which they would be names.
export function PlainCommand({ words, flags = [] }) {
  const code = useRef();
  const copy = () => {
    getSelection().selectAllChildren(code.current);
    // navigator.clipboard does not exist on plain HTTP.
    document.execCommand('copy');
  };

  const end = words.includes('--') ? words.indexOf('--') : words.length;
  return html`<p class="line">
      <span class="faint">In a terminal</span>
      <code ref=${code}>shard-manager ${words.toSpliced(end, 0, ...flags).map(quoted).join(' ')}</code>
      <button type="button" onClick=${copy}>Copy</button>
    </p>
    ${flags.some((it) => it.includes('***')) && html`<p class="faint">Replace *** with the password.</p>`}`;
}

// Asks the local page's server how it has found the cluster, and again when `version` changes. That happens before any
// dialog opens, so that its buttons do not move when the answer arrives.
export function WithFlags({ version, children }) {
  return html`<${Flags.Provider} value=${useAnswer('v1/flags', {}, '', version)}>${children}<//>`;
}

// `usesDatabase` is set for a command that opens the namespace of the objects. A manager's own page needs `head`.
export function Command({ words, usesDatabase, head }) {
  const { error, cluster, namespace, owners } = useContext(Flags);
  if (!IS_LOCAL) {
    const leader = head.leader.replace(/^(0\.0\.0\.0|\[::\])/, location.hostname);
    return html`<${PlainCommand} words=${words} flags=${['--manager', leader]} />`;
  }

  if (!cluster) return html`<${Failure} error=${error} />`;
  return html`<${PlainCommand} words=${words} flags=${usesDatabase ? [...cluster, ...namespace, ...owners] : cluster} />`;
}
