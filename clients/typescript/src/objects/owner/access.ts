/**
 * One use of an object: a turn, a read, an alarm or an operator's change.
 *
 * An access keeps its object in memory, and makes a hand-over wait. It also has a place in the object's queue while it
 * needs the turn. When the shard leaves, the access is cancelled at the point that `until` names. A cancelled access
 * never commits.
 */

import { currentScope, unscoped } from "../../core/scope.js";
import { ObjectError, TableUnavailable } from "../errors.js";
import type { Change } from "../wire.js";
import type { MethodRun } from "./method-run.js";
import type { CachedObject, Row } from "./object.js";
import type { Job } from "./scheduler.js";

/** If a turn has run this long when another joins the queue behind it, a warning is logged. */
export const LONG_TURN_MS = 10_000;
/**
 * When a load or commit fails because the database or a table is unavailable, the object's queued turns that have
 * waited for this fraction of the store's timeout fail too. It is below 1, to include the turns that arrived just after
 * that request was sent.
 */
const WAITED_ENOUGH = 0.9;

export class Access {
  readonly object: CachedObject;
  readonly scope = currentScope();
  /** The run of a method, if this access is for one. */
  readonly run: MethodRun | undefined;
  /**
   * The point at which the access is cancelled if its shard leaves. If its request has already entered the shard,
   * `hand-over` is treated as `half the grace`.
   */
  until: "hand-over" | "half the grace" | "the lease's end" = "hand-over";
  /** When the access got the turn, or infinity while it does not have the turn. */
  began = Infinity;
  /** Whether the access has sent a commit. A hand-over or a loss then does not cancel it. */
  hasSent = false;
  #cancelled: Error | undefined;
  #controller: AbortController | undefined;
  #stopWaiting: ((error: Error) => void) | undefined;
  #onTurn: (() => void) | undefined;
  /** Whether the present turn has been logged as too long. */
  #isLogged = false;
  /** When the access joined the queue. Like the store's timeout, this goes by real time, also in a testkit. */
  #arrived = 0;

  /** `end` must follow. */
  constructor(object: CachedObject, run?: MethodRun) {
    this.object = object;
    this.run = run;
    object.pin();
    object.shard.accesses.add(this);
    object.shard.held.beginCall();
  }

  /** Aborts when the access is cancelled. The signal is made on first use, because making one is slow. */
  get signal(): AbortSignal {
    this.object.shard.held.check();
    this.#controller ??= new AbortController();
    if (this.#cancelled) this.#controller.abort(this.#cancelled);
    return this.#controller.signal;
  }

  cancelIfOver(): void {
    // `#mayGoOn` may end the lease, which calls this method again. So read `#cancelled` only after it.
    if (this.#mayGoOn() || this.#cancelled) return;

    const { held } = this.object.shard;
    const why = held.over.aborted ? held.over.reason.message : "the shard is being handed over";
    this.cancel(new ObjectError("TURN_CANCELLED", `the turn was cancelled in ${held}: ${why}`));
  }

  /** Makes the present wait and every later step throw `error`. A commit that has been sent is still awaited. */
  cancel(error: Error): void {
    if (this.#cancelled) return;
    this.#cancelled = error;
    this.#stopWaiting?.(error);
    unscoped(() => this.#controller?.abort(error));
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
   * Waits until the scheduler lets a message, timer or alarm ask for the turn.
   *
   * A message first waits for the key's earlier messages. It may be run meanwhile as a part of their batch. The row is
   * loaded before the scheduler admits the job, so that an admitted job can begin at once.
   */
  async waitInBackground(job: Job): Promise<void> {
    const { object, run } = this;
    let earlier: Promise<void> | undefined;
    if (run) {
      object.backlog ??= [];
      earlier = this.#join(object.backlog);
    }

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
    if (waiting === undefined) return this.#begin();
    return waiting.then(() => this.rowAfterWaiting());
  }

  /** Waits for the object's turn, and loads nothing. */
  async takeTurnWithoutRow(): Promise<void> {
    await this.#joinQueue();
    this.began = this.object.shard.context.steadyClock();
  }

  /**
   * Returns the row once this access has the turn after a wait, either for other turns or for a refused commit. Throws
   * if the database or a table was unavailable for most of the store's timeout during that wait.
   */
  rowAfterWaiting(): Row | Promise<Row> {
    this.#failIfUnavailable(this.#arrived);
    return this.#begin();
  }

  /** Passes the turn on, or leaves the queue. */
  leaveTurn(): void {
    this.began = Infinity;
    this.#leave(this.object.queue);
  }

  /**
   * Commits `change`, unless the access is cancelled first. Once sent, the commit is awaited even if the shard goes.
   */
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

  /** Joins the queue for the object's turn, and waits for the turn. Returns nothing if the turn is free. */
  #joinQueue(): Promise<void> | undefined {
    const { queue } = this.object;
    const [first] = queue;
    this.#arrived = performance.now();
    if (first) first.#logIfLong();
    const turn = this.#join(queue);
    return turn === undefined ? undefined : this.wait(turn);
  }

  /** Joins `queue`, and waits until this access is its first. Returns nothing if the queue was empty. */
  #join(queue: Access[]): Promise<void> | undefined {
    queue.push(this);
    if (queue.length === 1) return undefined;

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

  #failIfUnavailable(arrived: number): void {
    const { unavailable, shard, address } = this.object;
    if (!unavailable) return;
    const waitedMs = unavailable.at - arrived;
    if (waitedMs < WAITED_ENOUGH * shard.context.store.timeoutMs) return;

    const object = `${address.kind} ${JSON.stringify(address.key)}`;
    const waited = `the turn has waited for ${Math.round(waitedMs)} ms; it has not run, so try again`;
    if (unavailable.error instanceof TableUnavailable) {
      throw new TableUnavailable(`${object}: ${unavailable.error.message}, and ${waited}`);
    }
    throw new ObjectError("STORE_UNAVAILABLE", `${object}: the database is away, and ${waited}`);
  }

  #begin(): Row | Promise<Row> {
    const { row, loading, shard } = this.object;
    this.began = shard.context.steadyClock();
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
