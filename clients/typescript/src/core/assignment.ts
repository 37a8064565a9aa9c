/**
 * One assignment of a shard to this executor: it loads, serves, and then is handed over or lost.
 *
 * Two executors must never work on a shard at once, so the steps have a fixed order. In a hand-over, new calls are
 * refused, running calls and tasks end, `onRevoked` flushes, and only then is the shard released. A loss interrupts any
 * of these steps and skips the flush, because the shard may have another owner already.
 */

import { inspect } from "node:util";
import { Call } from "./call.js";
import type { Clock } from "./clock.js";
import { describe, Fenced, isLoss, LeaseOver, type Lost, type Outcome } from "./errors.js";
import type { HeartbeatWait, HeldShard, OpenCall, StallWait, Watcher } from "./interface.js";
import { type Scope, unscoped } from "./scope.js";
import type { Callbacks, Logger } from "./service.js";
import { Deferred, sharedController, within } from "./waiting.js";
import type { WireInteger } from "./wire.js";

/** The least time that `onLost` gets before the shard is released, even when the grace is used up. */
const LOST_NOTICE_MS = 100;
/**
 * If the handler has no `onRevoked`, running requests are aborted this long before the grace ends. That leaves time to
 * release the shard, so the hand-over still counts as orderly.
 */
const RELEASE_MARGIN_MS = 100;

/** What an assignment needs of the table that lists it. */
export interface Table<S, L> {
  readonly handler: Callbacks<S, L>;
  /** A service without a handler has nothing to flush. */
  readonly hasHandler: boolean;
  readonly logger: Logger;
  readonly clock: Clock;
  readonly stall: StallWait;
  readonly heartbeat: HeartbeatWait;
  readonly validUntil: number;
  readonly graceMs: number;
  readonly unclaimed: Set<number>;
  unflushed: number;
  newLease(assignment: Assignment<S, L>): L;
  changed(shard: number): void;
  release(shard: number): void;
}

/** Counts running calls or tasks. Only one caller at a time may wait in `idle`. */
class Running {
  count = 0;
  #idle: Deferred | undefined;

  end(): void {
    this.count--;
    if (this.count === 0) this.#idle?.resolve();
  }

  async idle(): Promise<void> {
    while (this.count > 0) {
      this.#idle = new Deferred();
      await this.#idle.promise;
    }
  }
}

/**
 * What is remembered of a shard's latest assignment, also after its end.
 *
 * A shard is never loaded twice under one epoch. A write of the first assignment may still be in the network, and
 * storage could not tell it from a write of the second.
 */
export interface Past {
  /** The highest epoch that must not be loaded. */
  floor: bigint;
  /** Whether the assignment ended without an orderly hand-over. */
  lost: boolean;
  /** Set if the service could not load the shard, or gave it back. */
  refusal?: { epoch: bigint; why: string };
}

export class Assignment<S, L> implements HeldShard {
  readonly shard: number;
  readonly epoch: bigint;
  /**
   * The epoch as the holder sent it. Later answers are compared with this, which is faster than converting their epochs
   * to `bigint`.
   */
  readonly offered: WireInteger;
  /** The handle that the service gets. */
  readonly lease: L;
  readonly past: Past;
  readonly #ending = sharedController();
  readonly #over = sharedController();
  readonly #stopTasks = sharedController();
  readonly ending: AbortSignal = this.#ending.signal;
  readonly over: AbortSignal = this.#over.signal;
  readonly stopTasks: AbortSignal = this.#stopTasks.signal;
  /** Fulfilled when the shard may be released. */
  readonly finished = new Deferred();
  /** Set from the end of the load until the shard is released. */
  loaded: { state: S } | undefined;
  admits = false;
  /**
   * The sum of the calls and costs of this assignment, which each claim (the executor's regular report to its holder)
   * includes.
   */
  cost = 0;
  /** When the hand-over must have ended. It is infinite until the shard is revoked. */
  deadline = Number.POSITIVE_INFINITY;
  readonly #table: Table<S, L>;
  readonly #watchers = new Set<Watcher>();
  readonly #calls = new Running();
  readonly #tasks = new Running();
  readonly #serving: Promise<void>;
  #timers: NodeJS.Timeout[] = [];
  /** The deadline for which the timers are set. */
  #timedDeadline = Number.POSITIVE_INFINITY;
  /** What `#serve` is waiting for. The log names it if a hand-over ends without its flush. */
  #stage: "new" | "onAssigned" | "a call" | "a task" | "onRevoked" = "new";

  constructor(table: Table<S, L>, shard: number, offered: WireInteger, prepared: { state: S } | undefined) {
    this.shard = shard;
    this.epoch = BigInt(offered);
    this.offered = offered;
    this.#table = table;
    this.past = { floor: this.epoch, lost: false };
    this.lease = table.newLease(this);

    // Start in a microtask, so that the service's code runs only after the holder's whole answer has been applied.
    this.#serving = Promise.resolve().then(() => this.#serve(prepared));
  }

