// Small parts that several sections use.
import { html, useEffect, useLayoutEffect, useRef } from './preact-htm.js';
import { badge } from './format.js';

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

// The cluster's name stays once it is known, so that the tabs do not move.
let name = document.body.dataset.cluster;

// `finds` is the label of the find box, if there is one.
export function Header({ tab, cluster, finds, find, children }) {
  name = cluster || name;
  useEffect(() => { document.title = name ? `${name} · Leasehold` : 'Leasehold'; }, [name]);
  const link = (title, href) => html`<a href=${href} aria-current=${title === tab ? 'page' : null}>${title}</a>`;
  return html`<header class="line">
    <h1>Leasehold${name && html`<span class="faint"> · ${name}</span>`}</h1>
    ${tab && html`<nav class="tabs" aria-label="Views">${link('Cluster', '#')}${link('Objects', '#objects')}</nav>`}
    ${children}
    ${finds && html`<form class="end" role="search" onSubmit=${submitted((form) => find(form.text))}>
      <input id="find" name="text" autocomplete="off" aria-label=${finds} placeholder="${finds}  ( / )" />
    </form>`}
  </header>`;
}

// Opens a dialog as soon as it is drawn. Returns the `ref` to put on its element, and a function that closes it.
// It also closes when the address changes, because it would then stand over another view.
export function useDialog(closed) {
  const dialog = useRef();
  const close = () => dialog.current?.close();
  useLayoutEffect(() => {
    dialog.current.addEventListener('close', closed);
    dialog.current.showModal();
    addEventListener('hashchange', close);
    return () => removeEventListener('hashchange', close);
  }, []);
  return [dialog, close];
}
