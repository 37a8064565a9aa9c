/** One turn, read, alarm or operation at work on an object. A hand-over waits for it, and cancels it when its time is over (K3). */

import { currentScope, unscoped } from "../../core/scope.js";
import { ObjectError } from "../errors.js";
import type { Change } from "../wire.js";
import type { MethodRun } from "./method-run.js";
import type { CachedObject, Row } from "./object.js";
import type { Job } from "./scheduler.js";

/** A turn that has run this long is logged when another has to wait for it. */
const LONG_TURN_MS = 10_000;
/** A turn that has waited for this part of the store's timeout fails with a request. Those who came just after it do too. */
const WAITED_ENOUGH = 0.9;

export class Access {
  readonly object: CachedObject;
  readonly scope = currentScope();
  /** Set if it is the turn of a method. */
  readonly run: MethodRun | undefined;
  /** When it is cancelled. If its request holds the shard, `hand-over` means `half the grace`. */
  until: "hand-over" | "half the grace" | "the lease's end" = "hand-over";
  /** When it got the turn. Infinite while it does not have it. */
  began = Infinity;
  /** Whether it has sent a write. A hand-over or a loss then does not cancel it. */
  hasSent = false;
  #cancelled: ObjectError | undefined;
  #controller: AbortController | undefined;
  #stopWaiting: ((error: ObjectError) => void) | undefined;
  #onTurn: (() => void) | undefined;
  #isLogged = false;
  /** When it joined the queue. */
  #arrived = 0;

  /** `end` must follow. */
  constructor(object: CachedObject, run?: MethodRun) {
    this.object = object;
    this.run = run;
    object.pin();
    object.shard.accesses.add(this);
    object.shard.held.beginCall();
  }

