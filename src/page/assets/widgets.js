// Small parts that several sections use.
import { html, useRef } from './preact-htm.js';
import { badge, quoted } from './format.js';

export function openReason(query) {
  location.hash = new URLSearchParams(query);
}

export const submitted = (use) => (event) => {
  event.preventDefault();
  use(Object.fromEntries(new FormData(event.target)));
};

export const Bar = ({ share, color }) => html`<span class="bar"><i style=${{ width: `${100 * share}%`, color }} /></span>`;
export const Badge = ({ name }) => html`<span class="badge" style=${{ background: badge(name).colour }}>${badge(name).letter}</span>`;
export const Columns = ({ titles }) => html`<thead><tr>${titles.map((it) => html`<th>${it}</th>`)}</tr></thead>`;
export const ShardLink = ({ shard }) => html`<a href="#shard=${shard}">Shard ${shard}</a>`;
export const Failure = ({ error }) => error && html`<p class="not_served" role="alert">${error.message}</p>`;
export const TokenInput = ({ label }) => html`
  <label>${label} <input name="token" type="password" autocomplete="off" pattern="[!-~]+" required /></label>`;

export function Command({ words, head }) {
  const manager = head.leader.replace(/^(0\.0\.0\.0|\[::\])/, location.hostname);
  const code = useRef();
  const copy = () => {
    getSelection().selectAllChildren(code.current);
    // navigator.clipboard does not exist on plain HTTP.
    document.execCommand('copy');
  };
  return html`<p class="line">
    <span class="faint">In a terminal</span>
    <code ref=${code}>shard-manager ${[...words, '--manager', manager].map(quoted).join(' ')}</code>
    <button type="button" onClick=${copy}>Copy</button>
  </p>`;
}
