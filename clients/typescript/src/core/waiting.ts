/** Small tools for promises, signals and work that waits. */

import { setMaxListeners } from "node:events";
// A test may fake the globals, and the testkit's waits must still end.
import { clearTimeout, setTimeout } from "node:timers";

/** The longest delay that `setTimeout` takes. */
export const MAX_DELAY_MS = 2 ** 31 - 1;

/** A promise that is fulfilled from outside. The first value counts. */
export class Deferred<T = void> {
  resolve!: (value: T) => void;
  readonly promise = new Promise<T>((resolve) => {
    this.resolve = resolve;
  });
}

export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return typeof (value as PromiseLike<unknown> | undefined)?.then === "function";
}

/** Makes a controller whose signal takes any number of listeners without a warning, such as one for each connection. */
export function sharedController(): AbortController {
  const controller = new AbortController();
  setMaxListeners(0, controller.signal);
  return controller;
}

/** Settles as `work` does, or rejects with the signal's reason as soon as it aborts. */
export function unlessAborted<T>(signal: AbortSignal, work: T | PromiseLike<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(signal.reason);
    if (signal.aborted) abort();
    signal.addEventListener("abort", abort);
    Promise.resolve(work)
      .then(resolve, reject)
      .finally(() => signal.removeEventListener("abort", abort));
  });
}

/** Settles as `work` does, or gives `undefined` after `ms`. */
export function within<T>(ms: number, work: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(resolve, Math.min(ms, MAX_DELAY_MS), undefined);
    work.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

/** Lets callers wait for the next change, with a timeout. A waiter that has timed out leaves nothing in memory. */
export class Changes {
  readonly #waiters = new Set<() => void>();

  next(ms: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve();
      };
      const timer = setTimeout(wake, ms);
      this.#waiters.add(wake);
    });
  }

  notify(): void {
    for (const wake of this.#waiters) wake();
  }
}

/**
 * A map for short-lived values. When V8 rehashes a long-lived `Map` or `Set`, the old table keeps its values alive
 * until the next full garbage collection. So each value is stored in a slot, which is emptied when the value is
 * removed.
 */
export class InFlight<T extends object> {
  readonly #slots = new Map<number, { value: T | undefined }>();

  get size(): number {
    return this.#slots.size;
  }

  get(id: number): T | undefined {
    return this.#slots.get(id)?.value;
  }

  set(id: number, value: T): void {
    this.#slots.set(id, { value });
  }

  /** Removes a value, and returns it. */
  take(id: number): T | undefined {
    const slot = this.#slots.get(id);
    if (!slot) return undefined;
    const { value } = slot;
    slot.value = undefined;
    this.#slots.delete(id);
    return value;
  }

  takeAll(): T[] {
    const values = [...this.values()];
    this.#slots.clear();
    return values;
  }

  *entries(): Generator<[number, T]> {
    for (const [id, { value }] of this.#slots) if (value) yield [id, value];
  }

  *values(): Generator<T> {
    for (const [, value] of this.entries()) yield value;
  }
}
