/**
 * Reserves parts of quotas, the limits that the manager defines for the whole cluster.
 *
 * The holder grants each reservation. A reservation is either slots or an amount. Slots limit concurrency, and are lost
 * with the lease. An amount is taken from a rate or a budget.
 *
 * Each claim, the executor's regular report to its holder, lists the open reservations. The holder ends any reservation
 * that is missing from that list, and counts it as spent.
 */

import { setTimeout as sleep } from "node:timers/promises";
import { checkCount, QuotaError } from "./errors.js";
import { ASK_WITHIN_MS, notReady, type Requests } from "./requests.js";
import { currentStopwatch } from "./scope.js";
import type { Awaitable } from "./service.js";
import type { Stopwatch } from "./stopwatch.js";
import { unlessAborted } from "./waiting.js";

const MAX_OPEN = 65_536;
const NO_LEASE = "this process holds no live lease";
/** After a refusal with one of these codes, a task asks again every `RETRY_MS`. */
const TRANSIENT = ["SHARDING_NOT_READY", "OVERLOADED"];
const RETRY_MS = 250;

/** The options of {@link Quotas.reserve}. */
export interface ReserveOptions {
  /** How long to wait in line. Default: as the quota says. */
  timeoutMs?: number;
  /** Gives up waiting. */
  signal?: AbortSignal;
}

/** The limits that all executors of the cluster share. */
export interface Quotas {
  /**
   * Reserves a part of the quota `name`. It needs the executor's lease, but no shard.
   *
   * In a task, it also retries while the cluster is unavailable, but fails at once if a budget is used up. The wait
   * does not count towards the task's timeout, unless the task holds another reservation.
   * @param amount The most units or slots that the work can use. Default: 1.
   * @throws QuotaError
   */
  reserve(name: string, amount?: number, options?: ReserveOptions): Promise<Reservation>;
}

/**
 * A granted part of a quota. End it with `used`, `cancel`, `release` or `using`. Only the first of these has an effect.
 */
export interface Reservation extends Disposable {
  /** Aborts when the slots may belong to another executor. Its reason is a `QuotaError`. */
  readonly lost: AbortSignal;
  /** Runs `work` with `lost`, and throws as soon as that aborts. */
  guard<T>(work: (signal: AbortSignal) => Awaitable<T>): Promise<T>;
  /** Spends `amount` and returns the rest. */
  used(amount: number): void;
  /** Returns everything. */
  cancel(): void;
  /** Ends the reservation. Slots become free again. An amount of a rate or a capacity counts as fully spent. */
  release(): void;
}

interface OpenReservation {
  readonly lost: AbortController;
  kind: "waiting" | "slots" | "amount";
  /** The stopwatch of the task that holds the reservation, if a task does. */
  stopwatch?: Stopwatch;
}

interface Wanted extends ReserveOptions {
  readonly name: string;
  readonly amount: number;
}

/** @internal */
export class Reservations implements Quotas {
  readonly #requests: Requests;
  readonly #isValid: () => boolean;
  readonly #open = new Map<number, OpenReservation>();

  constructor(requests: Requests, isValid: () => boolean) {
    this.#requests = requests;
    this.#isValid = isValid;
  }

  async reserve(name: string, amount = 1, { timeoutMs, signal }: ReserveOptions = {}): Promise<Reservation> {
    if (typeof name !== "string" || name.length > 1024) throw new TypeError("name: expected the name of a quota");
    checkCount("amount", amount);
    if (timeoutMs !== undefined) checkCount("timeoutMs", timeoutMs);

    const wanted = { name, amount, timeoutMs, signal };
    const stopwatch = currentStopwatch();
    if (!stopwatch) return this.#ask(wanted);

    // A task that holds a reservation waits with its timeout running. Otherwise two tasks that each hold what the other
    // wants would wait for ever.
    if (stopwatch.reservations > 0) return this.#reserveInTask(wanted, stopwatch);

    stopwatch.quotaWaits++;
    return stopwatch.pausedFor(this.#reserveInTask(wanted, stopwatch)).finally(() => stopwatch.quotaWaits--);
  }

  /** Asks again through an outage, until the caller's own timeout or the end of the task's attempt. */
  async #reserveInTask(wanted: Wanted, stopwatch: Stopwatch): Promise<Reservation> {
    const deadline = performance.now() + (wanted.timeoutMs ?? Number.POSITIVE_INFINITY);
    const leftMs = (): number => Math.max(0, Math.ceil(deadline - performance.now()));
    for (;;) {
      try {
        return await this.#ask({ ...wanted, timeoutMs: wanted.timeoutMs && leftMs() }, stopwatch);
      } catch (error) {
        const isTransient = error instanceof QuotaError && TRANSIENT.includes(error.code);
        if (!isTransient || leftMs() === 0 || wanted.signal?.aborted) throw error;
        await stopwatch.pausedFor(sleep(Math.min(RETRY_MS, leftMs())));
        if (stopwatch.isOver) throw error;
      }
    }
  }

