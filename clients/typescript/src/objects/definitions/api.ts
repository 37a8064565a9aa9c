/** Durable state for each key, as the service sees it. docs/objects/methods.md is the manual. */

import type { Awaitable } from "../../core/service.js";
import type { ArgumentsOf, Method } from "./method.js";
import type { RowOf, Table } from "./table.js";
import type { Entries, Log, TimerOptions } from "./turn.js";

/**
 * Converts a state that is not a JSON value. The row holds only what `encode` returns, so unknown fields are not kept.
 * To validate a JSON state, use `parse` instead.
 */
export interface Codec<T, Stored = unknown> {
  /** Returns a JSON value or a `Uint8Array`. An unchanged state must encode the same each time. */
  encode(state: T): Stored;
  /** Gets a copy of what `encode` returned. If it throws, the turn or the read fails, and the row stays as it is. */
  decode(stored: Stored): T;
}

/** How the entries of one log or map are read. */
export interface EntryOptions {
  /**
   * Checks a stored JSON value and returns the entry, which is JSON too. It also checks each write, so an entry that it
   * rejects is never stored. If it strips keys, they are kept when a turn reads the entry and puts it back.
   */
  parse?: (stored: unknown) => unknown;
  /**
   * Gets each stored entry before it is parsed, and returns it with fields renamed or removed. It also gets entries
   * that are in the new form already.
   */
  // biome-ignore lint/suspicious/noExplicitAny: An entry may have any earlier shape, which the function's own type names.
  migrate?: (stored: any) => unknown;
}

/** The options of {@link Kind} and {@link Shards.objects}. */
export interface KindOptions<T, Stored = unknown> {
  /** Makes the state of a key that has no row. It is stored once a turn changes it or sets the alarm. */
  initial: () => T;
  /** How states are stored. Default: a state must be a JSON value, and an `undefined` property is left out. */
  codec?: Codec<T, Stored>;
  /**
   * Checks a stored JSON value and returns the state, which is JSON too, as a schema's `parse` does. Keys that it
   * strips stay in the row, so that a rollback loses nothing. It cannot be combined with `codec`.
   *
   * A key that a turn has written must not be stripped, unless `parse` also adds keys beside it, as in a rename.
   */
  parse?: (stored: unknown) => T;
  /**
   * Gets each stored JSON state before it is parsed or decoded, and returns it with fields renamed or removed. It also
   * gets states that are in the new form already.
   */
  // biome-ignore lint/suspicious/noExplicitAny: A row may have any earlier shape, which the function's own type names.
  migrate?: (stored: any) => unknown;
  /** Can only be `true`. A turn fails if it would drop a stored key that `parse` strips. */
  strict?: boolean;
  /** Can only be `true`. A value is refused if its schema would strip a field, or its codec cannot decode it. */
  strictValues?: boolean;
  /**
   * The options of logs and maps, by their names. Default: an entry is any JSON value, and is read as it was stored.
   */
  entries?: Readonly<Record<string, EntryOptions>>;
  /** The tables into which the kind's turns may insert rows. */
  inserts?: readonly Table[];
  /**
   * Stores a new object at its first turn, even if the turn changes nothing. That also happens without this option
   * if two calls of `initial` differ. Default: `false`.
   */
  storeInitial?: boolean;
  /**
   * Called at least once when an object's alarm is due, outside a turn. Returning clears the alarm, unless a turn has
   * set it meanwhile. Throwing repeats the call after a pause. `signal` aborts when half the grace of a hand-over has
   * passed, or at once if the shard is lost.
   */
  onAlarm?: (key: string, signal: AbortSignal) => unknown;
  /** How many calls of `onAlarm` run at a time in this executor, 1 to 4,096. Default: 256. */
  maxAlarms?: number;
}

/**
 * One object during one turn. All that it does is committed together, or not at all. Once the block has ended, changing
 * the state or the alarm has no effect, and using entries or sending messages throws. `E` is as for {@link Kind}.
 */
// biome-ignore lint/suspicious/noExplicitAny: A plain `Turn<T>` must fit the turns of every kind with that state.
export interface Turn<T, E = any> {
  /** The object's key. */
  readonly key: string;
  /** This turn's copy. Change it, or replace it. */
  state: T;
  /** When `onAlarm` is due. `null` clears the alarm. */
  alarm: Date | null;
  /** Aborts when the turn is cancelled: at half the grace of a hand-over, or at a loss. It then never commits. */
  readonly signal: AbortSignal;
  /**
   * Removes the row, the alarm, entries, timers, tasks and derived rows when the turn commits. Messages are still sent,
   * and rows are still inserted. Setting a state, an alarm or a timer after it fails the turn with `INVALID_STATE`, and
   * so does adding an entry or a task.
   */
  delete(): void;
  /**
   * Like `delete`, and also erases what that leaves for a while: the object's stored results, the outputs of its tasks,
   * its error texts, and the messages that are kept for it. It works on an object without a row too. A request that has
   * run before, this one included, throws `ResultErased` if it is repeated.
   */
  erase(): void;
  /** The time for which the timer was set, if one began this turn. */
  readonly due: Date | null;
  /** The current time on the clock of timers and alarms. The testkit moves it. */
  now(): Date;
  /** The object's log of that name. */
  log<Name extends keyof E & string>(name: Name): Log<E[Name]>;
  /** The object's map of that name. Its keys are ordered by their bytes in UTF-8. */
  map<Name extends keyof E & string>(name: Name): Entries<string, E[Name]>;
  /**
   * Sends a message, which runs `method` on `key` exactly once, after this object's earlier messages to that object.
   */
  send<M extends Method>(method: M, key: string, ...args: ArgumentsOf<M>): void;
  /** Sets a timer: a message with a time. Deleting this object cancels it. */
  schedule<M extends Method>(when: TimerOptions, method: M, key: string, ...args: ArgumentsOf<M>): void;
  /**
   * Inserts `row` once, if and only if the turn commits. The kind must list `table` in its option `inserts`. If a
   * constraint refuses the row, the turn stores nothing, and its caller gets `ConstraintViolated`.
   */
  insert<Into extends Table>(table: Into, row: RowOf<Into>): void;
  /** Cancels this object's timer or task of that name, if there is one. */
  cancel(name: string): void;
  /**
   * Gives `event` to the object's live instance after the commit, and so by default to all its connections. It is a
   * value like a method's result, and counts as a message towards the turn's limits. It is not stored: without an
   * instance, it is dropped.
   */
  publish(event: unknown): void;
}

