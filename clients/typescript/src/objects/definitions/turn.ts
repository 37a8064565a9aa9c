/** Logs, maps and timers, as the service sees them. */

/** The logs and maps of a kind that does not list them: any name, with entries of an unknown type. */
export type AnyEntries = Record<string, unknown>;

/** Selects entries by their numbers or keys. */
export interface RangeOptions<Position> {
  /** Only entries after this one. */
  after?: Position;
  /** Only entries before this one. */
  before?: Position;
  /** The most entries. A page has 1 to 1,000, by default 100. `deleteRange` takes 1 to 10,000, by default 1,000. */
  limit?: number;
}

/** The options of {@link EntryReader.page}. */
export interface PageOptions<Position> extends RangeOptions<Position> {
  /** Begins with the last entry of the range. Default: `false`. */
  reverse?: boolean;
}

/** The options of {@link EntryReader.entries} and {@link EntryReader.all}. */
export type EntriesOptions<Position> = Omit<PageOptions<Position>, "limit">;

/** Reads a log by numbers, or a map by keys. */
export interface EntryReader<Position, V> {
  /** The entry's value, or `undefined` if there is none. */
  get(position: Position): Promise<V | undefined>;
  /**
   * Entries in order. A page may have fewer than `limit` entries even if more follow. Only an empty page means that the
   * range has no more.
   */
  page(options?: PageOptions<Position>): Promise<[Position, V][]>;
  /**
   * Yields all entries of the range in order, and reads them page by page. From outside a turn they are no snapshot. A
   * turn may put and delete entries meanwhile; one that it adds may be left out.
   */
  entries(options?: EntriesOptions<Position>): AsyncGenerator<[Position, V], void, undefined>;
  /** What `entries` yields, as one list. */
  all(options?: EntriesOptions<Position>): Promise<[Position, V][]>;
}

/** A map or a log during a turn. Reads see the turn's own changes, and need an `async` method. */
export interface Entries<Position, V> extends EntryReader<Position, V> {
  /** Stores a JSON value, which may contain `Uint8Array`s. In a log, the number must come from an earlier `append`. */
  put(position: Position, value: V): void;
  /** Removes the entry, if there is one. */
  delete(position: Position): void;
  /** Removes the first entries of a range, and returns how many. Call it again until it returns 0. */
  deleteRange(options?: RangeOptions<Position>): Promise<number>;
}

/** A log during a turn. Its entries are numbered from 1. */
export interface Log<V> extends Entries<number, V> {
  /** The number of the last append, even if that entry was deleted. It is 0 before the first. */
  readonly last: number;
  /** Adds a value as `put` does, and returns its number. */
  append(value: V): number;
}

/** When a timer or a task is due. Set either `at` or `afterMs`. A task needs neither. */
export interface TimerOptions {
  /** The time. One in the past is due at once. */
  at?: Date;
  /** The delay from now. */
  afterMs?: number;
  /**
   * A name of 1 to 256 bytes, by which `cancel` finds the timer or task. The new one replaces the object's earlier
   * timer or task of this name.
   */
  name?: string;
}
