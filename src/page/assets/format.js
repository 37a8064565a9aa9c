// Formats numbers, times and names.

// The executors' colours. They are light enough for black letters in both colour schemes. Red is kept for shards
// without an owner.
export const COLOURS = ['#85b7f2', '#7fd1ae', '#c7a8f0', '#ecd078', '#f0a8cd', '#79d2e0', '#b9d477', '#d9b49a'];

export function span(ms) {
  if (ms == null) return 'unknown';
  if (ms < 1000) return `${ms} ms`;
  if (ms < 120e3) return `${(Math.floor(ms / 100) / 10).toFixed(1)} s`;
  const minutes = Math.floor(ms / 60e3);
  const hours = Math.floor(minutes / 60);
  if (hours < 2) return `${minutes} min`;
  if (hours < 48) return `${hours} h`;
  return `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

export function time(ms) {
  const at = new Date(ms);
  const clock = at.toTimeString().slice(0, 8);
  const day = at.toDateString().slice(4, at.getFullYear() === new Date().getFullYear() ? 10 : undefined);
  return at.toDateString() === new Date().toDateString() ? clock : `${day} ${clock}`;
}

export const listed = (items, most) => items.slice(0, most).join(', ') + (items.length > most ? ' and more' : '');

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

// Formats a time that is only a lower bound unless it is `complete`. `ms` is null if nothing is known.
export const atLeast = (ms, complete) => (complete || ms == null ? span(ms) : `at least ${span(ms)}`);

export const amount = (number) => number.toLocaleString('en');

// The server stops counting objects and entries above this number: see src/page/local/connections.rs.
const MAX_COUNTED = 100000;
export const counted = (count) => (count > MAX_COUNTED ? `over ${amount(MAX_COUNTED)}` : amount(count));
export const plural = (count, one, many = `${one}s`) => `${counted(count)} ${count === 1 ? one : many}`;
export const capital = (text) => text.replace(/./, (first) => first.toUpperCase());
export const rounded = (number) => amount(number < 100 ? Number(number.toPrecision(2)) : Math.round(number));

export function size(bytes) {
  if (bytes < 1024) return plural(bytes, 'byte');
  return bytes < 2 ** 20 ? `${rounded(bytes / 1024)} KiB` : `${rounded(bytes / 2 ** 20)} MiB`;
}

// Formats a size that is only a lower bound if `isPartial` is set.
export const sizeOver = (bytes, isPartial) => (isPartial ? `over ${size(bytes)}` : size(bytes));

// Formats a load per minute as a rate per second.
export function rate(perMinute) {
  if (perMinute == null) return 'unknown';
  return `${rounded(perMinute / 60)}/s`;
}

// Compares names so that orders-2 comes before orders-10.
export const naturally = new Intl.Collator('en', { numeric: true }).compare;
