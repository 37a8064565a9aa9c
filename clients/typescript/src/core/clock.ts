/**
 * A monotonic clock that keeps running while the machine sleeps.
 *
 * Leases run out during sleep too, but `performance.now()` stands still then, and would show an ended lease as valid.
 */

import { uptime } from "node:os";

/** Milliseconds since some moment. It never goes back. */
export type Clock = () => number;

/** How far the wall clock may move against the steady one before the uptime is read. */
const TOLERANCE_MS = 5;

/**
 * `steady` stands still in sleep, and `sinceBoot` is slow to read. Sleep also moves `wall`, so `sinceBoot` is read only
 * when `wall` and `steady` disagree. Setting the wall clock costs one such reading and adds no time.
 */
export function sleepAwareClock(steady: Clock, wall: Clock, sinceBoot: Clock): Clock {
  // Both differences are read in the order in which a pause between the readings overstates the sleep.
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
