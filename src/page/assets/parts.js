// The parts of a view of objects. A part is one section with its own request, so a slow or failing one affects no
// other.
import { html, useLayoutEffect, useState } from './preact-htm.js';
import { objectsAt } from './address.js';
import { time } from './format.js';
import { call, useEvent } from './manager.js';
import { shownKey, visible } from './text.js';

const PAUSE_MS = 2000;
// After two slow answers in a row, the pause is this many times as long as the quicker one took.
const PAUSE_PER_READ = 9;
const MAX_PAUSE_MS = 15000;

const changes = Object.assign(new EventTarget(), { count: 0 });
export function reloadParts() {
  changes.count++;
  changes.dispatchEvent(new Event('change'));
}

// Loads a part again and again. Returns the last answer as `data`, and `error` if the last request has failed.
// A hidden tab sends no requests.
export function usePart(name, query = {}, pause = PAUSE_MS) {
  const [part, setPart] = useState({});
  const hidden = useEvent(document, 'visibilitychange', () => document.hidden);
  const version = useEvent(changes, 'change', () => changes.count);

  useLayoutEffect(() => {
    const stop = new AbortController();
    const read = async (tookBefore = 0) => {
      if (stop.signal.aborted) return;
      const began = performance.now();
      const news = await call(`v1/objects/${name}`, query, '', { signal: stop.signal })
        .then((data) => ({ data, at: Date.now(), error: null }), (error) => ({ error }));
      if (stop.signal.aborted) return;
      setPart((known) => ({ ...known, ...news }));

      const took = performance.now() - began;
      const rest = Math.min(MAX_PAUSE_MS, Math.min(took, tookBefore) * PAUSE_PER_READ);
      setTimeout(read, news.error ? PAUSE_MS + took : Math.max(pause, rest), took);
    };
    if (!hidden) read();
    return () => stop.abort();
  }, [name, JSON.stringify(query), hidden, version]);
  return part;
}

export const why = (error) => (error.status ? error.message : 'the command that serves this page does not answer');

// One section. `show` draws its data, and `about` draws what stands beside its title.
export function Part({ id, title, part: { data, error, at }, about, show }) {
  return html`<section id=${id} aria-busy=${String(!data && !error)}>
    <div class="line"><h2>${title}</h2>${data && about?.(data)}</div>
    ${error && html`<p class="in_doubt">▲ Unknown${data && ` since ${time(at)}`}: ${why(error)}</p>`}
    ${data ? html`<div class=${error ? 'outdated' : ''}>${show(data)}</div>` : !error && html`<p class="faint">Loading…</p>`}
  </section>`;
}

export const Empty = ({ children }) => html`<p class="faint">${children}</p>`;
export const Text = ({ of }) => html`<bdi>${visible(of)}</bdi>`;
export const Key = ({ of }) => html`<bdi>${shownKey(of)}</bdi>`;
export const ObjectLink = ({ to: { kind, key } }) => html`<a href=${objectsAt({ kind, key })}>${kind}/<${Key} of=${key} /></a>`;

// The breadcrumbs of a view. `children` are the view's own name.
export const Trail = ({ kind, children }) => html`<h2 class="trail">
  <a href=${objectsAt()}>Objects</a><i> / </i>
  ${kind && html`<a href=${objectsAt({ kind })}>${kind}</a><i> / </i>`}
  <b>${children}</b>
</h2>`;

// The links between the pages of a list at `address`. `field` is the one in the address that says where the page begins.
export const Pages = ({ address, next, field = 'after' }) => (address[field] || next) && html`<p class="line">
  ${address[field] && html`<a href=${objectsAt({ ...address, [field]: '' })}>First page</a>`}
  ${next && html`<a class="end" href=${objectsAt({ ...address, [field]: next })}>Next page</a>`}
</p>`;
