/**
 * Spreads the work of many watchers and attempts over iterations of the event loop.
 *
 * One commit or one reconnection can wake thousands of them at once, and together they would block the event loop.
 */

import { setImmediate as nextIteration } from "node:timers/promises";
import { unscoped } from "../core/scope.js";

/** How long watchers may run in one iteration of the event loop. */
const SLICE_MS = 5;

export class Pacer {
  #waiting: (() => void)[] = [];
  #running = false;

  /**
   * Lets waiters go on in their order of arrival. The time that a woken waiter uses before it next waits for I/O counts
   * towards `SLICE_MS`.
   */
  wait(): Promise<void> {
    return new Promise((resolve) => {
      this.#waiting.push(resolve);
      if (!this.#running) void unscoped(() => this.#run());
    });
  }

  async #run(): Promise<void> {
    this.#running = true;
    let sliceEnd = performance.now() + SLICE_MS;
    while (this.#waiting.length > 0) {
      for (const wake of this.#waiting.splice(0)) {
        if (performance.now() >= sliceEnd) {
          await nextIteration();
          sliceEnd = performance.now() + SLICE_MS;
        }
        wake();
        // Let the woken waiter run before the clock is read again.
        await Promise.resolve();
      }
    }
    this.#running = false;
  }
}
