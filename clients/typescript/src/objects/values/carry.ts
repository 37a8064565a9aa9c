/**
 * Carries the fields that this code does not know through a turn, so that a rollback of the service loses no data.
 *
 * A newer release may have stored fields that this release's `parse` strips. They must go back into the records (JSON
 * objects) that they came from, and into no others. But the turn may have moved, copied, replaced or removed any
 * record.
 *
 * So each record after the turn is paired with its origin before the turn. The first choice is the same object, or a
 * copy by `{ ...record }`, which is recognised by a mark that the spread copies. The other records are paired by their
 * place, their `id` or their content.
 *
 * A field is "lost" if its record seems to live on, but cannot be paired safely. A "trial" runs the parser on a changed
 * row, to learn how the parser treats a field.
 */

import { ORIGIN } from "./json.js";
import { append, canonical, type Fields, isList, type Node, walk } from "./outline.js";

/**
 * A commit runs two sorts of trial, and at most this many of each. One sort finds out whether a string is the tag of a
 * union's variant. The other finds out whether the parser reads a field that seems unknown.
 */
const MAX_TRIALS = 32;
/**
 * A string that no literal or enum has. If the parser accepts it in a field, that field is not the tag of a variant.
 */
const ARBITRARY_TEXT = "\0?";

/** Parses a row, and returns the state as `canonical` writes it, or `undefined` if the row is refused. */
export type Read = (row: string) => string | undefined;

export interface Field {
  readonly record: Node;
  readonly name: string;
}

/** An unknown field of `record`, and the record after the turn that gets it. */
interface CarriedField extends Field {
  readonly into: Fields;
}

/** The indexes of the items that have something in common, in an array before the turn and after it. */
interface Group {
  readonly olds: string[];
  readonly news: string[];
}

/** Marks each record that has unknown fields. `{ ...record }` copies the mark, which then leads back to the record. */
export function markOrigins(before: Node): void {
  for (const node of walk(before)) if (node.unknown.size > 0) markOrigin(node);
}

export function markOrigin(node: Node): void {
  if (!isList(node)) Object.assign(node.source, { [ORIGIN]: () => node });
}

/** Pairs the records after a turn with those before it, and builds the row with their unknown fields. */
export class Carry {
  /** The fields that are neither carried nor removed with their records. */
  readonly lost: Field[] = [];
  readonly #after: Node;
  readonly #read: Read;
  /** For each container after the turn, the one that it was before the turn. */
  readonly #origins = new Map<Node, Node>();
  /** The old containers that have been paired. */
  readonly #kept = new Set<Node>();
  /** The old containers whose place a new one has taken, without being paired with them. */
  readonly #replaced = new Set<Node>();
  #tagTrials = 0;

