/** One object in memory: its committed row, and the loads and commits that change it. */

import { Deferred } from "../../core/waiting.js";
import type { WireInteger } from "../../core/wire.js";
import { hasCode, OutcomeUnknown } from "../errors.js";
import { type Encoded, type Encoding, stateIn } from "../values/encoding.js";
import type { Address, Answers, Change, EntriesQuery, LocalQuestion } from "../wire.js";
import type { Access } from "./access.js";
import type { ShardObjects } from "./shard.js";
import { type LogNumbers, withEachNameOnce } from "./writes.js";

/** An absent row has no state. */
export interface Row {
  readonly version: WireInteger;
  /** Tells this version from an equal one in another history of the database (K13). Older holders give none. */
  readonly stamp: string | undefined;
  readonly state: Encoded | undefined;
  readonly alarm: number | null;
  readonly logs: LogNumbers | undefined;
}

export class CachedObject {
  readonly shard: ShardObjects;
  readonly address: Address;
  /** The first has the turn, and the others wait for it. */
  readonly queue: Access[] = [];
  /** Its messages and timers. Only the first may join `queue`, so a caller waits for one of them at most. */
  backlog: Access[] | undefined;
  /** Each is called when `row` changes. */
  watchers: Set<() => void> | undefined;
  /** Unset until it is loaded, and while the database may differ from it. */
  row: Row | undefined;
  loading: Promise<Row> | undefined;
  /** Whether a turn has assigned to the alarm since `onAlarm` began. */
  alarmAssigned = false;
  /** When its last request failed because the database was away. Unset if it succeeded. */
  failedAt: number | undefined;
  /** The decoded state of `row` that watchers share, once one has asked for it. */
  shared: { readonly state: unknown } | undefined;
  // These three belong to the cache.
  older: CachedObject | undefined;
  newer: CachedObject | undefined;
  usedAt = 0;
  #users = 0;
  #isCommitting = false;
  /** It is made for the first read that waits. */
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
    if (this.#users++ === 0) this.shard.context.cache.unlist(this);
  }

  unpin(): void {
    if (--this.#users > 0 || this.#removed) return;
    if (this.row) this.shard.context.cache.list(this);
    else this.remove();
  }

  /** Counts as a use. An object without a row leaves memory unless it is pinned. */
  touch(): void {
    this.pin();
    this.unpin();
  }

  /** Its next use loads it again. A block that runs keeps the row that it began with. */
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

  /** K14: the database may show a commit before its answer arrives here, so `row` must not be read meanwhile. */
  get isCommitting(): boolean {
    return this.#isCommitting;
  }

  /** Resolves when the outcome of the commit that is under way is in memory. Call it only while `isCommitting`. */
  commitEnd(): Promise<void> {
    this.#commitEnded ??= new Deferred();
    return this.#commitEnded.promise;
  }

  /** All callers share one load. The holder answers in order, so its answer cannot replace a later commit. */
  load(): Promise<Row> {
    if (this.loading !== undefined) return this.loading;
    this.pin();
    this.loading = this.#fetch().finally(() => {
      this.loading = undefined;
      this.unpin();
    });
    return this.loading;
  }

  /** A row that cannot be decoded does not stay in memory, so that a repair takes effect at once (K10). */
  decode<T>(encoding: Encoding<T>, state: Encoded | undefined): T {
    try {
      return encoding.decode(state);
    } catch (error) {
      if (state && state === this.row?.state) this.unload();
      throw error;
    }
  }

  async storedResult(idempotencyKey: string): Promise<string | undefined> {
    const { store } = this.shard.context;
    if (!store.connected) await store.reconnection();
    return (await this.#ask({ type: "result", ...this.address, idempotency_key: idempotencyKey })).result ?? undefined;
  }

  async entries(query: EntriesQuery): Promise<Answers["entries"]> {
    const { store } = this.shard.context;
    if (!store.connected) await store.reconnection();
    return this.#ask({ type: "entries", ...this.address, ...query });
  }

  /** `next` is the row after `change`, with the version before it. Only the holder of the turn may call this. */
  async commit(change: Change, next: Row): Promise<void> {
    const { kind, key, epoch } = this.address;
    const { cache, store } = this.shard.context;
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
        ...(store.has("tasks") ? change : withEachNameOnce(change)),
      });
      this.#set(drops === cache.drops ? { ...next, version, stamp } : undefined);
      cache.trim();
    } catch (error) {
      // The holder answers the next load only when this write has landed or cannot land (K5).
      if (error instanceof OutcomeUnknown || hasCode(error, "VERSION_CONFLICT", "TURN_CANCELLED")) this.#set(undefined);
      throw error;
    } finally {
      this.#endCommit();
    }
  }

  /** Lets the holder carry out the operation `run`. Only the holder of the turn may call this. */
  async operate(run: number): Promise<void> {
    const { cache } = this.shard.context;
    const { drops } = cache;
    this.#isCommitting = true;
    try {
      const answer = await this.#ask({ type: "operate", run, ...this.address });
      if (drops === cache.drops) this.#adopt(answer);
      else this.#set(undefined);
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
    const { store, steadyClock } = this.shard.context;
    try {
      const answer = await store.ask(question);
      this.failedAt = undefined;
      return answer;
    } catch (error) {
      this.failedAt = hasCode(error, "STORE_UNAVAILABLE", "OUTCOME_UNKNOWN") ? steadyClock() : undefined;
      throw error;
    }
  }

  #set(row: Row | undefined): void {
    if (this.#removed) return;
    this.shard.context.cache.bytes += (row?.state?.size ?? 0) - (this.row?.state?.size ?? 0);
    this.row = row;
    this.shared = undefined;
    if (this.watchers) for (const wake of this.watchers) wake();
  }
}
