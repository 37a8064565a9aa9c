/**
 * Measures the time that a task uses itself, which is what its timeout limits (J12).
 *
 * A stopwatch runs while its work computes, or waits for something of its own. It stands still while the work waits for
 * Leasehold, and while other work keeps it from running. A method that a task has called has one too.
 */

/** What a stopwatch knows of the attempt that it measures. */
export interface TimedAttempt {
  readonly number: number;
  /** Aborts when the attempt must stop. */
  readonly signal: AbortSignal;
}

export class Stopwatch {
  /** A method has none. */
  readonly attempt: TimedAttempt | undefined;
  isOver = false;
  hasLostSlots = false;
  /** How many reservations the work holds, and for how many it waits with the stopwatch paused. */
  reservations = 0;
  quotaWaits = 0;
  readonly #lag: (time: number) => number;
  #unreportedMs = 0;
  #countedAt = performance.now();
  #countedLag: number;
  #pauses = 0;
  #isComputing = false;

  /** `lag` gives the milliseconds for which the event loop has been late up to a time. */
  constructor(lag: (time: number) => number, attempt?: TimedAttempt) {
    this.attempt = attempt;
    this.#lag = lag;
    this.#countedLag = lag(this.#countedAt);
  }

  /** The time that it has counted since the last call. */
  takeMs(): number {
    this.#count();
    const ms = Math.floor(this.#unreportedMs);
    this.#unreportedMs -= ms;
    return ms;
  }

  /** Waits for Leasehold. */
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

  /** The work itself blocks the event loop from now on, or has stopped doing so. */
  setComputing(isComputing: boolean): void {
    this.#count();
    this.#isComputing = isComputing;
  }

  #count(): void {
    const time = performance.now();
    const [passed, lag] = [time - this.#countedAt, this.#lag(time)];
    if (this.#isComputing) this.#unreportedMs += passed;
    else if (this.#pauses === 0) this.#unreportedMs += Math.max(0, passed - (lag - this.#countedLag));
    this.#countedAt = time;
    this.#countedLag = lag;
  }
}
