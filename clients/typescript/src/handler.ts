/** What a service implements, and the lease that it gets. */

import type { Lost } from "./core/errors.js";
import type { Quotas } from "./core/quotas.js";
import type { Awaitable } from "./core/service.js";
import type { Shards } from "./shards.js";

/**
 * What your service does when a shard comes or goes. `State` is what it keeps in memory for one assignment.
 *
 * An assignment ends in one of three ways: you refuse the shard, `onRevoked` returns, or `onLost` is called once.
 */
export interface Handler<State> {
  /**
   * The shard is yours: record the epoch in storage, then load. Stop when `lease.ending` aborts. Throw to refuse the
   * shard. Throw `Fenced` to get it again under a higher epoch.
   */
  onAssigned(lease: Lease): Awaitable<State>;
  /** The shard is gone and may have another owner: stop its work, and do not flush. Calls may still be running. */
  onLost(lease: Lease, why: Lost): unknown;
  /** The shard is about to move: flush. It is still yours, and no call or task is running. */
  onRevoked?(lease: Lease, state: State): unknown;
  /**
   * The shard is coming: load it read-only. `signal` aborts if the result is not wanted. Throwing calls the move off.
   */
  onPrepare?(shard: number, signal: AbortSignal): Awaitable<State>;
  /** Takes the place of `onAssigned` for a prepared shard. Record the epoch, and then catch up: `state` is stale. */
  onPromoted?(lease: Lease, state: State): Awaitable<State>;
  /** How many things the shard has in memory, for `status`. Sampled about once a second. */
  load?(state: State): number;
}

/** The right to serve one shard under one epoch. Once it is over, it stays over. */
export interface Lease {
  /** The shard's number. */
  readonly shard: number;
  /** The fencing token: every new owner gets a higher one. It is below 2^63. */
  readonly epoch: bigint;
  /** The id of this executor's registration. Store it with the epoch. */
  readonly writer: string;
  /**
   * How long the shard stays yours if the lease is not renewed. In a hand-over, it is at most the rest of the grace.
   */
  readonly validForMs: number;
  /** Aborts when a hand-over begins or the lease is over. Connections and loops must end then. */
  readonly ending: AbortSignal;
  /** Aborts when the lease is over. Its reason is a `LeaseOver`. */
  readonly over: AbortSignal;
  /**
   * The shards of this executor. Do not await `leave` in a callback or a task. The hand-over waits for that callback or
   * task, so each would wait for the other.
   */
  readonly shards: Shards<unknown>;
  /** The cluster's quotas. */
  readonly quotas: Quotas;
  /**
   * Starts a background task, which should return soon after `ending` aborts. The task's own signal aborts when half
   * the grace has passed, or at once if the shard is lost.
   *
   * `onRevoked` is called only after the task has ended. If the task throws, the shard is given back. A task that is
   * spawned after `onRevoked` has begun does not run.
   */
  spawn(task: (signal: AbortSignal) => unknown): void;
  /**
   * Runs `work` if the lease is valid. It is still valid during a hand-over. `work` gets the signal `over`, and must
   * stop by itself when that aborts.
   * @throws LeaseOver as soon as the lease is over.
   */
  guard<T>(work: (signal: AbortSignal) => Awaitable<T>): Promise<T>;
  /**
   * Like `guard`, for a write to storage. After three failures in a row, `shard-manager status` reports this executor.
   * If `work` throws `Fenced`, the shard is lost as with `fenced`.
   */
  write<T>(work: (signal: AbortSignal) => Awaitable<T>): Promise<T>;
  /**
   * Call this if storage has refused a write because it has recorded the epoch `recorded` for another writer. The shard
   * is lost at once.
   */
  fenced(recorded: bigint | number | string): void;
  /** Begins an orderly hand-over. The manager offers the shard to others and quotes `why`. */
  giveBack(why: string): void;
  /** Adds a whole number to the shard's load. Each admitted call counts as 1 already. */
  addCost(cost: number): void;
  /** Names the lease for logs, as in `shard 3 at epoch 7`. */
  toString(): string;
}
