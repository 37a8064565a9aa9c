// The entry point of the operator's page. Preact writes every value as text, so users' data cannot inject HTML.
import { html, render } from './preact-htm.js';
import { readHash, showsObjects } from './address.js';
import { Cluster } from './cluster.js';
import { PlainCommand, WithFlags } from './command.js';
import { IS_LOCAL, login, useEvent } from './manager.js';
import { Objects } from './objects.js';
import { Header, openReason } from './widgets.js';

const Notice = ({ tab, title, children }) => html`
  <${Header} tab=${tab} />
  <main><section class="notice"><h2>${title}</h2>${children}</section></main>`;

function Page() {
  const hash = useEvent(window, 'hashchange', readHash);
  const refused = useEvent(login, 'refused', () => login.refused);
  if (refused) {
    return html`<${Notice} title="You are not logged in">
      <p>Open the link that <code>shard-manager page</code> or <code>shard-manager dev</code> has printed. Each start prints a new one.</p>
    <//>`;
  }
  if (IS_LOCAL) return html`<${WithFlags} version=${hash}><${showsObjects(hash) ? Objects : Cluster} hash=${hash} /><//>`;
  if (!showsObjects(hash)) return html`<${Cluster} hash=${hash} />`;
  return html`<${Notice} tab="Objects" title="Objects are shown by a command">
    <p>They hold your users' data, so a manager does not serve them. This command reads them from your database, and prints a link.</p>
    <${PlainCommand} words=${['page', '--name', 'NAME', '--store', 'URL']} />
    <p class="faint">With an application, <b>shard-manager dev</b> has printed that link already.</p>
  <//>`;
}

addEventListener('keydown', (event) => {
  if (document.querySelector('dialog')) return;
  if (event.key === 'Escape' && location.hash && !showsObjects(readHash())) openReason({});
  if (event.key === '/' && event.target.tagName !== 'INPUT') {
    event.preventDefault();
    document.getElementById('find')?.select();
  }
});

render(html`<${Page} />`, document.body);
