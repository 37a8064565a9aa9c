/** Measures how long async work blocks the event loop after its first `await`. */

import v8 from "node:v8";

const METER = Symbol("leasehold.meter");
type Tagged = Promise<unknown> & { [METER]?: Meter };

/** Its hooks slow every promise of the process down, so they are installed only while a meter is open. */
export class Meter {
  static #open = 0;
  static #removeHooks: (() => void) | undefined;
  /** The meter whose work is running, and since when. */
  static #current: Meter | undefined;
  static #since = 0;
  /** The meter that is within `follow`. */
  static #following: Meter | undefined;
  #report: ((ms: number) => void) | undefined;
  readonly #onStep: (() => void) | undefined;
  /** The meter whose work has made this one, and which gets its steps too. */
  readonly #outer = Meter.#following;

  /** `report` gets the length of each step between two awaits, and `onStep` comes before it. One `close` must follow. */
  constructor(report: (ms: number) => void, onStep?: () => void) {
    this.#onStep = onStep;
    this.#report = report;
    // Bun has no such hooks.
    if (Meter.#open++ === 0 && !process.versions.bun) Meter.#installHooks();
  }

  /** Runs `work`, and follows the promises that it makes. */
  follow<T>(work: () => T): T {
    const outer = Meter.#current;
    Meter.#current = Meter.#following = this;
    try {
      return work();
    } finally {
      Meter.#current = outer;
      Meter.#following = this.#outer;
    }
  }

  close(): void {
    this.#report = undefined;
    if (--Meter.#open > 0) return;
    Meter.#removeHooks?.();
    Meter.#current = undefined;
  }

  static #installHooks(): void {
    Meter.#removeHooks = v8.promiseHooks.createHook({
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
