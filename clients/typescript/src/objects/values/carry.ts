/** Puts a row's unknown fields back into the records that they came from, and into no others (K11). */

import { ORIGIN } from "./json.js";
import { append, canonical, type Fields, isList, type Node, walk } from "./outline.js";

/** How often one commit runs the parser to find tags, and how often to find fields that it reads. */
const MAX_TRIALS = 32;
/** No literal or enum has this value. */
const NO_TAG = "\0?";

/** Parses a row, and returns the state as `canonical` writes it, or `undefined` if the row is refused. */
export type Read = (row: string) => string | undefined;

export interface Field {
  readonly record: Node;
  readonly name: string;
}

/** Lets `{ ...record }` say which record it is a copy of. */
export function markOrigins(before: Node): void {
  for (const node of walk(before)) if (node.unknown.size > 0) markOrigin(node);
}

export function markOrigin(node: Node): void {
  if (!isList(node)) Object.assign(node.source, { [ORIGIN]: () => node });
}

/** Finds out what a turn has made of each record. */
export class Carry {
  /** The fields that are neither carried nor removed with their records. */
  readonly lost: Field[] = [];
  readonly #after: Node;
  readonly #read: Read;
  /** Each container after the turn, with what it was before. */
  readonly #origins = new Map<Node, Node>();
  readonly #kept = new Set<Node>();
  readonly #replaced = new Set<Node>();
  #tagTrials = 0;

