// The section that lists the executors and the other processes, and the dialog that drains an executor.
import { html, useMemo, useState } from './preact-htm.js';
import { Command } from './command.js';
import { atLeast, badge, naturally, ranges, rate, span } from './format.js';
import { IS_LOCAL, mayChange, post, useAnswer } from './manager.js';
import { Badge, Bar, Columns, Failure, TokenInput, submitted, useDialog } from './widgets.js';

// How many rows are in view at once.
const IN_VIEW = 10;

// One row for each executor, registered or missing. Those in trouble come first. In a long list, those that load or
// drain come next.
function rowsOf(processes, missing) {
  const long = processes.length + missing.length > IN_VIEW;
  const registered = processes.map((it, at) => {
    const notes = [it.doubt, it.says, it.draining && (it.owned + it.releasing ? 'draining' : 'drained'),
      it.loading && `loading ${it.loading}`, it.preparing && `preparing ${it.preparing}`,
      it.releasing && `letting go of ${it.releasing}`].filter(Boolean);
    const trouble = Boolean(it.doubt || it.says);
    let level = 'served';
    let sign = '●';
    if (trouble) {
      level = 'in_doubt';
      sign = '▲';
    } else if (notes.length) {
      level = 'moving';
      sign = '◐';
    }

    let rank = 2;
    if (trouble) rank = 0;
    else if (long && (it.loading || it.draining)) rank = 1;
    return { ...it, at, trouble, rank, level, state: `${sign} ${notes.join('; ') || 'well'}` };
  });

  const gone = missing.map((name) => ({ name, owned: 0, trouble: true, rank: 0, level: 'in_doubt', state: '○ missing' }));
  const rows = [...registered, ...gone].sort((one, other) => naturally(one.name, other.name));
  // The badges are given out before the rows are sorted by rank, so that their letters follow the order of the names.
  rows.forEach((it) => badge(it.name));
  return rows.sort((one, other) => one.rank - other.rank);
}

// A whole name finds that executor alone. Other text is looked for in names, zones, versions and states.
function matching(rows, filter) {
  const text = filter.trim();
  const named = rows.filter((it) => it.name === text);
  const has = (field) => field?.toLowerCase().includes(text.toLowerCase());
  return named.length ? named : rows.filter((it) => [it.name, it.zone, it.version, it.state].some(has));
}

function memberName({ name, endpoint }) {
  return endpoint.startsWith('postgres://') ? [endpoint, name].filter(Boolean).join(' ') : `etcd ${name ?? endpoint}`;
}

function Others({ head }) {
  const versions = head.programs.map(([{ service, version }, count]) =>
    `${count} × ${[service, version ?? 'unknown'].filter(Boolean).join(' ')}`);
  const others = [...head.managers.map((it) => `manager ${it.address}: ${it.role}`),
    ...head.gateways.map(([address, tunnels]) => `gateway ${address}, tunnels: ${tunnels}`),
    ...head.store_members.map((it) => `${memberName(it)}: ${it.state.replace('_', ' ')}`)];
  return html`
    ${others.length > 0 && html`<p class="faint">${others.join(' · ')}</p>`}
    <p class="line faint">
      <span id="versions">Versions: leader ${head.version}${versions.length > 0 && ` · executors ${versions.join(', ')}`}</span>
      ${!mayChange(head) && html`<span class="end">Read-only.${!IS_LOCAL && ' Set admin.token_file to drain executors from here.'}</span>`}
    </p>`;
}