  /** It is made on first use, because that is slow. */
  get signal(): AbortSignal {
    this.object.shard.held.check();
    this.#controller ??= new AbortController();
    if (this.#cancelled) this.#controller.abort(this.#cancelled);
    return this.#controller.signal;
  }

  cancelIfOver(): void {
    // Checking the lease may end it, which calls this again.
    if (this.#mayGoOn() || this.#cancelled) return;
    const { held } = this.object.shard;
    const why = held.over.aborted ? held.over.reason.message : "the shard is being handed over";
    this.#cancelled = new ObjectError("TURN_CANCELLED", `the turn was cancelled in ${held}: ${why}`);
    this.#stopWaiting?.(this.#cancelled);
    unscoped(() => this.#controller?.abort(this.#cancelled));
  }

  /** Reads the clock, and throws `TURN_CANCELLED` if the time is over. */
  check(): void {
    this.cancelIfOver();
    if (this.#cancelled) throw this.#cancelled;
  }

  /** Settles as `work` does, or throws as soon as this is cancelled. After a stall it waits for the holder's answer. */
  wait<T>(work: PromiseLike<T>): Promise<T> {
    const { stall } = this.object.shard.context;
    return new Promise((resolve, reject) => {
      this.#stopWaiting = reject;
      work.then(
        (value) => stall.whenDecided(() => resolve(value)),
        (error) => stall.whenDecided(() => reject(error)),
      );
      if (this.#cancelled || !stall.mustWait()) this.check();
    });
  }

  /**
   * Waits until background work may ask for the turn. A message also waits for the key's earlier ones, whose batch may
   * run it meanwhile. The row is loaded first, so that the work can begin when it is admitted.
   */
  async waitInBackground(job: Job): Promise<void> {
    const { object, run } = this;
    if (run) object.backlog ??= [];
    const earlier = run && object.backlog && this.#join(object.backlog);
    if (!object.row) {
      run?.trace?.step("load");
      await this.wait(object.load());
      if (run?.stage === "waiting" && object.shard.context.scheduler.hasWaitingJobs) run.trace?.step("wait");
    }
    if (earlier !== undefined) await this.wait(earlier);
    if (run?.stage !== "answered") await this.wait(job.admission());
  }

  /** Waits for the object's turn, and for its row. */
  takeTurn(): Row | Promise<Row> {
    const waiting = this.#joinQueue();
    return waiting?.then(() => this.rowAfterWaiting()) ?? this.#begin(this.#arrived);
  }

  /** Waits for the object's turn, and loads nothing. */
  async takeTurnWithoutRow(): Promise<void> {
    await this.#joinQueue();
    this.began = this.object.shard.context.steadyClock();
  }

  /** The row for the holder of the turn, once it has waited for other turns or for a commit that was refused. */
  rowAfterWaiting(): Row | Promise<Row> {
    this.#failIfDatabaseIsAway(this.#arrived);
    return this.#begin(this.object.shard.context.steadyClock());
  }

  /** Passes the turn on, or leaves the queue. */
  leaveTurn(): void {
    this.began = Infinity;
    this.#leave(this.object.queue);
  }

  /** Once it is sent, a commit is awaited whatever becomes of the shard. */
  commit(change: Change, next: Row): Promise<void> {
    const { store, stall } = this.object.shard.context;
    const send = (): Promise<void> => {
      if (stall.mustWait()) return stall.decided.then(() => this.commit(change, next));
      this.check();
      this.hasSent = true;
      return this.object.commit(change, next);
    };
    return store.connected ? send() : this.wait(store.reconnection()).then(send);
  }

  end(): void {
    const { object } = this;
    this.leaveTurn();
    if (object.backlog) this.#leave(object.backlog);
    object.shard.accesses.delete(this);
    object.unpin();
    object.shard.held.endCall();
  }

  /** Returns nothing if the turn is free. */
  #joinQueue(): Promise<void> | undefined {
    const { queue, shard } = this.object;
    const [first] = queue;
    this.#arrived = shard.context.steadyClock();
    if (first) first.#logIfLong();
    const turn = this.#join(queue);
    return turn === undefined ? undefined : this.wait(turn);
  }

  /** Waits until it is the first of `queue`. Returns nothing if it is. */
  #join(queue: Access[]): Promise<void> | undefined {
    if (queue.push(this) === 1) return undefined;
    this.object.shard.context.metrics.waitingTurns++;
    return new Promise((resolve) => {
      this.#onTurn = resolve;
    });
  }

  #leave(queue: Access[]): void {
    const place = queue.indexOf(this);
    if (place < 0) return;
    queue.splice(place, 1);
    const [first] = queue;
    if (!first) return;
    this.object.shard.context.metrics.waitingTurns--;
    if (place === 0) first.#onTurn?.();
  }

  #logIfLong(): void {
    const { address, shard } = this.object;
    const ms = shard.context.steadyClock() - this.began;
    if (ms < LONG_TURN_MS || this.#isLogged) return;
    this.#isLogged = true;
    const what = `a turn holds up others, and has run for ${Math.floor(ms / 1000)} s; give its waits a timeout`;
    shard.context.logger.warn(`leasehold: ${address.kind} ${JSON.stringify(address.key)}: ${what}`);
  }

  #failIfDatabaseIsAway(arrived: number): void {
    const { failedAt = arrived, shard } = this.object;
    const waitedMs = failedAt - arrived;
    if (waitedMs < WAITED_ENOUGH * shard.context.store.timeoutMs) return;
    const why = `the database is away, and the turn has waited for ${Math.round(waitedMs)} ms; it has not run, so try again`;
    const { kind, key } = this.object.address;
    throw new ObjectError("STORE_UNAVAILABLE", `${kind} ${JSON.stringify(key)}: ${why}`);
  }

  #begin(now: number): Row | Promise<Row> {
    const { row, loading } = this.object;
    this.began = now;
    this.#isLogged = false;
    if (row && !loading) return row;
    this.run?.trace?.step("load");
    return this.wait(this.object.load());
  }

  #mayGoOn(): boolean {
    const { held } = this.object.shard;
    if (!held.check() || (this.until === "hand-over" && this.scope?.barred)) return false;
    if (held.admits || this.until === "the lease's end") return true;
    if (held.stopTasks.aborted) return false;
    return this.until === "half the grace" || Boolean(this.scope?.holds(held));
  }
}
