/**
 * Spreads the work of a crowd over iterations of the event loop.
 *
 * One commit can wake thousands of watchers, and one broadcast thousands of sockets. Together they would block the
 * event loop. So those who wait run only for a short time in each iteration, which is called a "slice".
 *
 * Each waits in a "lane", which any object names. The lanes take turns to go first, so a long one holds up no other.
 */

import { setImmediate as nextIteration } from "node:timers/promises";
import type { HeartbeatWait } from "../core/interface.js";
import { unscoped } from "../core/scope.js";

/** The shortest slice. Node.js accepts one connection in each iteration, so longer ones would keep newcomers out. */
const SLICE_MS = 5;

export class Pacer {
  readonly #longestMs: number;
  readonly #heartbeat: HeartbeatWait | undefined;
  /** The waiting work of each lane that has any. */
  readonly #lanes = new Map<object, (() => void)[]>();
  /** The lane whose waiting work is running. */
  #current: object | undefined;
  #sliceMs = SLICE_MS;
  /** How long work has run since the event loop was last given a turn. */
  #busyMs = 0;
  #isRunning = false;

  /**
   * @param longestMs How long work may run until some has to wait. Up to this, a slice also grows to the time that
   * the rest of the event loop takes.
   * @param heartbeat Give it if the work begins the service's code.
   */
  constructor(longestMs = SLICE_MS, heartbeat?: HeartbeatWait) {
    this.#heartbeat = heartbeat;
    this.#longestMs = longestMs;
  }

  /**
   * Lets waiters go on in their order of arrival. The time that a woken waiter uses before it next waits for I/O counts
   * towards the slice.
   */
  wait(): Promise<void> {
    return new Promise((resolve) => this.enqueue(this, resolve));
  }

  /** Whether work may run now. If so, `charge` it afterwards. Otherwise `enqueue` it. */
  mayRun(lane: object): boolean {
    if (this.#heartbeat?.mustWait()) return false;
    if (lane === this.#current) return this.#busyMs < this.#sliceMs;
    return this.#busyMs < this.#longestMs && !this.#lanes.has(lane);
  }

  charge(tookMs: number): void {
    this.#busyMs += tookMs;
  }

  /** Calls `work` in its turn. It must not throw. */
  enqueue(lane: object, work: () => void, place: "front" | "back" = "back"): void {
    const queue = this.#lanes.get(lane);
    if (!queue) this.#lanes.set(lane, [work]);
    else if (place === "front") queue.unshift(work);
    else queue.push(work);

    if (!this.#isRunning) void unscoped(() => this.#run());
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    // A lane that is set again is visited again, after the others.
    for (const [lane, queue] of this.#lanes) {
      if (this.#busyMs >= this.#sliceMs) await this.#nextSlice();

      while (queue.length > 0 && this.#busyMs < this.#sliceMs) {
        while (this.#heartbeat?.mustWait()) await this.#heartbeat.answered;
        const sliceBegan = performance.now() - this.#busyMs;
        this.#current = lane;
        queue.shift()?.();
        this.#current = undefined;

        // Let a woken waiter run before the clock is read again.
        await Promise.resolve();
        this.#busyMs = performance.now() - sliceBegan;
      }

      this.#lanes.delete(lane);
      if (queue.length > 0) this.#lanes.set(lane, queue);
    }
    this.#isRunning = false;
  }

  async #nextSlice(): Promise<void> {
    const began = performance.now();
    await nextIteration();
    this.#sliceMs = Math.min(Math.max(performance.now() - began, SLICE_MS), this.#longestMs);
    this.#busyMs = 0;
  }
}
