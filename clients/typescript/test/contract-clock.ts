/** The simulated clock of tests/contract/README.md. It replaces the timers and `performance.now` during one test. */

import assert from "node:assert/strict";
import { AsyncResource } from "node:async_hooks";
import { syncBuiltinESMExports } from "node:module";
import type { TestContext } from "node:test";
import timers from "node:timers";
import timerPromises, { setImmediate as nextIteration } from "node:timers/promises";

const STEP_MS = 3000;
const MAX_BUSY_ITERATIONS = 100_000;

/** Work has not ended in its time. */
export class Hangs extends Error {}

interface Timer {
  dueAt: number;
  readonly everyMs: number | undefined;
  readonly action: () => void;
  unref(): Timer;
}

export class SimulatedClock {
  #now = Math.ceil(performance.now());
  readonly #timers = new Set<Timer>();

  constructor(t: TestContext) {
    const once = (action: (value: unknown) => void, ms = 0, value?: unknown) => this.#add(() => action(value), ms);
    const clear = (real: typeof clearTimeout) => (timer: never) => this.#timers.delete(timer) || real(timer);

    replace(t, performance, "now", () => this.#now);
    replace(t, globalThis, "setTimeout", once);
    replace(t, globalThis, "setInterval", (action: () => void, ms: number) => this.#add(action, ms, ms));
    replace(t, globalThis, "clearTimeout", clear(clearTimeout));
    replace(t, globalThis, "clearInterval", clear(clearInterval));
    replace(t, timers, "setTimeout", once);
    replace(t, timers, "clearTimeout", clear(timers.clearTimeout));
    replace(t, timerPromises, "setTimeout", (ms: number) => new Promise((resolve) => once(resolve, ms)));
    syncBuiltinESMExports();

    t.after(syncBuiltinESMExports);
  }

  /** Moves the clock, and runs what is due on the way. */
  async pass(ms: number): Promise<void> {
    const end = this.#now + ms;
    do await settled();
    while (this.#runNext(end));
    this.#now = end;
  }

  /** Moves the clock only as far as `work` needs. */
  async wait<T>(work: Promise<T>, limitMs = STEP_MS): Promise<T> {
    const end = this.#now + limitMs;
    let isDone = false;
    void Promise.allSettled([work]).then(() => {
      isDone = true;
    });

    for (await settled(); !isDone; await settled()) {
      if (!this.#runNext(end)) throw new Hangs(`it has waited for ${limitMs} ms`);
    }
    return work;
  }

  #add(action: () => void, ms: number, everyMs?: number): Timer {
    const dueAt = this.#now + Math.max(Math.ceil(ms), 1);
    const timer: Timer = { dueAt, everyMs, action: AsyncResource.bind(action), unref: () => timer };
    this.#timers.add(timer);
    return timer;
  }

  /** Runs the earliest timer. Returns `false` if none is due by `end`. */
  #runNext(end: number): boolean {
    const [timer] = [...this.#timers].sort((a, b) => a.dueAt - b.dueAt);
    if (!timer || timer.dueAt > end) return false;

    this.#now = timer.dueAt;
    if (timer.everyMs === undefined) this.#timers.delete(timer);
    else timer.dueAt += timer.everyMs;
    timer.action();
    return true;
  }
}

/** Replaces a function until the test ends. A mock would record each call with its stack, which is slow. */
function replace(t: TestContext, owner: object, name: string, simulated: unknown): void {
  const real = Reflect.get(owner, name);
  Reflect.set(owner, name, simulated);
  t.after(() => Reflect.set(owner, name, real));
}

/** Waits until only timers can cause further work. */
async function settled(): Promise<void> {
  for (let count = 0; count < MAX_BUSY_ITERATIONS; count++) {
    await nextIteration();
    if (!process.getActiveResourcesInfo().includes("Immediate")) return;
  }
  assert.fail("the event loop never rests");
}