  constructor(before: Node, after: Node, read: Read) {
    this.#after = after;
    this.#read = read;

    // Pair the containers that are still the same objects, or spreads of them.
    const bySource = new Map(walk(before).map((node) => [node.source, node]));
    for (const node of walk(after)) {
      const marked = (node.source as { [ORIGIN]?: () => Node })[ORIGIN]?.();
      // A mark that an earlier turn made is not in `bySource`, and so pairs nothing.
      const origin = bySource.get(marked?.source ?? node.source);
      if (origin && !isOtherRecord(origin, node)) this.#keep(origin, node);
    }

    // Pair the rest by their places: first inside the containers that are paired, then from the root.
    for (const [node, origin] of [...this.#origins]) this.#pairParts(origin, node);
    this.#pair(before, after);

    const added = walk(after).filter((node) => !this.#origins.has(node));
    this.#findLost(before, new Copies(before, added), { isInReplaced: false, isInRemoved: false });
  }

  /**
   * Returns the new row: the state, with the unknown fields put back.
   *
   * If a field changes how the row is read, the parser does know it, perhaps under an old name. Such a field is left
   * out.
   */
  encode(): string {
    const groups = this.#fieldsToCarry();
    const expected = this.#read(this.#text());

    // Usually all fields can go back at once.
    if (this.#tryToPutBack(groups.flat(), expected)) return this.#text();

    for (const group of groups.slice(0, MAX_TRIALS)) this.#tryToPutBack(group, expected);
    for (const field of groups.slice(MAX_TRIALS).flat()) this.lost.push(field);
    return this.#text();
  }

  /** The unknown fields of the paired records, grouped by their name and by the keys of their record. */
  #fieldsToCarry(): CarriedField[][] {
    const groups = new Map<string, CarriedField[]>();
    for (const [{ value: into }, record] of this.#origins) {
      if (isList(record)) continue;
      for (const name of record.unknown.keys()) {
        if (!Object.hasOwn(into, name)) append(groups, `${name} ${keysOf(record)}`, { record, name, into });
      }
    }
    return [...groups.values()];
  }

  /** Puts `fields` back, unless the row would then not be read as `expected`. Returns whether it did. */
  #tryToPutBack(fields: CarriedField[], expected: string | undefined): boolean {
    for (const { record, name, into } of fields) {
      // An assignment would not work for the name `__proto__`.
      Object.defineProperty(into, name, { value: record.unknown.get(name), enumerable: true, configurable: true });
    }
    if (this.#read(this.#text()) === expected) return true;

    for (const { name, into } of fields) delete into[name];
    return false;
  }

  #text(): string {
    return JSON.stringify(this.#after.value);
  }

  #keep(old: Node, node: Node): void {
    this.#origins.set(node, old);
    this.#kept.add(old);
  }

  /** Pairs `node` with `old`, whose place it has, unless either is taken already or they are different records. */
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

  /**
   * Keeps records from being paired by their keys if they may have moved. A new record that equals what another key had
   * may have come from there, and then neither key says which record is which.
   */
  #excludeMoves(old: Node, node: Node): void {
    const copies = [...node.parts].filter(([, part]) => !this.#origins.has(part) && !isList(part));
    if (copies.length === 0) return;

    // The old records whose keys now have other content, by their own content.
    const changed = new Map<string, Node>();
    for (const [key, part] of old.parts) {
      const text = canonical(part.value);
      if (text !== canonical(node.value[key])) changed.set(text, part);
    }

    for (const [key, part] of copies) {
      const source = changed.get(canonical(part.value));
      const former = old.parts.get(key);
      if (!source || stringsOf(former) === stringsOf(part)) continue;
      this.#replaced.add(source);
      if (former && !isOtherRecord(former, part)) this.#replaced.add(former);
    }
  }

  /** Pairs the items of two arrays. An index says little, because items may have been inserted, removed or sorted. */
  #pairItems(old: Node, node: Node): void {
    // Items are paired by content only if the whole array was copied. Among items that are still the same objects, an
    // equal one that is not the same object is a new item.
    const items = [...node.parts.values()];
    const isCopy = old.source !== node.source && !items.some((item) => this.#origins.has(item));

    for (const group of groupsOf(old, node, idOf)) {
      if (isUnique(group)) this.#pairGroup(old, node, group);
    }
    if (isCopy) this.#pairEqualItems(old, node);
    this.#findReplacedItems(old, node);
  }

  /** Pairs items that have the same content, where it is clear which is which. */
  #pairEqualItems(old: Node, node: Node): void {
    const appended = isAppended(Object.values(old.value), Object.values(node.value));
    const equals = groupsOf(old, node, ({ value }) => canonical(value));
    const equalCount = equals.flatMap(({ news }) => news).length;
    const mayBeEdited = old.parts.size === node.parts.size && equalCount < node.parts.size;

    for (const group of equals) {
      const { olds, news } = group;
      // Edits in place can look like a move. Adding 1 to each item of [1, 2] gives [2, 3], but the 2 has not moved.
      const isEdited = mayBeEdited && news.some((at) => stringsOf(old.parts.get(at)) === stringsOf(node.parts.get(at)));
      const hasSameIndexes = olds.join() === news.join();
      if (appended || (isUnique(group) && !isEdited) || hasSameIndexes) this.#pairGroup(old, node, group);
    }
  }

  /** Pairs the old and the new items of a group, in their order. */
  #pairGroup(old: Node, node: Node, { olds, news }: Group): void {
    for (const [at, index] of olds.entries()) {
      const oldItem = old.parts.get(index);
      const newItem = node.parts.get(news[at] ?? "");
      if (oldItem && newItem) this.#pair(oldItem, newItem);
    }
  }

