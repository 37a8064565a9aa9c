// The operator's page. Its data comes from v1/events (src/page/parts.rs). Preact writes every value as text.
import { html, render, useEffect, useLayoutEffect, useMemo, useRef, useState } from './preact-htm.js';

const SILENCE_MS = 5000;
const RETRY_MS = 1000;
const CALL_MS = 10000;
const MOVES_SHOWN = 10;
// Light enough for black letters, in both colour schemes. Red is kept for shards without an owner.
const COLOURS = ['#85b7f2', '#7fd1ae', '#c7a8f0', '#ecd078', '#f0a8cd', '#79d2e0', '#b9d477', '#d9b49a'];
const [SERVED, IN_DOUBT, MOVING, UNOWNED] = ['served', 'in doubt', 'moving', 'not served'];

// Formatting

function span(ms) {
  if (ms == null) return 'unknown';
  if (ms < 1000) return `${ms} ms`;
  if (ms < 120e3) return `${(Math.floor(ms / 100) / 10).toFixed(1)} s`;
  const minutes = Math.floor(ms / 60e3), hours = Math.floor(minutes / 60);
  return hours < 2 ? `${minutes} min` : hours < 48 ? `${hours} h` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

function time(ms) {
  const at = new Date(ms), clock = at.toTimeString().slice(0, 8);
  return at.toDateString() === new Date().toDateString() ? clock : `${at.toDateString().slice(4, 10)} ${clock}`;
}

const listed = (items, most) => items.slice(0, most).join(', ') + (items.length > most ? ' and more' : '');
const quoted = (word) => (/^[\w./:=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

function ranges(shards) {
  const firsts = shards.filter((shard, at) => shards[at - 1] !== shard - 1);
  const lasts = shards.filter((shard, at) => shards[at + 1] !== shard + 1);
  return listed(firsts.map((first, at) => (first === lasts[at] ? first : `${first}-${lasts[at]}`)), 40);
}

// A name keeps its letter and colour while the page is open.
const badges = new Map();
function badge(name) {
  const at = badges.size;
  if (!badges.has(name)) badges.set(name, { letter: String.fromCharCode(65 + (at % 26)), colour: COLOURS[at % COLOURS.length] });
  return badges.get(name);
}

// The manager

async function request(path, token, options) {
  // The page cannot tell a join token from an admin token, so it sends it as both.
  const headers = token ? { authorization: `Bearer ${token}`, 'leasehold-join-token': token } : {};
  const response = await fetch(path, { headers, ...options });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({ detail: `HTTP ${response.status}` }));
  throw Object.assign(new Error(problem.detail), { status: response.status });
}

async function call(path, query, token, method) {
  const options = { method, signal: AbortSignal.timeout(CALL_MS) };
  return (await request(`${path}?${new URLSearchParams(query)}`, token, options)).json();
}

// Reads events until the stream fails. EventSource would not send the token.
async function readEvents(token, signal, receive) {
  const silence = new AbortController();
  const watch = () => setTimeout(() => silence.abort(), SILENCE_MS);
  let timer = watch(), rest = '';
  const response = await request('v1/events', token, { signal: AbortSignal.any([signal, silence.signal]) });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) throw new Error('the stream ended');
    clearTimeout(timer);
    timer = watch();
    const events = (rest + value).split('\n\n');
    rest = events.pop();
    const parts = events.map((event) => event.match(/^event: (\w+)\ndata: (.*)$/s));
    if (parts.length) receive(Object.fromEntries(parts.map(([, name, data]) => [name, JSON.parse(data)])));
  }
}

function useEvent(target, name, read) {
  const [value, setValue] = useState(read);
  useLayoutEffect(() => {
    const update = () => setValue(read());
    target.addEventListener(name, update);
    return () => target.removeEventListener(name, update);
  }, []);
  return value;
}

// The newest of each part, and `error` while there is no stream. A hidden tab is no viewer.
function useCluster(token) {
  const [parts, setParts] = useState({});
  const hidden = useEvent(document, 'visibilitychange', () => document.hidden);
  useLayoutEffect(() => {
    const stop = new AbortController();
    const merge = (news) => setParts((known) => ({ ...known, error: null, ...news }));
    const connect = () => readEvents(token, stop.signal, merge).catch((error) => {
      if (stop.signal.aborted) return;
      merge({ error });
      if (error.status !== 401) setTimeout(connect, RETRY_MS);
    });
    if (hidden) merge({ error: { paused: true } });
    else connect();
    return () => stop.abort();
  }, [token, hidden]);
  return parts;
}