export function Processes({ head, processes, leases, moves, change, filter, setFilter }) {
  const rows = useMemo(() => rowsOf(processes, head.missing), [processes, head.missing.join('\n')]);
  const shown = matching(rows, filter);
  const troubled = rows.filter((it) => it.trouble).length;

  const most = (field) => Math.max(1, ...processes.map((it) => it[field] ?? 0));
  const mostOwned = most('owned');
  const mostLoad = most('load_per_min');
  const hasLoad = processes.some((it) => it.load_per_min != null);
  const mixed = new Set(processes.map((it) => it.version)).size > 1;
  const gaps = new Map(Object.entries(moves?.not_served_ms ?? {}));
  const incomplete = new Set(moves?.with_unknown_gaps);
  const gap = (name) => (moves && !gaps.has(name) && !incomplete.has(name) ? '0 s' : atLeast(gaps.get(name), !incomplete.has(name)));

  const meter = (text, share, color) => html`<span class="number">${text}</span><${Bar} share=${share} color=${color} />`;
  const row = (it) => {
    const { colour } = badge(it.name);
    const left = leases.left_ms[it.at];
    const verb = it.draining ? 'Undrain' : 'Drain';
    const about = [it.zone, mixed && it.id && (it.version ?? 'unknown version')].filter(Boolean).join(' · ');
    return html`<tr key=${it.id ?? it.name}>
      <td><${Badge} name=${it.name} /><b>${it.name}</b> <span class="faint">${about}</span></td>
      <td data-label="shards">${meter(it.owned, it.owned / mostOwned, colour)}</td>
      ${hasLoad && html`<td data-label="load">
        ${it.load_per_min != null ? meter(rate(it.load_per_min), it.load_per_min / mostLoad, colour) : it.owned ? 'unknown' : '–'}
      </td>`}
      <td data-label="lease">${it.id ? meter(span(left), left / head.lease_ms, it.doubt ? 'var(--warn)' : 'var(--faint)') : 'lapsed'}</td>
      <td data-label="not served">${gap(it.name)}</td>
      <td class="text ${it.level}">${it.state}</td>
      <td>${mayChange(head) && it.id && html`<button aria-label="${verb} ${it.name}" onClick=${() => change(it)}>${verb}</button>`}</td>
    </tr>`;
  };

  const blocker = head.summary.restart_blocker;
  return html`<section id="processes">
    <div class="line">
      <h2>Processes</h2>
      <span id="count">
        ${filter && `${shown.length} of `}${rows.length} ${rows.length === 1 ? 'executor' : 'executors'}
        ${troubled > 0 && html`, <b class="in_doubt">${troubled} in trouble</b>`}
      </span>
      ${(rows.length > IN_VIEW || filter) && html`<input type="search" aria-label="Filter executors" placeholder="Name, zone, version or state"
        value=${filter} onInput=${(event) => setFilter(event.target.value)} />`}
      <span id="restart" class="end">
        Restart the next one? <b class=${blocker ? 'in_doubt' : 'served'}>${blocker ? `No: ${blocker}.` : 'Yes.'}</b>
      </span>
    </div>
    <div class="rows"><table>
      <${Columns} titles=${['Executor', 'Shards', hasLoad && 'Load', 'Lease left', 'Not served, 24 h', 'State', ' '].filter(Boolean)} />
      <tbody>${shown.map(row)}</tbody>
    </table></div>
    <${Others} head=${head} />
  </section>`;
}

export function Change({ process, head, token, close }) {
  const query = { executor: process.name, draining: !process.draining };
  const verb = process.draining ? 'Undrain' : 'Drain';
  const plan = useAnswer('v1/drain-plan', query, token, head.revision);
  const [reason, setReason] = useState('');
  const [error, setError] = useState();
  const [dialog, done] = useDialog(close);
  const apply = (form) => post('v1/drain', { ...query, reason }, form.token).then(done, setError);
  return html`<dialog ref=${dialog} aria-labelledby="change"><form onSubmit=${submitted(apply)}>
    <h2 id="change">${verb} ${process.name}</h2>
    ${plan.shards && html`<p>
      ${plan.shards.length ? `Shards that would move (${plan.shards.length}): ${ranges(plan.shards)}.` : 'No shard would move.'}
    </p>`}
    <label>Reason <input required maxlength="256" onInput=${(event) => setReason(event.target.value)} /></label>
    ${!IS_LOCAL && html`<${TokenInput} label="Admin token" />`}
    <${Command} head=${head} words=${[verb.toLowerCase(), process.name, `--reason=${reason}`]} />
    <${Failure} error=${error ?? plan.error} />
    <p class="line"><button disabled=${!plan.shards}>${verb}</button><button type="button" onClick=${done}>Cancel</button></p>
  </form></dialog>`;
}