  constructor(before: Node, after: Node, read: Read) {
    this.#after = after;
    this.#read = read;
    const bySource = new Map(walk(before).map((node) => [node.source, node]));
    for (const node of walk(after)) {
      const marked = (node.source as { [ORIGIN]?: () => Node })[ORIGIN]?.();
      // A mark from an earlier turn finds nothing here.
      const origin = bySource.get(marked?.source ?? node.source);
      if (origin && !isOtherRecord(origin, node)) this.#keep(origin, node);
    }
    for (const [node, origin] of [...this.#origins]) this.#pairParts(origin, node);
    this.#pair(before, after);
    const added = walk(after).filter((node) => !this.#origins.has(node));
    this.#findLost(before, new Copies(before, added), false, false);
  }

  /** The new row. A field that changes how the row is read is one that the parser knows, and is left out. */
  encode(): string {
    const groups = new Map<string, (Field & { into: Fields })[]>();
    for (const [{ value: into }, record] of this.#origins) {
      for (const name of isList(record) ? [] : record.unknown.keys()) {
        if (!Object.hasOwn(into, name)) append(groups, `${name} ${keysOf(record)}`, { record, name, into });
      }
    }
    const meant = this.#read(this.#text());
    const attempt = (fields: (Field & { into: Fields })[]): boolean => {
      for (const { record, name, into } of fields) {
        // An assignment would not do for the name `__proto__`.
        Object.defineProperty(into, name, { value: record.unknown.get(name), enumerable: true, configurable: true });
      }
      if (this.#read(this.#text()) === meant) return true;
      for (const { name, into } of fields) delete into[name];
      return false;
    };
    const all = [...groups.values()];
    if (attempt(all.flat())) return this.#text();
    for (const group of all.slice(0, MAX_TRIALS)) attempt(group);
    for (const field of all.slice(MAX_TRIALS).flat()) this.lost.push(field);
    return this.#text();
  }

  #text(): string {
    return JSON.stringify(this.#after.value);
  }

  #keep(old: Node, node: Node): void {
    this.#origins.set(node, old);
    this.#kept.add(old);
  }

  /** `node` has the place of `old`. */
  #pair(old: Node, node: Node): void {
    if (this.#kept.has(old) || this.#replaced.has(old) || this.#origins.has(node) || isOtherRecord(old, node)) return;
    if (!this.#isSameVariant(old, node)) {
      this.#replaced.add(old);
      return;
    }
    this.#keep(old, node);
    this.#pairParts(old, node);
  }

  #pairParts(old: Node, node: Node): void {
    if (isList(old)) {
      this.#pairItems(old, node);
      return;
    }
    this.#excludeMoves(old, node);
    for (const [key, part] of old.parts) {
      const other = node.parts.get(key);
      if (other) this.#pair(part, other);
    }
  }

  /** A copy that equals what another key had may have come from there. Then neither key says which is which. */
  #excludeMoves(old: Node, node: Node): void {
    const copies = [...node.parts].filter(([, part]) => !this.#origins.has(part) && !isList(part));
    const changed = new Map<string, Node>();
    for (const [key, part] of copies.length > 0 ? old.parts : []) {
      const text = canonical(part.value);
      if (text !== canonical(node.value[key])) changed.set(text, part);
    }
    for (const [key, part] of copies) {
      const [source, former] = [changed.get(canonical(part.value)), old.parts.get(key)];
      if (!source || stringsOf(former) === stringsOf(part)) continue;
      this.#replaced.add(source);
      if (former && !isOtherRecord(former, part)) this.#replaced.add(former);
    }
  }

  #pairItems(old: Node, node: Node): void {
    const items = [...node.parts.values()];
    // Among items that are still the same objects, an equal one that is not is a new item.
    const isCopy = old.source !== node.source && !items.some((item) => this.#origins.has(item));
    const pair = (olds: string[], news: string[]): void => {
      for (const [at, index] of olds.entries()) {
        const [one, other] = [old.parts.get(index), node.parts.get(news[at] ?? "")];
        if (one && other) this.#pair(one, other);
      }
    };
    const isUnique = (olds: string[], news: string[]): boolean => olds.length === 1 && news.length === 1;
    for (const [olds, news] of groupsOf(old, node, idOf)) if (isUnique(olds, news)) pair(olds, news);
    const appended = isCopy && isAppended(Object.values(old.value), Object.values(node.value));
    const equals = isCopy ? groupsOf(old, node, ({ value }) => canonical(value)) : [];
    const mayBeEdited = old.parts.size === items.length && equals.flatMap(([, news]) => news).length < items.length;
    for (const [olds, news] of equals) {
      // Counting up [1, 2] gives [2, 3], in which nothing has moved.
      const isEdited = mayBeEdited && news.some((at) => stringsOf(old.parts.get(at)) === stringsOf(node.parts.get(at)));
      if (appended || (isUnique(olds, news) && !isEdited) || olds.join() === news.join()) pair(olds, news);
    }
    this.#findReplacedItems(old, node);
  }

  /** An item is replaced if a new one has its place among those that stay, unless both have ids that differ. */
  #findReplacedItems(old: Node, node: Node): void {
    const olds = new Set(old.parts.values());
    const items = [...node.parts.values()].map((item) => this.#origins.get(item) ?? item);
    const staying = new Set(items.filter((item) => olds.has(item)));
    const ids = new Map<string, Set<unknown>>();
    for (const [item, place] of placesOf(items, staying)) {
      if (!this.#kept.has(item)) ids.set(place, (ids.get(place) ?? new Set()).add(idOf(item)));
    }
    for (const [item, place] of placesOf([...olds], staying)) {
      const [id, others] = [idOf(item), ids.get(place)];
      if (others && (id === undefined || others.has(undefined) || others.has(id))) this.#replaced.add(item);
    }
  }

  /** JSON has no types. Another variant has other keys, or a changed string that the parser takes for a tag. */
  #isSameVariant(old: Node, node: Node): boolean {
    if (isList(old) || isList(node)) return isList(old) === isList(node);
    if (walk(old).every(({ unknown }) => unknown.size === 0)) return true;
    const [before, after] = [old.value, node.value];
    const hasMore = (one: Fields, other: Fields): boolean => Object.keys(one).some((key) => !Object.hasOwn(other, key));
    if (hasMore(before, after) && hasMore(after, before)) return this.#isSameMap(old, node);
    const changed = Object.keys(after).filter((key) => typeof before[key] === "string" && before[key] !== after[key]);
    if (changed.length === 0) return true;
    if (this.#tagTrials++ >= MAX_TRIALS) return false;
    const values = changed.map((key) => after[key]);
    for (const key of changed) after[key] = NO_TAG;
    const takesAnyText = this.#read(this.#text()) !== undefined;
    for (const [at, key] of changed.entries()) after[key] = values[at];
    return takesAnyText;
  }

  /** A map stays the same while its keys come and go, as long as one entry stays. */
  #isSameMap(old: Node, node: Node): boolean {
    const stays = ([key, part]: [string, Node]): boolean =>
      part.pattern.endsWith(".*") && old.parts.has(key) && this.#origins.get(part) === old.parts.get(key);
    return old.unknown.size === 0 && [...node.parts].some(stays);
  }

  /** A record that is gone counts as removed, unless a new one has its place or looks like its copy. */
  #findLost(record: Node, copies: Copies, isInReplaced: boolean, isInRemoved: boolean): void {
    const isGone = !this.#kept.has(record);
    if (isGone && !this.#replaced.has(record) && copies.haveOtherIds(record)) {
      // Its parts are removed with it, however like those of a new record they are.
      for (const part of this.#keptParts(record)) this.#findLost(part, copies, false, false);
      return;
    }
    const isReplaced = isGone && (isInReplaced || this.#replaced.has(record) || copies.has(record, isInRemoved));
    if (isList(record) || isReplaced) {
      for (const name of record.unknown.keys()) this.lost.push({ record, name });
    }
    for (const part of record.parts.values()) this.#findLost(part, copies, isReplaced, isGone);
  }

  #keptParts(record: Node): Node[] {
    return [...record.parts.values()].flatMap((part) => (this.#kept.has(part) ? part : this.#keptParts(part)));
  }
}

/** Tells whether a new record looks like a copy of an old one. That is enough for a warning, not to carry fields. */
class Copies {
  readonly #patterns = new Map<string, Set<string>>();
  readonly #counts = new Map<string, number>();
  readonly #ids: Set<string>;

  constructor(before: Node, added: Node[]) {
    this.#ids = new Set(added.flatMap((record) => idOf(record) ?? []));
    for (const record of added) {
      for (const trait of traitsOf(record)) {
        this.#patterns.set(trait, (this.#patterns.get(trait) ?? new Set<string>()).add(record.pattern));
      }
    }
    for (const trait of added.length > 0 ? walk(before).flatMap(traitsOf) : []) {
      this.#counts.set(trait, (this.#counts.get(trait) ?? 0) + 1);
    }
  }

  /** Whether `old` has an id, and new records have ids too, but not that one. */
  haveOtherIds(old: Node): boolean {
    const id = idOf(old);
    return id !== undefined && this.#ids.size > 0 && !this.#ids.has(id);
  }

  has(old: Node, isInRemoved: boolean): boolean {
    return traitsOf(old).some((trait) => {
      if (!trait.startsWith("content ") && this.#counts.get(trait) !== 1) return false;
      // Items of one list often share a string, or have equal parts.
      const ignored = isInRemoved || trait.startsWith("string ") ? old.pattern : undefined;
      return [...(this.#patterns.get(trait) ?? [])].some((pattern) => pattern !== ignored);
    });
  }
}

/** What a copy may have in common with a record. Only a record with the same id can be a copy of one with an id. */
function traitsOf(record: Node): string[] {
  const fields = isList(record) ? [] : Object.entries(record.value);
  if (fields.length === 0) return [];
  const [id, keys, content] = [idOf(record), keysOf(record), `content ${canonical(record.value)}`];
  if (id !== undefined) return [content, `id ${keys} ${id}`];
  const strings = fields.filter(([, value]) => typeof value === "string").map((it) => `string ${keys} ${it}`);
  return strings.length > 0 ? [content, ...strings, `strings ${stringsOf(record)}`] : [content];
}

/** Each item that does not stay, twice: with the nearest staying one on its left, and on its right. */
function* placesOf(items: Node[], staying: Set<Node>): Generator<[Node, string]> {
  for (const [side, ordered] of Object.entries({ left: items, right: [...items].reverse() })) {
    let neighbour = "";
    for (const item of ordered) {
      if (staying.has(item)) neighbour = item.path;
      else yield [item, `${side} ${neighbour}`];
    }
  }
}

const keysOf = (node: Node): string => (isList(node) ? "" : JSON.stringify(Object.keys(node.value).sort()));
const stringsOf = (node: Node | undefined): string | undefined =>
  node && canonical(Object.fromEntries(Object.entries(node.value).filter(([, value]) => typeof value === "string")));

function idOf({ value: { id }, parts }: Node): string | undefined {
  const isEntryOfMap = parts.get("id")?.pattern.endsWith(".*");
  return id === undefined || id === null || isEntryOfMap ? undefined : canonical(id);
}

/** Whether `node` is another object than `old`, with another id. */
export function isOtherRecord(old: Node, node: Node): boolean {
  if (old.source === node.source) return false;
  const [one, other] = [idOf(old), idOf(node)];
  return one !== undefined && other !== undefined && one !== other;
}

/** The indexes of the items that share a key, in each array. */
function groupsOf(old: Node, node: Node, keyOf: (item: Node) => unknown): [string[], string[]][] {
  const [olds, news] = [new Map<unknown, string[]>(), new Map<unknown, string[]>()];
  for (const [at, item] of old.parts) append(olds, keyOf(item), at);
  for (const [at, item] of node.parts) append(news, keyOf(item), at);
  olds.delete(undefined);
  return [...olds].map(([key, indexes]) => [indexes, news.get(key) ?? []]);
}

function isAppended(old: unknown[], items: unknown[]): boolean {
  const text = canonical(old);
  return canonical(items.slice(0, old.length)) === text && canonical(items.slice(-old.length)) !== text;
}
