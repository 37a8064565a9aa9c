/**
 * One object in memory: its committed row, and the loads and commits that change it.
 *
 * The row here must be what the database has. Whenever that is in doubt, as after a commit without an answer, the row
 * is dropped, and its next use loads it again.
 */

import { Deferred } from "../../core/waiting.js";
import type { WireInteger } from "../../core/wire.js";
import { hasCode, type ObjectError, OutcomeUnknown } from "../errors.js";
import { type Encoded, type Encoding, stateIn } from "../values/encoding.js";
import type { Address, Answers, Change, EntriesQuery, LocalQuestion, OperationLine } from "../wire.js";
import type { Access } from "./access.js";
import type { ShardObjects } from "./shard.js";
import type { LogNumbers, Writes } from "./writes.js";

/** An object as it is stored. For an object that is not stored, `state` is `undefined`. */
export interface Row {
  readonly version: WireInteger;
  /**
   * After a restore of the database, a version number may be used again. The stamp tells those two versions apart.
   */
  readonly stamp: string | undefined;
  readonly state: Encoded | undefined;
  readonly alarm: number | null;
  readonly logs: LogNumbers | undefined;
}

/** What one turn has done, or several that share a commit. */
export interface Committed {
  readonly writes: Writes | undefined;
  /** Whether the state differs from before. Storing the initial state of a new object is no change. */
  readonly changesState: boolean;
  /** Whether the turn has called `delete`, even if the object was not stored. */
  readonly deletes: boolean;
}

/** Follows all that happens to one object: its live instance. */
export interface Observer {
  /** Called when a turn has succeeded, and before the next one begins. */
  onCommit(commit: Committed): void;
  /** The database may now differ from what the observer has seen. */
  onRowDropped(): void;
}

export class CachedObject {
  readonly shard: ShardObjects;
  readonly address: Address;
  /** The first access in this queue has the turn, and the others wait for it. */
  readonly queue: Access[] = [];
  /** The waiting messages and timers. Only the first may join `queue`, so a caller waits for one of them at most. */
  backlog: Access[] | undefined;
  /** Each of these functions is called when `row` changes. */
  watchers: Set<() => void> | undefined;
  observer: Observer | undefined;
  /** The committed row. It is unset until it is loaded, and while the database may differ from it. */
  row: Row | undefined;
  loading: Promise<Row> | undefined;
  /** Whether a turn has assigned to the alarm since `onAlarm` began. */
  alarmAssigned = false;
  /** Set if the object's last request failed because the database or a table was unavailable: when, and with what. */
  unavailable: { readonly at: number; readonly error: ObjectError } | undefined;
  /** The decoded state of `row` that watchers share, once one has asked for it. */
  shared: { readonly state: unknown } | undefined;
  // The cache uses these three fields for its list of objects to evict.
  older: CachedObject | undefined;
  newer: CachedObject | undefined;
  usedAt = 0;
  #users = 0;
  #isCommitting = false;
  /** Wakes the reads that wait for the running commit. It is made only when the first one waits. */
  #commitEnded: Deferred | undefined;
  #removed = false;

  constructor(shard: ShardObjects, kind: string, key: string) {
    this.shard = shard;
    this.address = { kind, key, epoch: shard.held.offered };
    shard.objects.add(this);
    shard.context.cache.add(this);
  }

