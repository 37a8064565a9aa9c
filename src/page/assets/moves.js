// Two sections: the cluster's last moves, and the reason why one shard is where it is.
import { html, useEffect, useRef } from './preact-htm.js';
import { objectsAt } from './address.js';
import { Command } from './command.js';
import { atLeast, listed, naturally, time } from './format.js';
import { useAnswer } from './manager.js';
import { Key } from './parts.js';
import { shownKey } from './text.js';
import { Columns, Failure, ShardLink, openReason } from './widgets.js';

const MOVES_SHOWN = 10;
const OBJECT_NAME = /^([\w.-]{1,128})\/(.+)$/s;

// Joins neighbouring transfers that belong to one event into one row. They come newest first. A transfer of no shards
// records an operator's request.
function joined(transfers) {
  const rows = [];
  for (const it of transfers) {
    const row = rows.at(-1);
    const only = (names, name) => names.size === 1 && names.has(name);
    const close = it.count && row?.count && row.cause === it.cause && row.asked_by === it.asked_by && row.at_ms - it.at_ms < 2000;

    // The newer row already tells where these shards went.
    if (close && !it.to && row.from.has(it.from) && !row.to.has(null)) continue;
    if (close && !it.shards && (only(row.from, it.from) || only(row.to, it.to))) {
      row.count += it.count;
      row.from.add(it.from);
      row.to.add(it.to);
      row.gaps.push(it.not_served_ms);
    } else {
      rows.push({ ...it, from: new Set([it.from]), to: new Set([it.to]), gaps: [it.not_served_ms] });
    }
  }
  return rows.slice(0, MOVES_SHOWN);
}

function Transfers({ transfers, column, value }) {
  if (!transfers?.length) return html`<p class="faint">${transfers ? 'No move is recorded.' : 'The moves are unknown.'}</p>`;
  const names = (set) => listed([...set].map((name) => name ?? 'nobody').sort(naturally), 4);
  const longest = (gaps) => {
    const known = gaps.filter((gap) => gap != null);
    return atLeast(known.length ? Math.max(...known) : null, known.length === gaps.length);
  };
  const request = (it) => html`<tr>
    <td class="faint">${time(it.at_ms)}</td>
    <td class="text" colspan="4"><span class="moving">Request:</span> ${it.cause}${it.asked_by && ` by ${it.asked_by}`}</td>
  </tr>`;

  return html`<table>
    <${Columns} titles=${['Time', column, 'Owners', 'Cause', 'Not served']} />
    <tbody>${joined(transfers).map((it) => (!it.count ? request(it) : html`<tr>
      <td class="faint">${time(it.at_ms)}</td>
      <td data-label=${column.toLowerCase()}>${value(it)}</td>
      <td class="text">${names(it.from)} → ${names(it.to)}</td>
      <td class="text">${it.cause}${it.asked_by && ` by ${it.asked_by}`}</td>
      <td data-label="not served">${longest(it.gaps)}</td>
    </tr>`))}</tbody>
  </table>`;
}

export function Moves({ moves, processes }) {
  const most = Math.max(1, ...(moves?.by_minute ?? []));
  const coming = processes.filter((it) => it.doubt && it.owned).map((it) => `${it.owned} of ${it.name}`);
  return html`<section id="moves">
    <div class="line">
      <h2>Moves</h2>
      ${moves && html`
        <span class="minutes">${moves.by_minute.map((count) => html`<i style=${{ height: `${(100 * count) / most}%` }} />`)}</span>
        <span class="faint">${moves.by_minute.reduce((sum, it) => sum + it)} in the last hour</span>
        ${moves.longest_ms != null && html`<span class="end faint">Longest not served: ${atLeast(moves.longest_ms, moves.longest_is_known)}</span>`}`}
    </div>
    ${coming.length > 0 && html`<p class="in_doubt">▲ Shards that may move next: ${listed(coming, 4)}.</p>`}
    <${Transfers} transfers=${moves?.last} column="Shards" value=${(it) => it.count} />
  </section>`;
}

// A text such as `account/alice` is one key for an agent. But it may mean an object, which is placed by its key alone.
function ObjectHint({ text, token, version }) {
  const [, kind, key] = text.match(OBJECT_NAME);
  const { shard, owner } = useAnswer('v1/explain', { key }, token, version);
  return html`<p id="hint" class="in_doubt">
    ▲ This is the shard of the whole text, as for an agent. The object <a href=${objectsAt({ kind, key })}>${kind}/<${Key} of=${key} /></a>
    ${' '}is placed by its key alone${shard != null && html`: <${ShardLink} shard=${shard} />, ${owner ? `owned by ${owner.name}` : 'which has no owner'}`}.
  </p>`;
}

export function Reason({ query, head, processes, leases, token, select }) {
  const second = Math.floor(leases.now_ms / 1000);
  const key = query.get('key') ?? '';
  const { error, shard, state, owner, epoch, because, moves } = useAnswer('v1/explain', query, token, second);
  const box = useRef();
  useEffect(() => {
    select(shard);
    box.current.scrollIntoView({ block: 'nearest' });
    return () => select(undefined);
  }, [shard]);

  const doubt = processes.find((it) => it.id === owner?.executor)?.doubt;
  const title = [state && `Shard ${shard}`, shownKey(key)].filter(Boolean).join(' · ');
  const transfers = moves?.flatMap((entry) => entry.transfers.map((it) => ({ ...it, at_ms: entry.at_ms })));
  return html`<section id="reason" ref=${box}>
    <div class="line" aria-live="polite">
      <h2>${title}</h2>
      ${state && html`<span>${state}${owner && ` by ${owner.name} (${owner.address})`}, epoch ${epoch}</span>`}
      <button class="end" onClick=${() => openReason({})}>Close</button>
    </div>
    ${OBJECT_NAME.test(key) && html`<${ObjectHint} text=${key} token=${token} version=${second} />`}
    <${Failure} error=${error} />
    ${state && html`
      ${doubt && html`<p class="in_doubt">▲ ${owner.name} ${doubt}.</p>`}
      <ul>${because.map((line) => html`<li>${line}</li>`)}</ul>
      <${Transfers} transfers=${transfers} column="Epoch" value=${(it) => it.shards[0][2]} />
      <${Command} head=${head} words=${['explain', String(shard)]} />`}
  </section>`;
}