  /**
   * Finds the old items that a new item has replaced. An item's place is given by its nearest neighbours among the
   * items that stay. An old item counts as replaced if a new item has its place, unless their ids differ.
   */
  #findReplacedItems(old: Node, node: Node): void {
    const olds = new Set(old.parts.values());
    const items = [...node.parts.values()].map((item) => this.#origins.get(item) ?? item);
    const staying = new Set(items.filter((item) => olds.has(item)));

    // Collect the ids of the new items at each place.
    const ids = new Map<string, Set<unknown>>();
    for (const [item, place] of placesOf(items, staying)) {
      if (!this.#kept.has(item)) ids.set(place, (ids.get(place) ?? new Set()).add(idOf(item)));
    }

    for (const [item, place] of placesOf([...olds], staying)) {
      const id = idOf(item);
      const others = ids.get(place);
      if (others && (id === undefined || others.has(undefined) || others.has(id))) this.#replaced.add(item);
    }
  }

  /**
   * Whether two records are the same variant of a union. JSON has no types, so there are only two signs of a different
   * variant: different keys, or a changed string that the parser uses as the variant's tag.
   */
  #isSameVariant(old: Node, node: Node): boolean {
    if (isList(old) || isList(node)) return isList(old) === isList(node);
    if (walk(old).every(({ unknown }) => unknown.size === 0)) return true;

    const before = old.value;
    const after = node.value;
    const hasMore = (one: Fields, other: Fields): boolean => Object.keys(one).some((key) => !Object.hasOwn(other, key));
    if (hasMore(before, after) && hasMore(after, before)) return this.#isSameMap(old, node);

    const changed = Object.keys(after).filter((key) => typeof before[key] === "string" && before[key] !== after[key]);
    if (changed.length === 0) return true;
    if (this.#tagTrials++ >= MAX_TRIALS) return false;

    // Try the parser with an arbitrary text in the changed strings. If it accepts that, none of them is a tag.
    const values = changed.map((key) => after[key]);
    for (const key of changed) after[key] = ARBITRARY_TEXT;
    const takesAnyText = this.#read(this.#text()) !== undefined;
    for (const [at, key] of changed.entries()) after[key] = values[at];
    return takesAnyText;
  }

  /**
   * Whether `node` is the same map as `old`. A map stays the same while its keys come and go, as long as one entry
   * stays.
   */
  #isSameMap(old: Node, node: Node): boolean {
    const stays = ([key, part]: [string, Node]): boolean =>
      part.pattern.endsWith(".*") && old.parts.has(key) && this.#origins.get(part) === old.parts.get(key);
    return old.unknown.size === 0 && [...node.parts].some(stays);
  }

  /**
   * Collects the lost fields of `record` and its parts. A record without a partner normally counts as removed on
   * purpose, and its fields are not reported. They are reported if a new record has its place, or looks like a copy of
   * it.
   */
  #findLost(record: Node, copies: Copies, { isInReplaced, isInRemoved }: Parent): void {
    const isGone = !this.#kept.has(record);
    if (isGone && !this.#replaced.has(record) && copies.haveOtherIds(record)) {
      // The record was removed, and its parts with it, even if they look like parts of a new record.
      for (const part of this.#keptParts(record)) {
        this.#findLost(part, copies, { isInReplaced: false, isInRemoved: false });
      }
      return;
    }

    const isReplaced = isGone && (isInReplaced || this.#replaced.has(record) || copies.has(record, isInRemoved));
    if (isList(record) || isReplaced) {
      for (const name of record.unknown.keys()) this.lost.push({ record, name });
    }
    for (const part of record.parts.values()) {
      this.#findLost(part, copies, { isInReplaced: isReplaced, isInRemoved: isGone });
    }
  }

