// The view of the cluster: the summary at the top, and the sections below it.
import { html, useLayoutEffect, useMemo, useState } from './preact-htm.js';
import { objectsAt } from './address.js';
import { span, time } from './format.js';
import { FORMAT, IS_LOCAL, useCluster } from './manager.js';
import { Shards } from './map.js';
import { Moves, Reason } from './moves.js';
import { Placement, Quotas } from './placement.js';
import { Change, Processes } from './processes.js';
import { typedKey, visible } from './text.js';
import { Header, TokenInput, openReason, submitted } from './widgets.js';

// The summary's level, which is a CSS class, and its sentence.
function headline({ head, leases, error, standby }, token) {
  if (error?.needsToken) return ['in_doubt', token ? 'That token was not accepted.' : 'This cluster needs a token.'];
  if (error?.paused || (!error && !head)) return ['faint', 'Connecting…'];
  if (error) {
    const why = error.status ? error.message : standby ? 'the standby or its leader does not answer' : 'this manager does not answer';
    return ['not_served', `The cluster's state is unknown${leases ? ` since ${time(leases.now_ms)}` : ''}: ${why}.`];
  }

  const problems = head.troubles?.length;
  if (problems && ['served', 'moving'].includes(head.summary?.level)) {
    return ['in_doubt', `${head.summary.sentence} ${problems === 1 ? '1 problem needs' : `${problems} problems need`} attention.`];
  }
  if (head.summary) return [head.summary.level, head.summary.sentence];
  return ['in_doubt', head.absent?.reason ?? "The cluster's state is unknown."];
}

function Summary({ cluster, token, setToken }) {
  const [level, sentence] = headline(cluster, token);
  const { troubles = [], notes = [], absent, summary, format, troubled_objects: named } = (!cluster.error && cluster.head) || {};
  const objects = new Map(named);
  const link = (object) => object && html`<a href=${objectsAt({ kind: object.kind, key: object.key })}>Open the object</a>`;

  // The sentence counts seconds, so screen readers are told only of a change of level.
  return html`<section id="summary" class=${level}>
    <p id="sentence">${sentence}</p>
    <span class="spoken" role="status">${useMemo(() => sentence, [level])}</span>
    ${absent?.leader_http && html`<p><a href="//${absent.leader_http}/${location.hash}">Open the leader's page</a></p>`}
    ${troubles.length > 0 && html`<ul>${troubles.map((trouble) => html`<li>${visible(trouble)} ${link(objects.get(trouble))}</li>`)}</ul>`}
    ${notes.length > 0 && html`<ul id="notes">${notes.map((note) => html`<li>Note: ${note}</li>`)}</ul>`}
    ${summary && format !== FORMAT && html`<p>The leader runs another release than this page. Reload, or open the leader's own page.</p>`}
    ${cluster.error?.needsToken && !IS_LOCAL && html`<p>
      Under <b>up</b>, run <code>shard-manager page</code> for a link that logs in and shows objects too. Or enter a token from <code>shard-manager tokens</code>.
    </p>`}
    ${cluster.error?.needsToken && html`<form class="line" onSubmit=${submitted((form) => setToken(form.token))}>
      <${TokenInput} label="Join or admin token" /><button>Open</button>
    </form>`}
  </section>`;
}

// Handles the find box. Digits mean a shard, and an executor's name means that executor. Anything else is a key, and so
// is any text in double quotes.
function find(text, { head, processes }, setFilter) {
  const isExecutor = head.missing.includes(text) || processes.some((it) => it.name === text);
  setFilter(isExecutor ? text : '');
  if (/^\d+$/.test(text)) openReason({ shard: text });
  else openReason(text && !isExecutor ? { key: typedKey(text.replace(/^"(.+)"$/, '$1')) } : {});
}

export function Cluster({ hash }) {
  const [token, setToken] = useState(sessionStorage.getItem('token') ?? '');
  const [changing, change] = useState();
  const [selected, select] = useState();
  const [filter, setFilter] = useState('');
  const cluster = useCluster(token);
  const { head, leases, error, standby, placement, limits } = cluster;
  const leads = head?.format === FORMAT && leases && cluster.processes && cluster.map && cluster.moving;
  useLayoutEffect(() => sessionStorage.setItem('token', token), [token]);

  return html`
    <${Header} tab="Cluster" cluster=${head?.cluster} finds=${leads && 'Find a key, shard or executor'}
      find=${(text) => find(text, cluster, setFilter)}>
      ${leads && html`<span class="faint">
        led by ${head.leader} for ${span(leases.leading_ms)} · revision ${head.revision} · ${error ? 'not live' : 'live'}
        ${standby && ` through standby ${standby}`}
      </span>`}
    <//>
    <main class=${error ? 'stale' : ''}>
      <${Summary} cluster=${cluster} token=${token} setToken=${setToken} />
      ${leads && html`
        <${Processes} ...${cluster} change=${change} filter=${filter} setFilter=${setFilter} />
        <${Shards} ...${cluster} selected=${selected} />
        ${hash ? html`<${Reason} key=${hash} ...${cluster} query=${new URLSearchParams(hash)} token=${token} select=${select} />` : null}
        ${placement && html`<${Placement} placement=${placement} />`}
        ${limits?.length > 0 && html`<${Quotas} quotas=${limits} />`}
        <${Moves} ...${cluster} />
        ${changing && html`<${Change} process=${changing} head=${head} token=${token} close=${() => change(undefined)} />`}`}
    </main>`;
}
