// The Objects tab. It picks the view that the address names, and has the find box.
import { html, useLayoutEffect, useRef } from './preact-htm.js';
import { objectsAt } from './address.js';
import { Changes } from './changes.js';
import { LastErrors } from './ends.js';
import { Keys, TasksOf } from './lists.js';
import { mayChange } from './manager.js';
import { OneObject } from './object.js';
import { Overview } from './overview.js';
import { typedKey } from './text.js';
import { Header } from './widgets.js';

// Opens the object `kind/key`. A kind has no slash, so everything after the first one is the key.
function find(text) {
  const [kind, ...key] = text.split('/');
  location.hash = objectsAt({ kind: kind.trim(), key: typedKey(key.join('/')) });
}

export function Objects({ hash }) {
  const address = Object.fromEntries(new URLSearchParams(hash));
  const { kind, key, task, errors, name } = address;
  const View = errors ? LastErrors : !kind ? Overview : key ? OneObject : task ? TasksOf : Keys;
  const place = objectsAt({ kind, key, task, errors, name });
  const main = useRef();

  // In a new view, the link that had the focus is gone, so the focus moves to the top. A filter being typed in keeps
  // it.
  useLayoutEffect(() => {
    if (['search', 'datetime-local'].includes(document.activeElement.type)) return;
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