// The answer to a GET, or `{ error }`. Asks again when `version` changes, unless a call is under way.
function useAnswer(path, query, token, version) {
  const [answer, setAnswer] = useState({});
  const busy = useRef(false);
  useEffect(() => {
    if (busy.current) return;
    busy.current = true;
    call(path, query, token).catch((error) => ({ error })).then((news) => {
      busy.current = false;
      setAnswer(news);
    });
  }, [version]);
  return answer;
}

// Small parts

function openReason(query) {
  location.hash = new URLSearchParams(query);
}

const submitted = (use) => (event) => {
  event.preventDefault();
  use(Object.fromEntries(new FormData(event.target)));
};

const Bar = ({ share, color }) => html`<span class="bar"><i style=${{ width: `${100 * share}%`, color }} /></span>`;
const Failure = ({ error }) => error && html`<p class="not_served" role="alert">${error.message}</p>`;
const TokenInput = ({ label }) => html`
  <label>${label} <input name="token" type="password" autocomplete="off" pattern="[!-~]+" required /></label>`;

function Command({ words, head }) {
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

// The sentence

function headline({ head, leases, error }, token) {
  if (error?.status === 401) return ['in_doubt', token ? 'That token was not accepted.' : 'This cluster needs a token.'];
  if (error?.paused || (!error && !head)) return ['faint', 'Connecting…'];
  if (error) {
    const why = error.status ? error.message : 'this manager does not answer';
    return ['not_served', `The cluster's state is unknown${leases ? ` since ${time(leases.now_ms)}` : ''}: ${why}.`];
  }
  if (head.summary) return [head.summary.level, head.summary.sentence];
  return [head.absent?.leader_http ? 'moving' : 'in_doubt', head.absent?.reason ?? "The cluster's state is unknown."];
}

function Summary({ cluster, token, setToken }) {
  const [level, sentence] = headline(cluster, token);
  const { troubles = [], absent } = (!cluster.error && cluster.head) || {};
  // The sentence counts seconds, so screen readers are told only of a change of level.
  return html`<section id="summary" class=${level}>
    <p id="sentence">${sentence}</p>
    <span class="spoken" role="status">${useMemo(() => sentence, [level])}</span>
    ${absent?.leader_http && html`<p><a href="//${absent.leader_http}/${location.hash}">Open the leader's page</a></p>`}
    ${troubles.length > 0 && html`<ul>${troubles.map((trouble) => html`<li>${trouble}</li>`)}</ul>`}
    ${cluster.error?.status === 401 && html`<form class="line" onSubmit=${submitted((form) => setToken(form.token))}>
      <${TokenInput} label="Join or admin token" /><button>Open</button>
    </form>`}
  </section>`;
}

// Processes

function Processes({ head, processes, leases, moves, change }) {
  const most = Math.max(1, ...processes.map((it) => it.owned));
  const gaps = new Map(Object.entries(moves?.not_served_ms ?? {}));
  const gap = (name) => html`<td data-label="not served">${moves && !gaps.has(name) ? '0 s' : span(gaps.get(name))}</td>`;
  const row = (it, at) => {
    const { letter, colour } = badge(it.name), left = leases.left_ms[at], verb = it.draining ? 'Undrain' : 'Drain';
    const notes = [it.doubt, it.says, it.draining && (it.owned + it.releasing ? 'draining' : 'drained'),
      it.releasing && `letting go of ${it.releasing}`].filter(Boolean);
    const [level, sign] = it.doubt || it.says ? ['in_doubt', '▲'] : notes.length ? ['moving', '◐'] : ['served', '●'];
    return html`<tr key=${it.id}>
      <td><span class="badge" style=${{ background: colour }}>${letter}</span><b>${it.name}</b> <span class="faint">${it.zone}</span></td>
      <td data-label="shards"><span class="number">${it.owned}</span><${Bar} share=${it.owned / most} color=${colour} /></td>
      <td data-label="lease">
        <span class="number">${span(left)}</span>
        <${Bar} share=${left / head.lease_ms} color=${it.doubt ? 'var(--warn)' : 'var(--faint)'} />
      </td>
      ${gap(it.name)}
      <td class="text ${level}">${sign} ${notes.join('; ') || 'well'}</td>
      <td>${head.changes && html`<button aria-label="${verb} ${it.name}" onClick=${() => change(it)}>${verb}</button>`}</td>
    </tr>`;
  };
  const missing = (name) => html`<tr key=${name}>
    <td><span class="badge">?</span><b>${name}</b></td><td data-label="shards">0</td><td data-label="lease">lapsed</td>
    ${gap(name)}<td class="text in_doubt">○ missing</td><td />
  </tr>`;
  const others = [...head.managers.map((it) => `manager ${it.address}: ${it.role}`),
    ...head.gateways.map(([address, tunnels]) => `gateway ${address}, tunnels: ${tunnels}`),
    ...head.store_members.map((it) => `etcd ${it.name ?? it.endpoint}: ${it.state.replace('_', ' ')}`)];
  const blocker = head.summary.restart_blocker;
  return html`<section id="processes">
    <div class="line">
      <h2>Processes</h2>
      <span id="restart" class="end">
        Restart the next one? <b class=${blocker ? 'in_doubt' : 'served'}>${blocker ? `No: ${blocker}.` : 'Yes.'}</b>
      </span>
    </div>
    <div class="rows"><table>
      <thead><tr>${['Executor', 'Shards', 'Lease left', 'Not served, 24 h', 'State'].map((it) => html`<th>${it}</th>`)}</tr></thead>
      <tbody>${processes.map(row)}${head.missing.map(missing)}</tbody>
    </table></div>
    ${others.length > 0 && html`<p class="faint">${others.join(' · ')}</p>`}
    ${!head.changes && html`<p class="faint">Read-only. Set admin.token_file to drain executors from here.</p>`}
  </section>`;
}

function Change({ process, head, token, close }) {
  const query = { executor: process.name, draining: !process.draining }, verb = process.draining ? 'Undrain' : 'Drain';
  const plan = useAnswer('v1/drain-plan', query, token, head.revision);
  const [reason, setReason] = useState(''), [error, setError] = useState(), dialog = useRef();
  useLayoutEffect(() => {
    dialog.current.addEventListener('close', close);
    dialog.current.showModal();
  }, []);
  const done = () => dialog.current?.close();
  const failed = (why) => setError(why.status ? why : new Error('No answer: the change may or may not have been made.'));
  const apply = (form) => call('v1/drain', { ...query, reason }, form.token, 'POST').then(done, failed);
  return html`<dialog ref=${dialog} aria-labelledby="change"><form onSubmit=${submitted(apply)}>
    <h2 id="change">${verb} ${process.name}</h2>
    ${plan.shards && html`<p>
      ${plan.shards.length ? `Shards that would move (${plan.shards.length}): ${ranges(plan.shards)}.` : 'No shard would move.'}
    </p>`}
    <label>Reason <input required maxlength="256" onInput=${(event) => setReason(event.target.value)} /></label>
    <${TokenInput} label="Admin token" />
    <${Command} head=${head} words=${[verb.toLowerCase(), process.name, `--reason=${reason}`]} />
    <${Failure} error=${error ?? plan.error} />
    <p class="line"><button disabled=${!plan.shards}>${verb}</button><button type="button" onClick=${done}>Cancel</button></p>
  </form></dialog>`;
}

// The map

// The pixels of one cell. Each state has a shape of its own, so that colour is never the only sign.
const sprites = new Map();
function sprite(size, state, colour, letter) {
  const key = [size, state, colour, letter].join();
  if (sprites.has(key)) return sprites.get(key);
  const pen = new OffscreenCanvas(size, size).getContext('2d', { willReadFrequently: true });
  const edge = Math.max(1, Math.round(size / 12)), side = size - edge;
  pen.fillStyle = state === UNOWNED ? '#e5484d' : colour;
  if (state === UNOWNED) {
    for (let at = 0; at <= side - edge; at++) [at, side - edge - at].forEach((y) => pen.fillRect(at, y, edge, edge));
  } else {
    pen.fillRect(0, 0, state === MOVING ? side >> 1 : side, side);
    if (state === IN_DOUBT) pen.clearRect(edge, edge, side - 2 * edge, side - 2 * edge);
  }
  if (letter && state !== MOVING) {
    Object.assign(pen, { font: `${size * 0.6}px sans-serif`, textAlign: 'center', fillStyle: state === SERVED ? '#111' : '#c47a00' });
    pen.fillText(state === SERVED ? letter : letter.toLowerCase(), side / 2, side * 0.74);
  }
  sprites.set(key, new Uint32Array(pen.getImageData(0, 0, size, size).data.buffer));
  return sprites.get(key);
}

// Returns a function that draws runs of shards. It touches only the cells that changed.
function painter(canvas, size, columns, count) {
  const width = (canvas.width = columns * size), height = (canvas.height = Math.ceil(count / columns) * size);
  const image = new ImageData(width, height), pixels = new Uint32Array(image.data.buffer), drawn = new Array(count);
  function draw(shard, cell) {
    const corner = (Math.floor(shard / columns) * width + (shard % columns)) * size;
    for (let y = 0; y < size; y++) for (let x = 0; x < size; x++) pixels[corner + y * width + x] = cell[y * size + x];
    drawn[shard] = cell;
  }
  return (runs, spriteOf) => {
    let shard = 0;
    for (const run of runs) {
      const cell = spriteOf(run[1], run[2]);
      for (const end = shard + run[0]; shard < end; shard++) if (drawn[shard] !== cell) draw(shard, cell);
    }
    canvas.getContext('2d').putImageData(image, 0, 0);
  };
}

// The process and the state for each route of the map, and the number of shards in each state.
function routesOf(map, processes) {
  const byId = new Map(processes.map((it) => [it.id, it]));
  const both = (process) => [{ process, state: process?.doubt ? IN_DOUBT : SERVED }, { process, state: MOVING }];
  const routes = [{ state: UNOWNED }, ...map.owners.flatMap((id) => both(byId.get(id)))];
  const totals = { [SERVED]: 0, [IN_DOUBT]: 0, [MOVING]: 0, [UNOWNED]: 0 };
  for (const run of map.runs) totals[routes[run[1]].state] += run[0];
  return { routes, totals, count: Object.values(totals).reduce((sum, it) => sum + it) };
}

// Up to 1,024 shards, cells have room for a letter and grow to fill rows whose length is a power of two.
function grid(count, width) {
  const least = count <= 512 ? 14 : count <= 1024 ? (width > 600 ? 12 : 9) : count <= 4096 ? 8 : 4, fitting = Math.floor(width / least);
  if (count > 1024 || !fitting) return { size: least, columns: fitting };
  const columns = Math.min(count, 2 ** Math.floor(Math.log2(fitting)));
  return { size: Math.min(36, Math.floor(width / columns)), columns };
}

function Shards({ map, processes, leases, selected }) {
  const canvas = useRef(), paint = useRef();
  const [width, setWidth] = useState(0), [pointed, point] = useState(), [colourBy, setColourBy] = useState('owner');
  const { routes, totals, count } = useMemo(() => routesOf(map, processes), [map, processes]);
  const { size, columns } = grid(count, width), cursor = pointed ?? selected;
  const lettered = size > 8, pixels = lettered ? Math.round(size * devicePixelRatio) : size;
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([box]) => setWidth(box.contentRect.width));
    observer.observe(canvas.current.parentNode);
    return () => observer.disconnect();
  }, []);
  useLayoutEffect(() => { paint.current = null; }, [pixels, columns, count]);
  useLayoutEffect(() => {
    if (!columns) return;
    const start = performance.now(), known = [];
    paint.current ??= painter(canvas.current, pixels, columns, count);
    const cell = ({ process, state }, shade) => {
      const { letter, colour } = process ? badge(process.name) : {};
      return sprite(pixels, state, colourBy === 'epoch' ? COLOURS[shade] : colour, lettered && letter);
    };
    const shades = COLOURS.length;
    paint.current(map.runs, (route, epoch) => (known[route * shades + (epoch % shades)] ??= cell(routes[route], epoch % shades)));
    performance.clearMeasures('map');
    performance.measure('map', { start });
  }, [routes, pixels, columns, colourBy]);

  const under = (event) => {
    const shard = Math.floor(event.offsetY / size) * columns + Math.floor(event.offsetX / size);
    return shard >= 0 && shard < count ? shard : undefined;
  };
  const open = (shard) => shard !== undefined && openReason({ shard });
  const press = (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns, Home: -count, End: count }[event.key];
    if (event.key === 'Enter') open(cursor);
    if (!step) return;
    event.preventDefault();
    point((last) => Math.max(0, Math.min(count - 1, (last ?? selected ?? 0) + step)));
  };
  const describe = () => {
    let end = 0;
    const [, route, epoch] = map.runs.find((run) => (end += run[0]) > cursor), { process, state } = routes[route];
    const lease = process && html`<span aria-hidden="true">, lease ${span(leases.left_ms[processes.indexOf(process)])}</span>`;
    return html`Shard ${cursor}: ${state}, ${process?.name ?? 'no owner'}, epoch ${epoch}${lease}`;
  };
  const place = { left: (cursor % columns) * size, top: Math.floor(cursor / columns) * size, width: size - 1, height: size - 1 };
  return html`<section id="shards">
    <div class="line">
      <h2>Shards</h2>
      ${Object.entries(totals).map(([state, total], at) => html`<span class=${total ? '' : 'faint'}>${'■□▌✕'[at]} ${total} ${state}</span>`)}
      <label class="end faint">Colour by <select onChange=${(event) => setColourBy(event.target.value)}>
        <option>owner</option><option>epoch</option>
      </select></label>
    </div>
    <div id="map">
      <canvas ref=${canvas} style=${{ width: columns * size }} tabindex="0" role="application" aria-label="Shard map"
        aria-describedby="pointed" onKeyDown=${press} onClick=${(event) => open(under(event))}
        onMouseMove=${(event) => point(under(event))} onMouseLeave=${() => point(undefined)}
        onFocus=${() => point(cursor ?? 0)} onBlur=${() => point(undefined)} />
      ${cursor < count && html`<div class="cursor" style=${place} />`}
    </div>
    <p id="pointed" class="faint" aria-live="polite">
      ${cursor < count ? describe() : 'Click a shard, or use the arrow keys and Enter, to see why it is where it is.'}
    </p>
  </section>`;
}

// Moves

// Joins neighbouring transfers that belong to one event. They come newest first.
function joined(transfers) {
  const rows = [];
  for (const it of transfers) {
    const row = rows.at(-1), only = (names, name) => names.size === 1 && names.has(name);
    const close = row && row.cause === it.cause && row.asked_by === it.asked_by && row.at_ms - it.at_ms < 2000;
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
  const names = (set) => listed([...set].map((name) => name ?? 'nobody').sort(), 4);
  return html`<table>
    <thead><tr>${['Time', column, 'Owners', 'Cause', 'Not served'].map((it) => html`<th>${it}</th>`)}</tr></thead>
    <tbody>${joined(transfers).map((it) => html`<tr>
      <td class="faint">${time(it.at_ms)}</td>
      <td data-label=${column.toLowerCase()}>${value(it)}</td>
      <td class="text">${names(it.from)} → ${names(it.to)}</td>
      <td class="text">${it.cause}${it.asked_by && ` by ${it.asked_by}`}</td>
      <td data-label="not served">${span(it.gaps.includes(null) ? null : Math.max(...it.gaps))}</td>
    </tr>`)}</tbody>
  </table>`;
}

function Moves({ moves, processes }) {
  const most = Math.max(1, ...(moves?.by_minute ?? []));
  const coming = processes.filter((it) => it.doubt && it.owned).map((it) => `${it.owned} of ${it.name}`);
  return html`<section id="moves">
    <div class="line">
      <h2>Moves</h2>
      ${moves && html`
        <span class="minutes">${moves.by_minute.map((count) => html`<i style=${{ height: `${(100 * count) / most}%` }} />`)}</span>
        <span class="faint">${moves.by_minute.reduce((sum, it) => sum + it)} in the last hour</span>
        ${moves.longest_ms != null && html`<span class="end faint">Longest not served: ${span(moves.longest_ms)}</span>`}`}
    </div>
    ${coming.length > 0 && html`<p class="in_doubt">▲ Shards that may move next: ${listed(coming, 4)}.</p>`}
    <${Transfers} transfers=${moves?.last} column="Shards" value=${(it) => it.count} />
  </section>`;
}

function Reason({ query, head, processes, leases, token, select }) {
  const { error, shard, state, owner, epoch, because, moves } = useAnswer('v1/explain', query, token, Math.floor(leases.now_ms / 1000));
  const box = useRef();
  useEffect(() => {
    select(shard);
    box.current.scrollIntoView({ block: 'nearest' });
    return () => select(undefined);
  }, [shard]);
  const doubt = processes.find((it) => it.id === owner?.executor)?.doubt;
  const title = [state && `Shard ${shard}`, query.get('key')].filter(Boolean).join(' · ');
  const transfers = moves?.flatMap((entry) => entry.transfers.map((it) => ({ ...it, at_ms: entry.at_ms })));
  return html`<section id="reason" ref=${box}>
    <div class="line" aria-live="polite">
      <h2>${title}</h2>
      ${state && html`<span>${state}${owner && ` by ${owner.name} (${owner.address})`}, epoch ${epoch}</span>`}
      <button class="end" onClick=${() => openReason({})}>Close</button>
    </div>
    <${Failure} error=${error} />
    ${state && html`
      ${doubt && html`<p class="in_doubt">▲ ${owner.name} ${doubt}.</p>`}
      <ul>${because.map((line) => html`<li>${line}</li>`)}</ul>
      <${Transfers} transfers=${transfers} column="Epoch" value=${(it) => it.shards[0][2]} />
      <${Command} head=${head} words=${['explain', String(shard)]} />`}
  </section>`;
}

// The page

function find({ text }) {
  if (/^\d+$/.test(text)) openReason({ shard: text });
  else openReason(text ? { key: text.replace(/^"(\d+)"$/, '$1') } : {});
}

function Page() {
  const [token, setToken] = useState(sessionStorage.getItem('token') ?? '');
  const [changing, change] = useState(), [selected, select] = useState();
  const cluster = useCluster(token), { head, leases, error } = cluster;
  const hash = useEvent(window, 'hashchange', () => location.hash.slice(1));
  const leads = head?.summary && leases && cluster.processes && cluster.map;
  useLayoutEffect(() => sessionStorage.setItem('token', token), [token]);
  useEffect(() => { document.title = head?.cluster ? `${head.cluster} · Leasehold` : 'Leasehold'; }, [head?.cluster]);
  return html`
    <header class="line">
      <h1>Leasehold${leads && html`<span class="faint"> · ${head.cluster}</span>`}</h1>
      ${leads && html`
        <span class="faint">led by ${head.leader} for ${span(leases.leading_ms)} · revision ${head.revision} · ${error ? 'not live' : 'live'}</span>
        <form class="end" role="search" onSubmit=${submitted(find)}>
          <input id="find" name="text" aria-label="Find a key or a shard" placeholder="Find a key or a shard  ( / )" />
        </form>`}
    </header>
    <main class=${error ? 'stale' : ''}>
      <${Summary} cluster=${cluster} token=${token} setToken=${setToken} />
      ${leads && html`
        <${Processes} ...${cluster} change=${change} />
        <${Shards} ...${cluster} selected=${selected} />
        ${hash ? html`<${Reason} key=${hash} ...${cluster} query=${new URLSearchParams(hash)} token=${token} select=${select} />` : null}
        <${Moves} ...${cluster} />
        ${changing && html`<${Change} process=${changing} head=${head} token=${token} close=${() => change(undefined)} />`}`}
    </main>`;
}

addEventListener('keydown', (event) => {
  if (document.querySelector('dialog')) return;
  if (event.key === 'Escape' && location.hash) openReason({});
  if (event.key === '/' && event.target.tagName !== 'INPUT') {
    event.preventDefault();
    document.getElementById('find')?.select();
  }
});

render(html`<${Page} />`, document.body);