/** The options of {@link Objects.open}. */
export interface OpenOptions {
  /**
   * The block's value is stored under this key for a day. A repeated call returns that value, and its block does not
   * run. The value must be JSON or bytes; `undefined` becomes `null`, also for the first caller.
   */
  idempotencyKey?: string | null;
}

/** The options of {@link Objects.watch}. */
export interface WatchOptions {
  /** Ends the iteration without an error, also while it waits for a commit. */
  signal?: AbortSignal;
  /**
   * Decodes each state only once, and gives the same value to all watchers that set this option. They must not change
   * it. Default: each watcher gets its own copy.
   */
  shared?: boolean;
}

/** The objects of one kind. Each call may throw `NotMine` or an `ObjectError`. */
export interface Objects<T> {
  /**
   * Runs `block` as the key's next turn, and returns its value once its changes are durable.
   * If `block` throws, nothing changes. It must not call `open`.
   */
  open<R>(key: string, block: (turn: Turn<T>) => Awaitable<R>, options?: OpenOptions): Promise<R>;
  /**
   * A copy of the committed state. If a commit of the object is under way, it waits for that commit. It does not wait
   * for a running block.
   */
  read(key: string): Promise<T>;
  /** A copy of the state now and after each change, until the shard begins to leave. A slow reader skips states. */
  watch(key: string, options?: WatchOptions): AsyncGenerator<T, void, undefined>;
  /** The current time on the clock of alarms. The testkit moves it. */
  now(): Date;
}

/** Bounds the objects in the memory of an executor. Objects in use always stay. */
export interface CacheOptions {
  /** The most objects in memory. Default: 100,000. */
  cacheObjects?: number;
  /** The most bytes of encoded state in memory. Default: 256 MiB. */
  cacheBytes?: number;
  /** An object that is not used for this long leaves memory. Default: 300,000. */
  cacheIdleMs?: number;
}

/** The options of {@link Method.with} and {@link Kind.at}. */
export interface CallOptions {
  /**
   * The call's outcome, also an error or a rejection, is stored under this key for a day. A repeated call of the same
   * method and object gets that outcome, and does not run.
   */
  idempotencyKey?: string | null;
  /** How long a call or a read is tried, 1 to 3,600,000. Default: 30,000. */
  timeoutMs?: number;
}

/** The options of {@link Kind.keys}. */
export interface KeysOptions {
  /** Only keys after this one: the last of the page before. `null` and `""` count as none. */
  after?: string | null;
  /** The most keys, 1 to 1,000. Default: 100. */
  limit?: number;
  /** How long it is tried, 1 to 3,600,000. Default: 30,000. */
  timeoutMs?: number;
}

/** The options of {@link RemoteLog.follow}. */
export interface FollowOptions {
  /** The cursor of the last entry that the follower has. `null` and `""` count as none. */
  after?: string | null;
  /** Without a cursor, begins with this many of the latest entries; 0 gives only new ones. Default: from the oldest. */
  last?: number;
  /** Ends the iteration without an error, also while it waits for an entry. */
  signal?: AbortSignal;
  /** Throws `NotRun` with the code `UNREACHABLE` when this process stops. Default: the iteration just ends. */
  throwOnStop?: boolean;
}

/** The options of a follower that may know an entry's number in place of a cursor. */
export interface FollowNumberOptions extends Omit<FollowOptions, "after"> {
  /**
   * The number or the cursor of its last entry. With a number, the follower cannot notice that the object was deleted
   * and created again.
   */
  after?: number | string | null;
}

/** One entry, as a follower gets it. */
export interface Appended<V> {
  /** Pass it as `after` to continue after this entry, from any process. */
  readonly cursor: string;
  /** The entry's number in its log. */
  readonly number: number;
  /** The entry's value. */
  readonly value: V;
}

/** The entries that a follower gets at one time. */
export interface AppendedPage<V> {
  /** What `follow` would yield. Only the first page can be empty, and the first that is `caughtUp`. */
  readonly entries: readonly Appended<V>[];
  /** Pass it as `after` to continue after this page, from any process. */
  readonly cursor: string;
  /** Whether the follower now has every entry that was committed before it began. It then stays `true`. */
  readonly caughtUp: boolean;
}
