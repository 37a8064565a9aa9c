// Numbers, times and names, for people.

// Light enough for black letters, in both colour schemes. Red is kept for shards without an owner.
export const COLOURS = ['#85b7f2', '#7fd1ae', '#c7a8f0', '#ecd078', '#f0a8cd', '#79d2e0', '#b9d477', '#d9b49a'];

export function span(ms) {
  if (ms == null) return 'unknown';
  if (ms < 1000) return `${ms} ms`;
  if (ms < 120e3) return `${(Math.floor(ms / 100) / 10).toFixed(1)} s`;
  const minutes = Math.floor(ms / 60e3), hours = Math.floor(minutes / 60);
  return hours < 2 ? `${minutes} min` : hours < 48 ? `${hours} h` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

export function time(ms) {
  const at = new Date(ms), clock = at.toTimeString().slice(0, 8);
  return at.toDateString() === new Date().toDateString() ? clock : `${at.toDateString().slice(4, 10)} ${clock}`;
}

export const listed = (items, most) => items.slice(0, most).join(', ') + (items.length > most ? ' and more' : '');
export const quoted = (word) => (/^[\w./:=-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export function ranges(shards) {
  const firsts = shards.filter((shard, at) => shards[at - 1] !== shard - 1);
  const lasts = shards.filter((shard, at) => shards[at + 1] !== shard + 1);
  return listed(firsts.map((first, at) => (first === lasts[at] ? first : `${first}-${lasts[at]}`)), 40);
}

// A name keeps its letter and colour while the page is open.
const badges = new Map();
export function badge(name) {
  const at = badges.size;
  if (!badges.has(name)) badges.set(name, { letter: String.fromCharCode(65 + (at % 26)), colour: COLOURS[at % COLOURS.length] });
  return badges.get(name);
}

// A time of which some parts may be unknown. `ms` is null if all are.
export const atLeast = (ms, complete) => (complete || ms == null ? span(ms) : `at least ${span(ms)}`);

export const amount = (number) => number.toLocaleString('en');

// Calls and costs a minute, shown by the second.
export function rate(perMinute) {
  if (perMinute == null) return 'unknown';
  return `${amount(perMinute < 6000 ? Number((perMinute / 60).toPrecision(2)) : Math.round(perMinute / 60))}/s`;
}

// orders-2 comes before orders-10.
export const naturally = new Intl.Collator('en', { numeric: true }).compare;
