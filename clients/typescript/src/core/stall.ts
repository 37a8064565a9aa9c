/**
 * Keeps a stall, a time in which the event loop was blocked, from costing the executor its shards.
 *
 * The holder may have kept the shards while this process could not renew its lease. So an executor that wakes past its
 * deadline asks the holder which shards it still has, and work waits for the answer. Without an answer within a second,
 * all shards are lost.
 */

import type { Clock } from "./clock.js";
import type { StallWait } from "./interface.js";
import { unscoped } from "./scope.js";
import { Deferred } from "./waiting.js";

/** A timer that runs this late shows a stall. */
export const LATE_MS = 50;
/**
 * The holder has a second for its answer. The second is counted in timer runs, so a further stall does not use it up.
 */
const WAIT_TICKS = 10;
const TICK_MS = 100;

/** Calls `giveUp` once the holder's time for an answer is over. The caller must clear the returned interval. */
export function limitWait(giveUp: () => void): NodeJS.Timeout {
  let ticks = 0;
  const tick = (): void => {
    ticks++;
    if (ticks >= WAIT_TICKS) giveUp();
  };
  return unscoped(() => setInterval(tick, TICK_MS));
}

export class Stall implements StallWait {
  /** Whether the holder can be asked which shards this process may keep. The testkit's cannot. */
  holderAnswers = true;
  /** Whether the holder's answer is awaited. Meanwhile the lease counts as not valid. */
  asking = false;
  /** When the timer that watches the deadline is due. */
  watchDue = Number.POSITIVE_INFINITY;
  readonly #clock: Clock;
  readonly #checkDeadline: () => void;
  /** When the last stall was noticed. */
  #wokeAt = Number.NEGATIVE_INFINITY;
  #decided = new Deferred();
  #timer: NodeJS.Timeout | undefined;

  constructor(clock: Clock, checkDeadline: () => void) {
    this.#clock = clock;
    this.#checkDeadline = checkDeadline;
  }

  get decided(): Promise<void> {
    return this.#decided.promise;
  }

  mustWait(): boolean {
    if (this.holderAnswers) this.#checkDeadline();
    return this.asking;
  }

  whenDecided(action: () => void): void {
    if (this.mustWait()) void this.decided.then(() => this.whenDecided(action));
    else action();
  }

  /** Notes a stall if the watching timer is late. */
  notice(): void {
    const now = this.#clock();
    if (now > this.watchDue + LATE_MS) this.#wokeAt = now;
  }

  /**
   * Whether the holder may be asked to keep the shards. That is allowed only if there was a stall since the lease was
   * last renewed.
   *
   * If the deadline passed while this process was running, the holder has failed or lost its own lease. The shards may
   * then have another owner, so their work must stop at once.
   */
  mayAsk(renewedAt: number): boolean {
    this.notice();
    return this.holderAnswers && this.#wokeAt > renewedAt;
  }

  /** Begins to wait for the holder's answer, and calls `giveUp` if none comes in time. */
  begin(giveUp: () => void): void {
    this.asking = true;
    this.#decided = new Deferred();
    this.#timer = limitWait(giveUp);
  }

  end(): void {
    clearInterval(this.#timer);
    this.asking = false;
    this.#decided.resolve();
  }
}
