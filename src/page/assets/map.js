// The map of the shards, with one cell for each.
//
// There may be 65,536 shards, so the map is a canvas. The picture of each kind of cell, its sprite, is drawn once and
// then copied. src/page/map.rs describes the encoding of the data.
import { html, useLayoutEffect, useMemo, useRef, useState } from './preact-htm.js';
import { COLOURS, badge, rate, span } from './format.js';
import { openReason } from './widgets.js';

const STATES = ['served', 'preparing', 'moving', 'loading', 'in doubt', 'not served', 'bad', 'parked'];
const [SERVED, PREPARING, MOVING, LOADING, IN_DOUBT, UNOWNED, BAD, PARKED] = STATES.keys();
// The shades of src/page/map.rs: unknown, none, then rising.
const LOAD_COLOURS = ['#9299a3', '#dfe9f5', '#b5d5f5', '#7ab3ec', '#f6dd7c', '#f7ab52', '#f26d3d'];

// The pixels of one cell. Each state has a shape of its own, so that colour is never the only sign.
const sprites = new Map();
function sprite(size, state, colour, letter) {
  const key = [size, state, colour, letter].join();
  if (sprites.has(key)) return sprites.get(key);

  const pen = new OffscreenCanvas(size, size).getContext('2d', { willReadFrequently: true });
  const edge = Math.max(1, Math.round(size / 12));
  const side = size - edge;
  const corner = Math.round(side / 2);
  pen.fillStyle = state >= UNOWNED ? '#e5484d' : colour;

  if (state === UNOWNED) {
    for (let at = 0; at <= side - edge; at++) [at, side - edge - at].forEach((y) => pen.fillRect(at, y, edge, edge));
  } else if (state === BAD) {
    for (let y = 0; y < side; y++) pen.fillRect((side - y) >> 1, y, y + 1, 1);
  } else if (state === PARKED) {
    pen.fillRect(0, Math.round(side / 3), side, Math.round(side / 3));
  } else {
    pen.fillRect(0, 0, state === MOVING ? side >> 1 : side, side);
    if (state === IN_DOUBT) pen.clearRect(edge, edge, side - 2 * edge, side - 2 * edge);
    if (state === PREPARING) for (let y = 0; y < corner; y++) pen.clearRect(side - corner + y, y, corner, 1);
    if (state === LOADING) for (let y = edge; y < side; y += 2 * edge) pen.clearRect(0, y, side, edge);
  }

  if (letter && state !== MOVING && state !== LOADING && state < UNOWNED) {
    Object.assign(pen, { font: `${size * 0.6}px sans-serif`, textAlign: 'center', fillStyle: state === IN_DOUBT ? '#c47a00' : '#111' });
    pen.fillText(state === IN_DOUBT ? letter.toLowerCase() : letter, side / 2, side * 0.74);
  }

  sprites.set(key, new Uint32Array(pen.getImageData(0, 0, size, size).data.buffer));
  return sprites.get(key);
}

// Returns a function that draws all shards. It touches only the cells that changed.
function painter(canvas, size, columns, count) {
  const width = columns * size;
  const height = Math.ceil(count / columns) * size;
  canvas.width = width;
  canvas.height = height;

  const image = new ImageData(width, height);
  const pixels = new Uint32Array(image.data.buffer);
  const drawn = new Array(count);
  function draw(shard, cell) {
    const corner = (Math.floor(shard / columns) * width + (shard % columns)) * size;
    for (let y = 0; y < size; y++) for (let x = 0; x < size; x++) pixels[corner + y * width + x] = cell[y * size + x];
    drawn[shard] = cell;
  }
  return (spriteOf) => {
    for (let shard = 0; shard < count; shard++) {
      const cell = spriteOf(shard);
      if (drawn[shard] !== cell) draw(shard, cell);
    }
    canvas.getContext('2d').putImageData(image, 0, 0);
  };
}

// Decodes the map. Returns each shard's state, epoch and index in `owners` (`places`), and the number of shards in each
// state (`totals`).
function cellsOf(map, processes, moving) {
  const byId = new Map(processes.map((it) => [it.id, it]));
  const owners = [undefined, ...map.owners.map((id) => byId.get(id))];
  const count = map.runs.reduce((sum, run) => sum + run[0], 0);
  const totals = STATES.map(() => 0);
  const states = new Uint8Array(count);
  const places = new Uint32Array(count);
  const epochs = new Float64Array(count);

  let start = 0;
  for (const [length, route, epoch] of map.runs) {
    const place = (route + 1) >> 1;
    let state = SERVED;
    if (!route) state = UNOWNED;
    else if (route % 2 === 0) state = MOVING;
    else if (owners[place]?.doubt) state = IN_DOUBT;

    for (const end = start + length; start < end; start++) {
      states[start] = state;
      places[start] = place;
      epochs[start] = epoch;
    }
    totals[state] += length;
  }

  // Gives a shard the new `state`, but only if it has one of the states in `instead`.
  const mark = (shard, state, instead) => {
    if (!instead.includes(states[shard])) return;
    totals[states[shard]]--;
    states[shard] = state;
    totals[state]++;
  };
  const owned = [SERVED, IN_DOUBT];
  for (const [first, last] of moving.loading) for (let shard = first; shard <= last; shard++) mark(shard, LOADING, owned);
  for (const [shard] of moving.preparing) mark(shard, PREPARING, [SERVED]);
  for (const shard of moving.bad ?? []) mark(shard, BAD, [UNOWNED, LOADING, MOVING]);
  for (const shard of moving.parked ?? []) mark(shard, PARKED, [UNOWNED]);
  return { count, totals, states, places, epochs, owners, byId };
}

