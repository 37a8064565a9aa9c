/**
 * A monotonic clock that keeps running while the machine sleeps.
 *
 * Leases run out during sleep too, but `performance.now()` stands still then, and would show an ended lease as valid.
 */

import { uptime } from "node:os";

/** Milliseconds since some moment. It never goes back. */
export type Clock = () => number;

/**
 * If the wall clock and the steady clock drift apart by more than this, the machine may have slept, and the uptime is
 * read.
 */
const TOLERANCE_MS = 5;

/**
 * Builds a clock that includes sleep. `steady` is cheap to read, but stops during sleep. `sinceBoot` includes sleep,
 * but is slow to read.
 *
 * `wall` also advances during sleep, so `sinceBoot` is read only when `wall` and `steady` drift apart. If someone sets
 * the wall clock, that only causes one extra reading, and does not move the result.
 */
export function sleepAwareClock(steady: Clock, wall: Clock, sinceBoot: Clock): Clock {
  // The order of the readings matters, here and below. If the process is paused between two readings, the sleep is
  // overestimated. That is the safe direction, because the lease then ends early.
  const bootOffset = sinceBoot() - steady();
  let wallOffset = wall() - steady();
  let slept = 0;

  return () => {
    const wallNow = wall();
    const now = steady();
    if (Math.abs(wallNow - now - wallOffset) > TOLERANCE_MS) {
      wallOffset = wallNow - now;
      slept = Math.max(slept, sinceBoot() - now - bootOffset);
    }
    return now + slept;
  };
}

export const bootClock: Clock = sleepAwareClock(
  () => performance.now(),
  Date.now,
  () => uptime() * 1000,
);
