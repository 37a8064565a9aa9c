/**
 * The interfaces through which objects and the HTTP middleware use the membership. They know nothing else of it.
 *
 * `S` is the service's state for a shard, and `L` is its handle for a lease. The core passes both on and never looks
 * into them. A "stall" is a time in which the event loop was blocked.
 */

import type { Scope } from "./scope.js";
import type { Logger } from "./service.js";
import type { Hello, WireInteger } from "./wire.js";

/** The `id` of an executor that has not joined. */
export const NOT_JOINED = "none";

/** This executor's place in the cluster. */
export interface Membership<S = unknown, L = unknown> {
  /** The id by which gateways name this executor, or `NOT_JOINED`. */
  readonly id: string;
  /** The keys under which a gateway's proof is accepted. It is not set if requests need no proof. */
  readonly proofKeys: readonly string[] | undefined;
  /** How long a hand-over may take. */
  readonly graceMs: number;
  /** Where to report problems. */
  readonly logger: Logger;
  /** Lets work wait after the event loop was blocked. It is always the same object. */
  readonly stall: StallWait;
  readonly heartbeat: HeartbeatWait;
  /** The shard of `key`. Throws a `TypeError` if that is no string. */
  shardOf(key: string): number;
  /** The shard's assignment from its load until its release, whether or not it admits calls. */
  loaded(shard: number): HeldShard | undefined;
  /** The shard's assignment, if it would admit a call of the current scope now. */
  admitting(shard: number): HeldShard | undefined;
  /** Whether any shard admits calls now. */
  admitsAny(): boolean;
  /** Admits a call of the current scope, if that needs no waiting. */
  admit(shard: number): OpenCall<S, L> | undefined;
  /**
   * Call this after `admit` has failed. It waits up to `patienceMs` for the shard to be served here, unless the shard
   * has another owner, and then throws `NotMine`.
   */
  admitLater(shard: number, patienceMs?: number): Promise<OpenCall<S, L>>;
  /** Finds out why the shard is not served here, and throws that as `NotMine`. */
  refuse(shard: number): Promise<never>;
  /** Waits until the shard changes here, for `ms` at most. */
  nextChange(shard: number, ms: number): Promise<void>;
}

/** One assignment of a shard. Once it is over, it stays over. */
export interface HeldShard {
  /** The shard's number. */
  readonly shard: number;
  /** The fencing token. */
  readonly epoch: bigint;
  /** The epoch as the holder's lines give it. */
  readonly offered: WireInteger;
  /** True from the load until a hand-over or a loss. It does not read the clock. */
  readonly admits: boolean;
  /**
   * Whether the hand-over is still waiting for calls. If so, a call that is admitted now will also end before the flush
   * begins.
   */
  readonly awaitsCalls: boolean;
  /** Aborts when a hand-over begins or the lease is over. */
  readonly ending: AbortSignal;
  /** Aborts at half the grace of a hand-over, or at a loss. */
  readonly stopTasks: AbortSignal;
  /** Aborts when the lease is over. Its reason is a `LeaseOver`. */
  readonly over: AbortSignal;
  /**
   * Says whether the lease is still valid, and ends it if the clock is past its deadline. Code that can wait uses
   * {@link StallWait} first.
   */
  check(): boolean;
  /** Makes a hand-over wait until `endCall`. The caller has checked that the shard admits it. */
  beginCall(): void;
  /** Ends what `beginCall` began. */
  endCall(): void;
  /**
   * Like `beginCall`, and also counts the call as load. It marks the request of `scope` as having entered a shard, so
   * no later refusal may tell its caller that nothing ran.
   */
  enter(scope: Scope | undefined): OpenCall;
  /** Adds to the shard's load. */
  addCost(cost: number): void;
  /**
   * Notifies `watcher` when the hand-over begins and when the lease ends. If that has happened already, it is notified
   * at once.
   */
  watch(watcher: Watcher): void;
  /** Ends what `watch` began. */
  unwatch(watcher: Watcher): void;
  /** Names the assignment for logs, as in `shard 3 at epoch 7`. */
  toString(): string;
}

/** One admitted call. A hand-over waits until it is released. */
export interface OpenCall<S = unknown, L = unknown> extends Disposable {
  /** What the service has loaded for the shard. */
  readonly state: S;
  /** The service's handle for the lease. */
  readonly lease: L;
  /** The assignment that admitted the call. */
  readonly held: HeldShard;
  /** Ends the call. Releasing twice is harmless. */
  release(): void;
}

/** Work that must end when its shard goes. */
export interface Watcher {
  /** The work must end within `leftMs`. This is called again if that time gets shorter. */
  onHandOver(leftMs: number): void;
  /** The work must end now. */
  onLeaseOver(): void;
}

/**
 * Lets work wait after a stall.
 *
 * An executor that wakes past its lease's deadline asks its holder whether it may keep its shards. Until the answer,
 * nothing is admitted, and a call of `HeldShard.check` loses that shard. So code that can wait does this first:
 *
 * `while (stall.mustWait()) await stall.decided`
 */
export interface StallWait {
  /**
   * Fulfilled when each shard is either kept or lost. Call `mustWait` again afterwards, because code that woke earlier
   * may have caused another stall.
   */
  readonly decided: Promise<void>;
  /** Reads the clock, and says whether the holder's answer is awaited. */
  mustWait(): boolean;
  /** Runs `action` now, or after the holder's answer if that is awaited. */
  whenDecided(action: () => void): void;
}

/**
 * Lets the lease be renewed between the steps of the service's code. Whatever begins a step does this first:
 *
 * `while (heartbeat.mustWait()) await heartbeat.answered`
 */
export interface HeartbeatWait {
  /** Fulfilled when it is worth calling `mustWait` again. Read it only after that has returned `true`. */
  readonly answered: Promise<void>;
  /** Whether a step must wait for the holder's answer: to an overdue claim, or after a stall. */
  mustWait(): boolean;
  /** Call this before a step that cannot wait. The claim alone makes the holder keep the shards. */
  sendIfOverdue(): void;
}

/** A further connection to the holder. The core says when to open and close it, and knows nothing of its lines. */
export interface SecondConnection {
  /** Gets the greeting of the first connection, and throws if that holder must not be used. */
  checkGreeting(greeting: Hello): void;
  /** Connects unless it is connected. It is called at each answer of a holder that has joined. */
  open(): void;
  /**
   * An answer of the holder may carry the number of its latest order to drop the cache. This is called with that
   * number, before the answer is applied.
   */
  onDrop(drop: number): void;
  /** The process has left, and its last requests may still make calls until `close`. */
  onLeft(): void;
  /** The membership has ended. */
  close(): void;
}