// Decodes the load, such as `c12ac3`. Returns each shard's index in LOAD_COLOURS.
function shadesOf(load, count) {
  const shades = new Uint8Array(count);
  const text = load?.shades ?? '';
  for (let at = 0, shard = 0; at < text.length;) {
    const shade = text.charCodeAt(at++) - 'a'.charCodeAt(0);
    let length = 0;
    while (text[at] <= '9') length = length * 10 + Number(text[at++]);
    for (const end = shard + (length || 1); shard < end; shard++) shades[shard] = shade;
  }
  return shades;
}

function loadLabels(load) {
  if (!load) return ['unknown'];
  return ['unknown', 'none', ...load.bounds.slice(1).map((most) => `up to ${rate(most)}`), `over ${rate(load.bounds.at(-1))}`];
}

function LoadLegend({ load }) {
  return html`<p id="legend" class="line">
    <span class="faint">Load of a shard</span>
    ${loadLabels(load).map((label, at) => html`<span><i class="shape" style=${{ color: LOAD_COLOURS[at] }} />${label}</span>`)}
    ${!load && html`<span class="faint">No executor has reported calls to this leader.</span>`}
  </p>`;
}

// The size of a cell, and the number of columns. Up to 1,024 shards, cells have room for a letter, and grow to fill
// rows whose length is a power of two.
function grid(count, width) {
  let least = 4;
  if (count <= 512) least = 14;
  else if (count <= 1024) least = width > 600 ? 12 : 9;
  else if (count <= 4096) least = 8;

  const fitting = Math.floor(width / least);
  if (count > 1024 || !fitting) return { size: least, columns: fitting };
  const columns = Math.min(count, 2 ** Math.floor(Math.log2(fitting)));
  return { size: Math.min(36, Math.floor(width / columns)), columns };
}

// Keeps `canvas` up to date, with cells of `size`.
function usePainting(canvas, { size, columns }, cells, shades, colourBy) {
  const paint = useRef();
  const { count, states, places, epochs, owners } = cells;
  const lettered = size > 8;
  const pixels = lettered ? Math.round(size * devicePixelRatio) : size;
  useLayoutEffect(() => { paint.current = null; }, [pixels, columns, count]);
  useLayoutEffect(() => {
    if (!columns) return;
    const start = performance.now();
    const known = new Array(owners.length * STATES.length * COLOURS.length);
    const palette = { load: LOAD_COLOURS, epoch: COLOURS }[colourBy];

    const cell = (process, state, shade) => {
      const { letter, colour } = process ? badge(process.name) : {};
      const sign = colourBy === 'load' && !shade ? '?' : letter;
      return sprite(pixels, state, palette?.[shade] ?? colour, lettered && process && sign);
    };

    paint.current ??= painter(canvas.current, pixels, columns, count);
    paint.current((shard) => {
      const shade = colourBy === 'load' ? shades[shard] : colourBy === 'epoch' ? epochs[shard] % COLOURS.length : 0;
      const key = (places[shard] * STATES.length + states[shard]) * COLOURS.length + shade;
      return (known[key] ??= cell(owners[places[shard]], states[shard], shade));
    });

    performance.clearMeasures('map');
    performance.measure('map', { start });
  }, [cells, colourBy === 'load' && shades, pixels, columns, colourBy]);
}

export function Shards({ map, processes, leases, moving, load, placement, selected }) {
  const canvas = useRef();
  const [width, setWidth] = useState(0);
  const [pointed, point] = useState();
  const [colourBy, setColourBy] = useState('owner');
  const cells = useMemo(() => cellsOf(map, processes, moving), [map, processes, moving]);
  const { count, totals } = cells;
  const shades = useMemo(() => shadesOf(load, count), [load, count]);
  const { size, columns } = grid(count, width);
  const cursor = pointed ?? selected;

  useLayoutEffect(() => {
    const observer = new ResizeObserver(([box]) => setWidth(box.contentRect.width));
    observer.observe(canvas.current.parentNode);
    return () => observer.disconnect();
  }, []);
  usePainting(canvas, { size, columns }, cells, shades, colourBy);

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
    const process = cells.owners[cells.places[cursor]];
    const next = cells.byId.get(moving.preparing.find(([shard]) => shard === cursor)?.[1]);
    const pin = placement?.pins.find(([shard]) => shard === cursor);
    const facts = [STATES[cells.states[cursor]], `${process?.name ?? 'no owner'}${next ? ` → ${next.name}` : ''}`,
      `epoch ${cells.epochs[cursor]}`, load && `load ${loadLabels(load)[shades[cursor]]}`, pin && `pinned to ${pin[1]}`];
    const lease = process && html`<span aria-hidden="true">, lease ${span(leases.left_ms[processes.indexOf(process)])}</span>`;
    return html`Shard ${cursor}: ${facts.filter(Boolean).join(', ')}${lease}`;
  };

  const place = { left: (cursor % columns) * size, top: Math.floor(cursor / columns) * size, width: size - 1, height: size - 1 };
  return html`<section id="shards">
    <div class="line">
      <h2>Shards</h2>
      ${STATES.map((state, at) => (at < BAD || totals[at] > 0) && html`<span class=${totals[at] ? '' : 'faint'}><i class="shape" data-state=${state} />${totals[at]} ${state}</span>`)}
      <label class="end faint">Colour by <select onChange=${(event) => setColourBy(event.target.value)}>
        ${['owner', 'load', 'epoch'].map((it) => html`<option value=${it}>${it}</option>`)}
      </select></label>
    </div>
    ${colourBy === 'load' && html`<${LoadLegend} load=${load} />`}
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
