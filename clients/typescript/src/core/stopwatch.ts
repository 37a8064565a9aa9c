/**
 * Measures the time that a task uses itself. Only that time counts towards its timeout.
 *
 * A stopwatch runs while its work computes, or waits for something other than Leasehold, such as its own I/O. It stands
 * still while the work waits for Leasehold, and while other work keeps it from running. A method that a task has called
 * has a stopwatch too.
 */

/** What a stopwatch knows of the attempt that it measures. */
export interface TimedAttempt {
  readonly number: number;
  /** Aborts when the attempt must stop. */
  readonly signal: AbortSignal;
}

export class Stopwatch {
  /** The attempt that is measured. It is `undefined` on the stopwatch of a method. */
  readonly attempt: TimedAttempt | undefined;
  isOver = false;
  hasLostSlots = false;
  /** How many reservations the work holds. */
  reservations = 0;
  /** For how many reservations the work is waiting with the stopwatch paused. */
  quotaWaits = 0;
  readonly #lag: (time: number) => number;
  #unreportedMs = 0;
  #countedAt = performance.now();
  #countedLag: number;
  #pauses = 0;
  #isComputing = false;

  /** `lag(time)` gives the total milliseconds by which the event loop has been late until `time`. */
  constructor(lag: (time: number) => number, attempt?: TimedAttempt) {
    this.attempt = attempt;
    this.#lag = lag;
    this.#countedLag = lag(this.#countedAt);
  }

  /** Returns the whole milliseconds that were counted since the last call. */
  takeMs(): number {
    this.#count();
    const ms = Math.floor(this.#unreportedMs);
    this.#unreportedMs -= ms;
    return ms;
  }

  /** Awaits `wait`, and does not count that time. */
  async pausedFor<T>(wait: Promise<T>): Promise<T> {
    this.#count();
    this.#pauses++;
    try {
      return await wait;
    } finally {
      this.#count();
      this.#pauses--;
    }
  }

  /** Notes that the measured work begins, or stops, to run on the event loop. */
  setComputing(isComputing: boolean): void {
    this.#count();
    this.#isComputing = isComputing;
  }

  /**
   * Counts the time since the last count. While the work waits for something other than Leasehold, the event loop's lag
   * is left out.
   */
  #count(): void {
    const time = performance.now();
    const passed = time - this.#countedAt;
    const lag = this.#lag(time);
    if (this.#isComputing) this.#unreportedMs += passed;
    else if (this.#pauses === 0) this.#unreportedMs += Math.max(0, passed - (lag - this.#countedLag));
    this.#countedAt = time;
    this.#countedLag = lag;
  }
}