  #keptParts(record: Node): Node[] {
    return [...record.parts.values()].flatMap((part) => (this.#kept.has(part) ? part : this.#keptParts(part)));
  }
}

/** What has become of the container that a record is in. */
interface Parent {
  readonly isInReplaced: boolean;
  readonly isInRemoved: boolean;
}

/**
 * Tells whether a new record looks like a copy of an old one. A resemblance is enough to report the old record's fields
 * as lost, but too uncertain to carry them over.
 */
class Copies {
  /** For each trait, the patterns of the new records that have it. */
  readonly #patterns = new Map<string, Set<string>>();
  /** For each trait, how many old records have it. */
  readonly #counts = new Map<string, number>();
  readonly #ids: Set<string>;

  constructor(before: Node, added: Node[]) {
    this.#ids = new Set(added.flatMap((record) => idOf(record) ?? []));
    for (const record of added) {
      for (const trait of traitsOf(record)) {
        this.#patterns.set(trait, (this.#patterns.get(trait) ?? new Set<string>()).add(record.pattern));
      }
    }
    if (added.length === 0) return;

    for (const trait of walk(before).flatMap(traitsOf)) {
      this.#counts.set(trait, (this.#counts.get(trait) ?? 0) + 1);
    }
  }

  /** Whether `old` has an id, and new records have ids too, but not that one. */
  haveOtherIds(old: Node): boolean {
    const id = idOf(old);
    return id !== undefined && this.#ids.size > 0 && !this.#ids.has(id);
  }

  /** Whether a new record looks like a copy of `old`: it has equal content, or a trait that only `old` had. */
  has(old: Node, isInRemoved: boolean): boolean {
    return traitsOf(old).some((trait) => {
      if (!trait.startsWith("content ") && this.#counts.get(trait) !== 1) return false;
      // Items of one list often share a string, or have equal parts, without being copies. So ignore a match there.
      const ignored = isInRemoved || trait.startsWith("string ") ? old.pattern : undefined;
      return [...(this.#patterns.get(trait) ?? [])].some((pattern) => pattern !== ignored);
    });
  }
}

/**
 * The traits by which a copy of a record can be recognised. One is its whole content. The others are its id if it has
 * one, and its string fields if it does not.
 */
function traitsOf(record: Node): string[] {
  const fields = isList(record) ? [] : Object.entries(record.value);
  if (fields.length === 0) return [];
  const id = idOf(record);
  const keys = keysOf(record);
  const content = `content ${canonical(record.value)}`;
  if (id !== undefined) return [content, `id ${keys} ${id}`];
  const strings = fields.filter(([, value]) => typeof value === "string").map((it) => `string ${keys} ${it}`);
  return strings.length > 0 ? [content, ...strings, `strings ${stringsOf(record)}`] : [content];
}

/**
 * Yields two places for each item that is not in `staying`. A place is a side, left or right, and the nearest item on
 * that side that is in `staying`.
 */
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

/** The `id` of a record, if it has one. In a map, `id` is only the key of an entry. */
function idOf({ value: { id }, parts }: Node): string | undefined {
  const isEntryOfMap = parts.get("id")?.pattern.endsWith(".*");
  return id === undefined || id === null || isEntryOfMap ? undefined : canonical(id);
}

/** Whether `node` is another object than `old`, with another id. */
export function isOtherRecord(old: Node, node: Node): boolean {
  if (old.source === node.source) return false;
  const one = idOf(old);
  const other = idOf(node);
  return one !== undefined && other !== undefined && one !== other;
}

/** Groups the items of both arrays by `keyOf`. There is one group for each key that an old item has. */
function groupsOf(old: Node, node: Node, keyOf: (item: Node) => unknown): Group[] {
  const olds = new Map<unknown, string[]>();
  const news = new Map<unknown, string[]>();
  for (const [at, item] of old.parts) append(olds, keyOf(item), at);
  for (const [at, item] of node.parts) append(news, keyOf(item), at);
  olds.delete(undefined);
  return [...olds].map(([key, indexes]) => ({ olds: indexes, news: news.get(key) ?? [] }));
}

function isUnique({ olds, news }: Group): boolean {
  return olds.length === 1 && news.length === 1;
}

/**
 * Whether `items` begins with all of `old`, and does not also end with it, in which case the new items might have been
 * added in front.
 */
function isAppended(old: unknown[], items: unknown[]): boolean {
  const text = canonical(old);
  return canonical(items.slice(0, old.length)) === text && canonical(items.slice(-old.length)) !== text;
}
