// The views of objects: which one an address means, and the find box.
import { html, useLayoutEffect, useRef } from './preact-htm.js';
import { objectsAt } from './address.js';
import { Changes } from './changes.js';
import { Keys, TasksOf } from './lists.js';
import { mayChange } from './manager.js';
import { OneObject } from './object.js';
import { Overview } from './overview.js';
import { Header } from './widgets.js';

// A kind has no slash, so the rest is the key.
function find(text) {
  const [kind, ...key] = text.split('/');
  location.hash = objectsAt({ kind: kind.trim(), key: key.join('/') });
}

export function Objects({ hash }) {
  const address = Object.fromEntries(new URLSearchParams(hash)), { kind, key, task } = address;
  const View = !kind ? Overview : key ? OneObject : task ? TasksOf : Keys, place = objectsAt({ kind, key, task });
  const main = useRef();
  // The link that had the focus is gone, so the keyboard goes on at the top of the new view. Typing in the filter keeps it.
  useLayoutEffect(() => {
    if (document.activeElement.type === 'search') return;
    main.current.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [place, address.after]);
  return html`
    <${Header} tab="Objects" finds="Find an object: kind/key" find=${find}>
      ${!mayChange() && html`<span class="faint">Read-only</span>`}
    <//>
    <${Changes}>
      <main id="objects" ref=${main} tabindex="-1"><${View} key=${place} address=${address} /></main>
    <//>`;
}
