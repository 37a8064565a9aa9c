/** The logs and maps of one object in the testkit's database. */

import type { EntriesQuery, EntryChange, EntryChanges, Position, Range } from "../objects/wire.js";

export const MAX_PAGE_ENTRIES = 1000;
const MAX_PAGE_BYTES = 4 * 1024 * 1024;

export class TestEntries {
  /** For each log, the number of the last entry that was appended. */
  readonly logs = new Map<string, number>();
  readonly #collections = new Map<string, Map<Position, string>>();

  apply(change: EntryChanges): void {
    if (change.log !== undefined) this.logs.set(change.log, change.last ?? 0);
    this.#collections.set(idOf(change), applyTo(this.#collections.get(idOf(change)) ?? new Map(), change.changes));
  }

  has(log: string, number: number): boolean {
    return this.#collections.get(idOf({ log }))?.has(number) ?? false;
  }

  select(query: EntriesQuery): EntryChange[] {
    const { only, after, before, reverse, limit = 1, changes, keys_only } = query;
    const stored = this.#collections.get(idOf(query)) ?? new Map<Position, string>();
    const entries = changes ? applyTo(new Map(stored), changes) : stored;

    const isWanted = (position: Position): boolean =>
      (after === undefined || compare(position, after) > 0) && (before === undefined || compare(position, before) < 0);
    const positions = only === undefined ? [...entries.keys()].filter(isWanted).sort(compare) : [only];

    const page: EntryChange[] = [];
    let bytes = 0;
    for (const position of reverse ? positions.reverse() : positions) {
      const text = entries.get(position);
      if (text === undefined || page.length === limit || bytes >= MAX_PAGE_BYTES) break;
      page.push([position, keys_only ? null : text]);
      if (!keys_only) bytes += Buffer.byteLength(text);
    }
    return page;
  }
}

function idOf({ log, map }: Range): string {
  return log === undefined ? `map ${map}` : `log ${log}`;
}

function applyTo(entries: Map<Position, string>, changes: readonly EntryChange[]): Map<Position, string> {
  for (const [position, text] of changes) {
    if (text === null) entries.delete(position);
    else entries.set(position, text);
  }
  return entries;
}

/** Compares positions as the database does. It orders keys by their bytes in UTF-8, whereas JavaScript uses UTF-16. */
export function compare(a: Position, b: Position): number {
  return typeof a === "number" ? a - Number(b) : Buffer.compare(Buffer.from(a), Buffer.from(String(b)));
}
