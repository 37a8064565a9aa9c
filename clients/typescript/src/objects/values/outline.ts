/**
 * The "outline" of a state: the tree of its containers, which are its JSON objects and arrays.
 *
 * Each node also lists the unknown fields: those that the stored row has at that place, and that `parse` has stripped.
 * carry.ts uses the outlines from before and after a turn to put those fields back.
 */

export type Fields = Record<string, unknown>;

/** A JSON object or array. */
export interface Node {
  /** A copy of the container that no turn changes. */
  readonly value: Fields;
  /** The container in the turn's state. */
  readonly source: object;
  readonly path: string;
  /** The path without array indexes and map keys. */
  readonly pattern: string;
  /** The containers inside this one, by key or index. */
  readonly parts: Map<string, Node>;
  /**
   * The row's fields that `parse` has left out here. In an array's node, they are the fields of stored items that could
   * not be matched with a parsed item.
   */
  readonly unknown: Map<string, unknown>;
}

const isContainer = (value: unknown): value is Fields => typeof value === "object" && value !== null;
export const isList = (node: Node): boolean => Array.isArray(node.value);

/**
 * Builds the outline of `source`. `value` is a JSON copy of it, with tags for its bytes. `initial` is what the kind's
 * initial state has at the same place.
 */
export function outline(
  source: unknown,
  value: unknown,
  initial: unknown,
  path = "state",
  pattern = "state",
): Node | undefined {
  if (!isContainer(value) || !isContainer(source) || ArrayBuffer.isView(source)) return undefined;

  const parts = new Map<string, Node>();
  // JSON does not tell a map from a record. So a container counts as a map if it holds only containers, under keys that
  // the initial state lacks.
  const mayBeMap = Object.values(value).every((inner) => typeof inner === "object");

  for (const [key, inner] of Object.entries(value)) {
    if (!isContainer(inner)) continue;
    const first = isContainer(initial) ? initial[key] : undefined;
    const step = Array.isArray(value) ? `[${key}]` : `.${key.slice(0, 64)}`;
    const isItem = Array.isArray(value) || (mayBeMap && first === undefined);
    const part = outline(source[key], inner, first, path + step, pattern + (isItem ? ".*" : step));
    if (part) parts.set(key, part);
  }
  return { value, source, path, pattern, parts, unknown: new Map() };
}

/** Lists `node` and all containers inside it. */
export function walk(node: Node, found: Node[] = []): Node[] {
  found.push(node);
  for (const part of node.parts.values()) walk(part, found);
  return found;
}

/** The same text for equal values, whatever the order of their keys. */
export function canonical(value: unknown): string {
  if (!isContainer(value)) return JSON.stringify(value);
  if (Array.isArray(value)) return `[${value.map(canonical)}]`;
  const keys = Object.keys(value).sort();
  return `{${keys.map((key) => `${JSON.stringify(key)}:${canonical(value[key])}`)}}`;
}

/** Fills in `unknown` of `node` and its parts, by comparing them with the `row` from which the state was parsed. */
export function findUnknown(node: Node, row: unknown): void {
  if (!isContainer(row) || Array.isArray(row) !== isList(node)) return;
  if (Array.isArray(row)) {
    if (node.parts.size > 0) findInItems(node, row);
    return;
  }
  for (const [key, value] of Object.entries(row)) {
    const part = node.parts.get(key);
    if (part) findUnknown(part, value);
    else if (!Object.hasOwn(node.value, key)) node.unknown.set(key, value);
  }
}

/**
 * Like `findUnknown`, for the items of an array. The parser may have changed their order, so items are not matched by
 * index. They are matched by "signature": the values of those fields that the parser has left unchanged in all items.
 */
function findInItems(node: Node, row: unknown[]): void {
  const stored = row.map((item) => columnsOf(item));
  const parsed = Object.values(node.value).map((item) => columnsOf(item));
  const before = byColumn(stored);
  const after = byColumn(parsed);
  const kept = new Set([...before].filter(([path, values]) => values === after.get(path)).map(([path]) => path));

  const signature = (columns: Columns): string =>
    JSON.stringify([...columns].filter(([path]) => kept.has(path)).sort());
  // The indexes of the parsed items with each signature, in reverse, so that `pop` gives the first.
  const places = new Map<string, number[]>();
  if (stored.length === parsed.length) {
    for (const [at, columns] of [...parsed.entries()].reverse()) append(places, signature(columns), at);
  }

  for (const [index, columns] of stored.entries()) {
    const at = places.get(signature(columns))?.pop();
    const part = node.parts.get(String(at));
    if (part) findUnknown(part, row[index]);
    if (at !== undefined) continue;

    // The item was not recognised, so its stripped fields cannot be carried. Note them on the array.
    for (const path of columns.keys()) {
      if (!after.has(path)) node.unknown.set(path.slice(1), null);
    }
  }
}

/** The scalar values of one item, by "column": the keys that lead to them, without array indexes. */
type Columns = Map<string, string[]>;

function columnsOf(item: unknown): Columns {
  const columns: Columns = new Map();
  const waiting: [string, unknown][] = [["", item]];
  for (const [path, value] of waiting) {
    if (!isContainer(value)) {
      append(columns, path, JSON.stringify(value));
      continue;
    }
    for (const key of Object.keys(value)) {
      waiting.push([Array.isArray(value) ? path : `${path}.${key}`, value[key]]);
    }
  }
  for (const values of columns.values()) values.sort();
  return columns;
}

/** For each column, its values in all items as one text that does not depend on the order of the items. */
function byColumn(items: Columns[]): Map<string, string> {
  const all: Columns = new Map();
  for (const columns of items) {
    for (const [path, values] of columns) append(all, path, values.join());
  }
  return new Map([...all].map(([path, values]) => [path, values.sort().join("\n")]));
}

export function append<K, V>(groups: Map<K, V[]>, key: K, value: V): void {
  const group = groups.get(key);
  if (group) group.push(value);
  else groups.set(key, [value]);
}
