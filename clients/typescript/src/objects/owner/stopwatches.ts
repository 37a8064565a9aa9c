/** Tells the holder the time that attempts have used, and the methods that they have called. It keeps their timeouts. */

import { unscoped, withStopwatch } from "../../core/scope.js";
import { Stopwatch, type TimedAttempt } from "../../core/stopwatch.js";
import type { Store } from "../store.js";
import type { TimeUsed } from "../wire.js";
import { Meter } from "./meter.js";

/** How often the event loop's lag is measured, and how late a timer may be on an idle one. */
const TICK_MS = 20;
const TOLERANCE_MS = 3;
/** Reports are rarer while thousands run. */
const REPORT_MS = 100;
const REPORT_PER_STOPWATCH_MS = 0.5;

/** Its timer runs only while a stopwatch does. */
export class Stopwatches {
  readonly #store: Store;
  /** Each with the number of its attempt or run. */
  readonly #open = new Map<Stopwatch, number>();
  #lagMs = 0;
  #tickDue = 0;
  #reportDue = 0;
  #isTicking = false;

  constructor(store: Store) {
    this.#store = store;
  }

  /**
   * Measures `work`, for an attempt or for the run with this number. The last report leaves before the result does.
   * @param mayAwait Whether it can return a promise.
   */
  time<T>(of: TimedAttempt | number, mayAwait: boolean, work: (stopwatch: Stopwatch) => T): T {
    if (!this.#isTicking) this.#tickLater();
    const stopwatch = new Stopwatch(this.#lag, typeof of === "number" ? undefined : of);
    this.#open.set(stopwatch, typeof of === "number" ? of : of.number);
    const [begin, end] = [(): void => stopwatch.setComputing(true), (): void => stopwatch.setComputing(false)];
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
  waitingForQuotas(): Set<number | undefined> {
    return new Set([...this.#open.keys()].filter((it) => it.quotaWaits > 0).map((it) => it.attempt?.number));
  }

  /** Their numbers are void on the next connection. */
  forgetAll(): void {
    for (const stopwatch of this.#open.keys()) stopwatch.isOver = true;
    this.#open.clear();
  }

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
      const [number, ms] = [this.#open.get(stopwatch), stopwatch.takeMs()];
      if (number !== undefined && ms > 0) (stopwatch.attempt ? line.attempt_ms : line.run_ms).push([number, ms]);
    }
    if (line.attempt_ms.length + line.run_ms.length > 0 && this.#store.has("stopwatches")) this.#store.tell(line);
  }
}
