/**
 * Reports to the holder how much time each attempt has used, and each method that an attempt has called.
 *
 * The holder enforces the timeouts of tasks with these reports. A timer measures the event loop's lag, which the
 * stopwatches leave out. It runs only while a stopwatch does.
 */

import { unscoped, withStopwatch } from "../../core/scope.js";
import { Stopwatch, type TimedAttempt } from "../../core/stopwatch.js";
import type { Store } from "../store.js";
import type { TimeUsed } from "../wire.js";
import { Meter } from "./meter.js";

/** How often the event loop's lag is measured. */
const TICK_MS = 20;
/** How late a timer may be even on an idle event loop. That much does not count as lag. */
const TOLERANCE_MS = 3;
/** The time between reports. It grows with the number of stopwatches, so reports are rarer while thousands run. */
const REPORT_MS = 100;
const REPORT_PER_STOPWATCH_MS = 0.5;

export class Stopwatches {
  readonly #store: Store;
  /** The running stopwatches, each with the number of its attempt or run. */
  readonly #open = new Map<Stopwatch, number>();
  #lagMs = 0;
  #tickDue = 0;
  #reportDue = 0;
  #isTicking = false;

  constructor(store: Store) {
    this.#store = store;
  }

  /**
   * Measures `work`. `of` is its attempt, or the number of its run. The last report of its time is sent before its
   * result.
   * @param mayAwait Whether it can return a promise.
   */
  time<T>(of: TimedAttempt | number, mayAwait: boolean, work: (stopwatch: Stopwatch) => T): T {
    if (!this.#isTicking) this.#tickLater();
    const stopwatch = new Stopwatch(this.#lag, typeof of === "number" ? undefined : of);
    this.#open.set(stopwatch, typeof of === "number" ? of : of.number);

    const begin = (): void => stopwatch.setComputing(true);
    const end = (): void => stopwatch.setComputing(false);
    const meter = mayAwait ? new Meter(end, begin) : undefined;
    const finish = (): void => {
      meter?.close();
      this.#report([stopwatch]);
      this.#open.delete(stopwatch);
      stopwatch.isOver = true;
    };

    let result: T | undefined;
    begin();
    try {
      result = meter ? meter.follow(() => withStopwatch(stopwatch, () => work(stopwatch))) : work(stopwatch);
      return result;
    } finally {
      end();
      if (result instanceof Promise) result.then(finish, finish);
      else finish();
    }
  }

  /** The numbers of the attempts that wait for a quota with their stopwatches paused. */
  waitingForQuotas(): number[] {
    return [...this.#open.keys()].filter((it) => it.quotaWaits > 0).flatMap((it) => it.attempt?.number ?? []);
  }

  /** Ends all stopwatches without a report, because their numbers mean nothing on the next connection. */
  forgetAll(): void {
    for (const stopwatch of this.#open.keys()) stopwatch.isOver = true;
    this.#open.clear();
  }

  /** The total time for which the event loop has been late, up to `time`. */
  readonly #lag = (time: number): number => this.#lagMs + Math.max(0, time - this.#tickDue - TOLERANCE_MS);

  #tickLater(): void {
    this.#isTicking = true;
    this.#tickDue = performance.now() + TICK_MS;
    unscoped(() => setTimeout(() => this.#tick(), TICK_MS).unref());
  }

  #tick(): void {
    const now = performance.now();
    this.#lagMs = this.#lag(now);
    this.#isTicking = false;
    if (this.#open.size === 0) return;
    this.#tickLater();

    if (now < this.#reportDue) return;
    this.#reportDue = now + REPORT_MS + REPORT_PER_STOPWATCH_MS * this.#open.size;
    this.#report(this.#open.keys());
  }

  #report(stopwatches: Iterable<Stopwatch>): void {
    const line: TimeUsed = { type: "time_used", attempt_ms: [], run_ms: [] };
    for (const stopwatch of stopwatches) {
      const number = this.#open.get(stopwatch);
      const ms = stopwatch.takeMs();
      if (number === undefined || ms <= 0) continue;
      const list = stopwatch.attempt ? line.attempt_ms : line.run_ms;
      list.push([number, ms]);
    }
    if (line.attempt_ms.length + line.run_ms.length > 0) this.#store.tell(line);
  }
}