  async #ask({ name, amount, timeoutMs, signal }: Wanted, stopwatch?: Stopwatch): Promise<Reservation> {
    const signals = [signal, stopwatch?.attempt?.signal].filter((it): it is AbortSignal => Boolean(it));
    for (const it of signals) it.throwIfAborted();
    if (this.#open.size >= MAX_OPEN) throw new QuotaError("OVERLOADED", `${MAX_OPEN} reservations are open`, 200);
    if (!this.#isValid()) throw new QuotaError("SHARDING_NOT_READY", NO_LEASE, 50);

    const id = this.#requests.send({
      type: "reserve",
      quota: name,
      amount,
      wait_ms: timeoutMs,
      task: stopwatch && true,
    });
    if (id === undefined) throw new QuotaError("SHARDING_NOT_READY", "the holder cannot be reached", 50);

    const open: OpenReservation = { lost: new AbortController(), kind: "waiting" };
    this.#open.set(id, open);
    try {
      const pending = this.#requests.response(id, timeoutMs === undefined ? undefined : timeoutMs + ASK_WITHIN_MS);
      const response = await signals.reduce((wait, it) => unlessAborted(it, wait), pending);
      if (response.type === "error") throw new QuotaError(response.code, response.message, response.retry_after_ms);
      if (open.lost.signal.aborted || !this.#isValid()) throw new QuotaError("SHARDING_NOT_READY", NO_LEASE, 50);
      open.kind = response.type === "reserved" && response.slots ? "slots" : "amount";
      open.stopwatch = stopwatch;
      if (stopwatch) stopwatch.reservations++;
      return this.#reservation(id, open);
    } catch (error) {
      // The holder may have granted the reservation, or may yet do so. Return it unused.
      this.#stopWaiting(id);
      this.#settle(id, 0);
      throw error;
    }
  }

  /** The ids of the reservations that are held or waited for. */
  open(): number[] {
    return [...this.#open.keys()];
  }

  lose(ids: readonly number[]): void {
    for (const id of ids) {
      this.#stopWaiting(id);
      const open = this.#open.get(id);
      if (open?.stopwatch) open.stopwatch.hasLostSlots = true;
      open?.lost.abort(new QuotaError("QUOTA_LOST", "the reservation was lost with the lease"));
    }
  }

  /** Loses the slots and the waiting requests. A granted amount of a rate or a budget outlives the lease. */
  loseSlots(): void {
    this.lose(this.open().filter((id) => this.#open.get(id)?.kind !== "amount"));
  }

  loseAll(): void {
    this.lose(this.open());
    this.#open.clear();
  }

  /** Fails the request for this reservation, if it is still waiting for the holder. */
  #stopWaiting(id: number): void {
    this.#requests.receive({ ...notReady(NO_LEASE), to: id });
  }

  /** Ends a reservation. If the holder cannot be told now, the next claim omits it, which counts it as spent. */
  #settle(id: number, used?: number): void {
    const stopwatch = this.#open.get(id)?.stopwatch;
    if (stopwatch) stopwatch.reservations--;
    if (this.#open.delete(id)) this.#requests.send({ type: "settle", reservation: id, used });
  }

  #reservation(id: number, open: OpenReservation): Reservation {
    const lost = (): AbortSignal => {
      if (open.kind === "slots" && !this.#isValid()) this.lose([id]);
      return open.lost.signal;
    };
    const release = (): void => this.#settle(id);
    return {
      get lost() {
        return lost();
      },
      guard: async (work) => {
        lost().throwIfAborted();
        const result = await unlessAborted(open.lost.signal, work(open.lost.signal));
        lost().throwIfAborted();
        return result;
      },
      used: (amount) => {
        checkCount("amount", amount);
        this.#settle(id, amount);
      },
      cancel: () => this.#settle(id, 0),
      release,
      [Symbol.dispose]: release,
    };
  }
}
