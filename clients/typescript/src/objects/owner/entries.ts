/**
 * The logs and maps of an object during a turn.
 *
 * Entries are not loaded with their object. Writes are collected in the turn's `Writes` until the commit. Reads go to
 * the holder together with those writes, so that the turn sees its own changes.
 */

import { checkName } from "../checks.js";
import type { Entries, EntriesOptions, Log, PageOptions, RangeOptions } from "../definitions/turn.js";
import { checkPosition, checkWhole, collect, oneEntry, pageRange, pageThrough, rangeToDelete } from "../ranges.js";
import type { EntryValues } from "../values/entry-values.js";
import type { Answers, Collection, EntriesQuery, Position } from "../wire.js";
import type { Writes } from "./writes.js";

/** What entries need of their turn. */
export interface EntrySource {
  /** Throws once the turn is over. */
  readonly writes: Writes;
  /** Whether the object had a row when the turn began. Without one, it has only the entries that this turn has put. */
  readonly isStored: boolean;
  /** Throws if the turn has deleted its object, so that `what` would be lost. */
  checkKept(what: string): void;
  valuesOf(collection: Collection, name: string): EntryValues;
  /** Throws unless the turn may wait for the holder. */
  checkReadable(): void;
  read(query: EntriesQuery): Promise<Answers["entries"]>;
}

/**
 * A log or a map during a turn. Its reading methods return promises, but are not declared `async`. So a misuse throws
 * synchronously, and also fails a method that cannot await the promise.
 */
export class TurnEntries<P extends Position, V> implements Entries<P, V> {
  protected readonly source: EntrySource;
  protected readonly name: string;
  protected readonly values: EntryValues;
  readonly #collection: Collection;

  constructor(source: EntrySource, collection: Collection, name: string) {
    checkName(collection, name);
    this.source = source;
    this.name = name;
    this.values = source.valuesOf(collection, name);
    this.#collection = collection;
  }

  put(position: P, value: V): void {
    checkPosition(this.#collection, position);
    this.source.checkKept("entry");
    this.source.writes.change(this.#collection, this.name, position, this.values.encode(value, position));
  }

  delete(position: P): void {
    checkPosition(this.#collection, position);
    const { writes, isStored } = this.source;

    // A recorded change would create the object, so an entry that cannot exist gets none.
    if (!isStored && !writes.changesOf(this.#collection, this.name)?.has(position)) return;

    writes.change(this.#collection, this.name, position, null);
    this.values.forget(position);
  }

  get(position: P): Promise<V | undefined> {
    this.source.checkReadable();
    const range = oneEntry(this.#collection, this.name, position);

    const own = this.source.writes.changesOf(this.#collection, this.name)?.get(position);
    if (own !== undefined) return Promise.resolve(own === null ? undefined : (this.values.decode(position, own) as V));

    return this.source.read(range).then((answer) => this.#decode(answer)[0]?.[1]);
  }

  page(options: PageOptions<P> = {}): Promise<[P, V][]> {
    return this.#readMerged(pageRange(this.#collection, this.name, options)).then((answer) => this.#decode(answer));
  }

  entries(options: EntriesOptions<P> = {}): AsyncGenerator<[P, V], void, undefined> {
    this.source.checkReadable();
    return this.#withLaterChanges(pageThrough((range) => this.page(range), options));
  }

  all(options: EntriesOptions<P> = {}): Promise<[P, V][]> {
    return collect(this.entries(options));
  }

  deleteRange(options: RangeOptions<P> = {}): Promise<number> {
    const query = { ...rangeToDelete(this.#collection, this.name, options), keys_only: true } as const;
    return this.#readMerged(query).then(({ entries }) => {
      const positions = entries.map(([position]) => position);
      this.source.writes.deleteAll(this.#collection, this.name, positions);
      for (const position of positions) this.values.forget(position);
      return positions.length;
    });
  }

  /** Yields each entry as it is by then. The turn may have changed or deleted it since its page was read. */
  async *#withLaterChanges(entries: AsyncIterable<[P, V]>): AsyncGenerator<[P, V], void, undefined> {
    for await (const [position, value] of entries) {
      const own = this.source.writes.changesOf(this.#collection, this.name)?.get(position);
      if (own === undefined) yield [position, value];
      else if (own !== null) yield [position, this.values.decode(position, own) as V];
    }
  }

  #decode({ entries }: Answers["entries"]): [P, V][] {
    return entries.map(([position, text]) => [position as P, this.values.decode(position, text ?? "null") as V]);
  }

  #readMerged(query: EntriesQuery): Promise<Answers["entries"]> {
    this.source.checkReadable();
    const changes = this.source.writes.changesOf(this.#collection, this.name);
    return this.source.read({ ...query, changes: changes && [...changes] });
  }
}

export class TurnLog<V> extends TurnEntries<number, V> implements Log<V> {
  constructor(source: EntrySource, name: string) {
    super(source, "log", name);
  }

  get last(): number {
    return this.source.writes.logs?.get(this.name) ?? 0;
  }

  append(value: V): number {
    this.source.checkKept("entry");
    return this.source.writes.append(this.name, this.values.encode(value));
  }

  override entries(options: EntriesOptions<number> = {}): AsyncGenerator<[number, V], void, undefined> {
    // Stop at the present end of the log, or a loop that appends would never finish.
    const { before = this.last + 1 } = options;
    return super.entries({ ...options, before });
  }

  override put(number: number, value: V): void {
    checkWhole("number", number, 1, this.last);
    super.put(number, value);
  }

  override delete(number: number): void {
    checkPosition("log", number);
    if (number >= 1 && number <= this.last) super.delete(number);
  }
}