  /** Keeps the object in memory until `unpin`, or the end of its assignment. */
  pin(): void {
    this.#users++;
    if (this.#users === 1) this.shard.context.cache.unlist(this);
  }

  unpin(): void {
    this.#users--;
    if (this.#users > 0 || this.#removed) return;
    if (this.row) this.shard.context.cache.list(this);
    else this.remove();
  }

  /** Like `unpin`, and the object leaves memory at once unless something else has pinned it. */
  unpinAndEvict(): void {
    this.#users--;
    if (this.#users === 0 && !this.#removed) this.remove();
  }

  /**
   * Marks the object as recently used, which delays its eviction. An object without a row leaves memory unless it is
   * pinned.
   */
  touch(): void {
    this.pin();
    this.unpin();
  }

  /** Drops the row, so that the next use loads it again. A running block keeps the row that it began with. */
  unload(): void {
    this.#set(undefined);
    this.touch();
  }

  remove(): void {
    this.#set(undefined);
    this.#removed = true;
    this.shard.objects.delete(this);
    this.shard.context.cache.delete(this);
  }

  /**
   * Whether a commit is under way. `row` must not be read meanwhile: the database may already show the commit to
   * others, and a read from here would then return an older state than they have seen.
   */
  get isCommitting(): boolean {
    return this.#isCommitting;
  }

  /** Resolves when the outcome of the commit that is under way is in memory. Call it only while `isCommitting`. */
  commitEnd(): Promise<void> {
    this.#commitEnded ??= new Deferred();
    return this.#commitEnded.promise;
  }

  /**
   * Loads the row. Concurrent callers share one load. The holder answers in order, so a load never undoes a later
   * commit.
   */
  load(): Promise<Row> {
    if (this.loading !== undefined) return this.loading;
    this.pin();
    this.loading = this.#fetch().finally(() => {
      this.loading = undefined;
      this.unpin();
    });
    return this.loading;
  }

  /**
   * Decodes a state. A row that cannot be decoded is dropped, so that a repair in the database takes effect at once.
   */
  decode<T>(encoding: Encoding<T>, state: Encoded | undefined): T {
    try {
      return encoding.decode(state);
    } catch (error) {
      if (state && state === this.row?.state) this.unload();
      throw error;
    }
  }

  /** The result of an earlier turn under this key. It throws `INVALID_ARGUMENT` if that had another `request_line`. */
  async storedResult(idempotency_key: string, request_line: string | undefined): Promise<string | undefined> {
    const { store } = this.shard.context;
    if (!store.connected) await store.reconnection();
    return (await this.#ask({ type: "result", ...this.address, idempotency_key, request_line })).result ?? undefined;
  }

  /** Whether a document without a row was deleted. The caller must have the object's turn. */
  async isDeletedDocument(): Promise<boolean> {
    const { store } = this.shard.context;
    if (!store.connected) await store.reconnection();
    return (await this.#ask({ type: "load", ...this.address, document: true })).deleted ?? false;
  }

  /** The field `document` of a line that may create or delete the object. */
  get #document(): true | undefined {
    return this.shard.context.documentKinds.has(this.address.kind) || undefined;
  }

  async entries(query: EntriesQuery): Promise<Answers["entries"]> {
    const { store } = this.shard.context;
    if (!store.connected) await store.reconnection();
    return this.#ask({ type: "entries", ...this.address, ...query });
  }

  /**
   * Commits `change`. `next` is the row after it, still with the old version. The caller must have the object's turn.
   */
  async commit(change: Change, next: Row): Promise<void> {
    const { kind, key, epoch } = this.address;
    const { cache } = this.shard.context;
    const { drops } = cache;

    this.#isCommitting = true;
    try {
      const { version, stamp } = await this.#ask({
        type: "commit",
        kind,
        key,
        epoch,
        version: next.version,
        base: next.stamp,
        document: this.#document,
        ...change,
      });

      // If the cache was dropped meanwhile, the answer may be from before the database went back. Do not keep it then.
      this.#set(drops === cache.drops ? { ...next, version, stamp } : undefined);
      cache.trim();
    } catch (error) {
      // The row in memory may now differ from the database, so drop it. Loading it again is safe: the holder answers
      // that load only once this write has landed or can no longer land.
      if (error instanceof OutcomeUnknown || hasCode(error, "VERSION_CONFLICT", "TURN_CANCELLED")) this.#set(undefined);
      throw error;
    } finally {
      this.#endCommit();
    }
  }

  /** Lets the holder carry out an operator's change. The caller must have the object's turn. */
  async operate({ run, deletes }: OperationLine): Promise<void> {
    const { cache } = this.shard.context;
    const { drops } = cache;

    this.#isCommitting = true;
    try {
      const answer = await this.#ask({ type: "operate", run, ...this.address, document: this.#document });
      // The clients of a replaced room connect again. Those of a document would bring their copies back, so they must not.
      const mustReconnect = answer.replaced && !this.#document;
      if (drops === cache.drops && !mustReconnect) this.#adopt(answer);
      else this.#set(undefined);

      const endsAsDeleted = deletes || (answer.replaced && this.#document);
      if (endsAsDeleted) this.observer?.onCommit({ writes: undefined, changesState: false, deletes: true });
    } catch (error) {
      this.#set(undefined);
      throw error;
    } finally {
      this.#endCommit();
    }
  }

  #endCommit(): void {
    this.#isCommitting = false;
    this.#commitEnded?.resolve();
    this.#commitEnded = undefined;
  }

  /** Asks the holder for the row, and asks again if the cache was dropped meanwhile. */
  async #fetch(): Promise<Row> {
    const { store, cache, stall } = this.shard.context;
    if (!store.connected) await store.reconnection();
    const { drops } = cache;
    const answer = await this.#ask({ type: "load", ...this.address });
    while (stall.mustWait()) await stall.decided;
    return drops === cache.drops ? this.#adopt(answer) : this.#fetch();
  }

  #adopt(answer: Answers["load"]): Row {
    const logs = answer.logs && new Map(Object.entries(answer.logs));
    const row = {
      version: answer.version,
      stamp: answer.stamp,
      state: stateIn(answer),
      alarm: answer.alarm ?? null,
      logs,
    };
    this.#set(row);
    this.shard.context.cache.trim();
    return row;
  }

  async #ask<Q extends LocalQuestion>(question: Q): Promise<Answers[Q["type"]]> {
    const { store } = this.shard.context;
    try {
      const answer = await store.ask(question);
      this.unavailable = undefined;
      return answer;
    } catch (error) {
      const isUnavailable = hasCode(error, "STORE_UNAVAILABLE", "TABLE_UNAVAILABLE", "OUTCOME_UNKNOWN");
      this.unavailable = isUnavailable ? { at: performance.now(), error: error as ObjectError } : undefined;
      throw error;
    }
  }

  #set(row: Row | undefined): void {
    if (this.#removed) return;
    this.shard.context.cache.bytes += (row?.state?.size ?? 0) - (this.row?.state?.size ?? 0);
    this.row = row;
    this.shared = undefined;
    if (this.watchers) for (const wake of this.watchers) wake();
    if (!row) this.observer?.onRowDropped();
  }
}
