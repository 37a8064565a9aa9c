/**
 * Measures how long async work blocks the event loop after its first `await`.
 *
 * V8's promise hooks tag each promise that the work makes, and time each "step": the code between two awaits. In a
 * runtime without these hooks, such as Deno or Bun, the work runs all the same, and a meter reports no steps.
 */

import v8 from "node:v8";

const METER = Symbol("leasehold.meter");
type Tagged = Promise<unknown> & { [METER]?: Meter };

/** The hooks slow every promise of the process down, so they are installed only while a meter is open. */
export class Meter {
  static #open = 0;
  static #removeHooks: (() => void) | undefined;
  /** The meter whose work is running, and since when. */
  static #current: Meter | undefined;
  static #since = 0;
  /** The meter whose `follow` is on the call stack. */
  static #following: Meter | undefined;
  #report: ((ms: number) => void) | undefined;
  readonly #onStep: (() => void) | undefined;
  /** The meter in whose `follow` this one was made. It gets this meter's steps too. */
  readonly #outer = Meter.#following;

  /** `onStep` is called before each step, and `report` after it with its length. Call `close` once when done. */
  constructor(report: (ms: number) => void, onStep?: () => void) {
    this.#onStep = onStep;
    this.#report = report;
    Meter.#open++;
    if (Meter.#open === 1) Meter.#removeHooks = Meter.#tryToInstallHooks();
  }

  /** Runs `work`, and follows the promises that it makes. */
  follow<T>(work: () => T): T {
    const outer = Meter.#current;
    Meter.#following = this;
    Meter.#current = this;
    try {
      return work();
    } finally {
      Meter.#current = outer;
      Meter.#following = this.#outer;
    }
  }

  close(): void {
    this.#report = undefined;
    Meter.#open--;
    if (Meter.#open > 0) return;
    Meter.#removeHooks?.();
    Meter.#current = undefined;
  }

  /** Returns the function that removes the hooks, or `undefined` if the runtime lacks them. */
  static #tryToInstallHooks(): (() => void) | undefined {
    try {
      return Meter.#installHooks();
    } catch {
      // Some runtimes lack `promiseHooks`, and others have a stub that throws.
      return undefined;
    }
  }

  static #installHooks(): () => void {
    return v8.promiseHooks.createHook({
      init(promise: Tagged) {
        if (Meter.#current) promise[METER] = Meter.#current;
      },
      before(promise: Tagged) {
        Meter.#current = promise[METER];
        if (!Meter.#current) return;
        Meter.#since = performance.now();
        if (Meter.#current.#report) Meter.#current.#onStep?.();
      },
      after() {
        let meter = Meter.#current;
        Meter.#current = undefined;
        for (; meter; meter = meter.#outer) meter.#report?.(performance.now() - Meter.#since);
      },
    }) as () => void;
  }
}