  check(): boolean {
    if (this.over.aborted) return false;

    const now = this.#table.clock();
    // If both the grace and the lease are over, the one that ended first is the cause.
    if (now >= this.deadline && this.deadline <= this.#table.validUntil) this.end("GRACE_OVER");
    else if (now >= this.#table.validUntil) this.end("LEASE_ENDED");
    return !this.over.aborted;
  }

  get awaitsCalls(): boolean {
    return this.#isRevoked && this.#stage === "a call" && this.#calls.count > 0;
  }

  /**
   * Whether the assignment can go on after a stall. It cannot if a hand-over or a spawned task is running, because
   * neither can be paused until the holder answers.
   */
  get mayResume(): boolean {
    return !this.over.aborted && !this.#isRevoked && this.#tasks.count === 0;
  }

  /**
   * Admits no more calls. `beginHandOver` must follow. A second call can shorten the deadline, but never extends it.
   */
  revoke(deadline: number): void {
    if (!this.check() || deadline >= this.deadline) return;
    this.deadline = deadline;
    this.admits = false;
    if (!this.loaded) this.end("MOVED_WHILE_LOADING");
  }

  /**
   * Tells the work on a revoked shard to end, and sets the timers that enforce it. Returns `false` if the lease is
   * over, or if this was done already for the present deadline.
   */
  beginHandOver(): boolean {
    if (this.deadline >= this.#timedDeadline || !this.check()) return false;
    this.#timedDeadline = this.deadline;

    const leftMs = Math.max(0, this.deadline - this.#table.clock());
    this.#timers.forEach(clearTimeout);
    this.#timers = [
      setTimeout(() => this.#abortTasks(), Math.max(0, leftMs - this.#table.graceMs / 2)),
      setTimeout(() => this.end("GRACE_OVER"), leftMs),
    ];

    for (const watcher of this.#watchers) this.#tellHandOver(watcher);
    this.#ending.abort();
    return true;
  }

  beginCall(): void {
    this.#calls.count++;
  }

  endCall(): void {
    this.#calls.end();
  }

  enter(scope: Scope | undefined): OpenCall {
    return new Call(this, undefined, this.lease, scope);
  }

  addCost(cost: number): void {
    this.cost += cost;
    this.#table.unclaimed.add(this.shard);
  }

  watch(watcher: Watcher): void {
    if (!this.check()) {
      watcher.onLeaseOver();
      return;
    }
    this.#watchers.add(watcher);
    if (this.ending.aborted) this.#tellHandOver(watcher);
  }

  unwatch(watcher: Watcher): void {
    this.#watchers.delete(watcher);
  }

  toString(): string {
    return `shard ${this.shard} at epoch ${this.epoch}`;
  }

  #tellHandOver(watcher: Watcher): void {
    const { graceMs, handler, clock } = this.#table;
    // Requests must end before the deadline, to leave time for the flush and the release.
    const reservedMs = handler.onRevoked ? graceMs / 4 : Math.min(graceMs / 4, RELEASE_MARGIN_MS);
    watcher.onHandOver(Math.max(0, this.deadline - reservedMs - clock()));
  }

  get #isRevoked(): boolean {
    return this.deadline < Number.POSITIVE_INFINITY;
  }

  /** Asks for an orderly hand-over. The next claim reports the shard as refused, with `why`. */
  giveBack(why: string): void {
    if (!this.check() || this.#isRevoked) return;
    this.past.refusal = { epoch: this.epoch, why };
    this.revoke(this.#table.clock() + this.#table.graceMs);
    unscoped(() => this.beginHandOver());
    this.#table.changed(this.shard);
  }

  /**
   * Ends the lease because storage has recorded another owner. From now on, the shard is loaded only under an epoch
   * above the recorded one.
   */
  fence(error: Fenced, why: Outcome = "FENCED"): void {
    if (error.recorded > this.past.floor) this.past.floor = error.recorded;
    if (this.over.aborted) return;
    this.past.refusal = undefined;
    this.past.lost = true;
    this.end(why, error);
  }

  /** Ends the lease. If it has ended already, the earlier cause is kept. */
  end(why: Outcome, cause?: unknown): void {
    if (this.over.aborted) return;

    const reason = new LeaseOver(why, cause);
    if (isLoss(why) && this.loaded && this.#isRevoked && this.#table.hasHandler) {
      this.#table.unflushed++;
      const detail = `${reason.message}; it was waiting for ${this.#stage}`;
      this.#log("error", `a hand-over ended without its flush, and buffered writes may be lost: ${detail}`);
    }

    this.admits = false;
    this.past.lost ||= isLoss(why);
    this.#timers.forEach(clearTimeout);

    unscoped(() => {
      this.#over.abort(reason);
      for (const watcher of this.#watchers) watcher.onLeaseOver();
      for (const controller of [this.#ending, this.#stopTasks]) controller.abort(reason);
      this.#table.changed(this.shard);
      void this.#finish(why);
    });
  }

  spawn(task: (signal: AbortSignal) => unknown): void {
    if (!this.check()) return;
    if (this.#stage === "onRevoked" || this.stopTasks.aborted) {
      this.#log("warn", "a task was spawned too late in the hand-over, and does not run");
      return;
    }

    this.#tasks.count++;
    Promise.resolve()
      .then(() => this.check() && task(this.stopTasks))
      .catch((error) => this.#taskFailed(error))
      .finally(() => this.#tasks.end());
  }

  #taskFailed(error: unknown): void {
    if (this.#isInterruption(error)) return;
    this.#log("error", `a task failed: ${inspect(error)}`);
    if (error instanceof Fenced) this.fence(error);
    else this.giveBack(describe(`a task failed: ${describe(error)}`));
  }

  #abortTasks(): void {
    if (this.#tasks.count > 0) this.#log("warn", "a task outlasted half the grace; let it stop at lease.ending");
    this.#stopTasks.abort();
  }

  /** Whether the service's code only stopped because one of this lease's signals told it to. */
  #isInterruption(error: unknown): boolean {
    if (!this.ending.aborted) return false;
    return error instanceof LeaseOver || (error instanceof Error && error.name === "AbortError");
  }

  /**
   * Loads the shard, serves it until `ending`, waits for its calls and tasks, and flushes it.
   *
   * It returns only when all calls, tasks and callbacks have ended. It does not wait for `onLost`.
   */
  async #serve(prepared: { state: S } | undefined): Promise<void> {
    while (this.#table.heartbeat.mustWait()) await this.#table.heartbeat.answered;
    if (!this.check()) return;

    const loaded = await this.#load(prepared);
    while (this.#table.stall.mustWait()) await this.#table.stall.decided;

    if (loaded && this.check()) {
      this.loaded = loaded;
      this.admits = true;
      this.#stage = "a call";
      this.#table.changed(this.shard);
      await new Promise((resolve) => this.ending.addEventListener("abort", resolve));
      await this.#calls.idle();
      this.#stage = "a task";
    }

    // Check the count again after the `await`, because another task may have been spawned meanwhile.
    do await this.#tasks.idle();
    while (this.#tasks.count > 0);

    if (loaded && this.check()) await this.#flush(loaded.state);
  }

  /** Runs `onPromoted` or `onAssigned`. If that throws, it refuses the shard and returns nothing. */
  async #load(prepared: { state: S } | undefined): Promise<{ state: S } | undefined> {
    const { handler } = this.#table;
    this.#stage = "onAssigned";
    try {
      if (prepared && handler.onPromoted) return { state: await handler.onPromoted(this.lease, prepared.state) };
      return { state: await handler.onAssigned(this.lease) };
    } catch (error) {
      if (!this.#isInterruption(error)) this.#log("warn", `it could not be loaded: ${describe(error)}`);

      const valid = this.check();
      if (error instanceof Fenced) {
        this.fence(error, "REFUSED");
      } else if (valid) {
        this.past.refusal = { epoch: this.epoch, why: describe(error) };
        this.end("REFUSED", error);
      }
      return undefined;
    }
  }

  async #flush(state: S): Promise<void> {
    this.#stage = "onRevoked";
    try {
      await this.#table.handler.onRevoked?.(this.lease, state);
      // If the lease ended during the flush, `check` records a loss, and the hand-over does not count as orderly.
      if (this.check()) this.end("HANDED_OVER");
    } catch (error) {
      if (this.check() || !this.#isInterruption(error)) this.#log("error", `onRevoked failed: ${inspect(error)}`);
      if (error instanceof Fenced) this.fence(error);
      else this.end("CALLBACK_FAILED", error);
    }
  }

  /**
   * Releases the shard once the service's code is done with it, or the grace has passed. The next owner waits for that.
   *
   * A loss is announced at once, without waiting for running calls.
   */
  async #finish(why: Outcome): Promise<void> {
    const leftMs = Math.min(this.deadline - this.#table.clock(), this.#table.graceMs);
    const notice = isLoss(why) && this.#stage !== "new" ? this.#announceLoss(why) : undefined;
    const done = await within(Math.max(leftMs, LOST_NOTICE_MS), Promise.all([this.#serving, notice]));
    if (!done) this.#log("warn", "a call, task or callback outlasted the grace; the shard is released anyway");

    this.loaded = undefined;
    this.#table.release(this.shard);
    this.finished.resolve();
  }

  async #announceLoss(why: Lost): Promise<void> {
    try {
      // Let the synchronous code that ended the lease finish before the service's callback runs.
      await Promise.resolve();
      await this.#table.handler.onLost(this.lease, why);
    } catch (error) {
      this.#log("error", `onLost failed: ${inspect(error)}`);
    }
  }

  #log(level: "warn" | "error", message: string): void {
    this.#table.logger[level](`leasehold: ${this}: ${message}`);
  }
}
