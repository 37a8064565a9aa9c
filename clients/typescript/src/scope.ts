/** What one HTTP request has entered. The middleware opens a scope, and it follows the request's asynchronous work. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { NotMine } from "./not-mine.js";

/** How long the work of a refused request stays out. A timer or a pooled connection may keep its scope for ever. */
const BARRED_MS = 30_000;

const scopes = new AsyncLocalStorage<Scope | undefined>();

export class Scope {
  /** Once it is true, the request cannot be refused. */
  entered = false;
  /** The last `NotMine` that was thrown at the request. */
  refusal: NotMine | undefined;
  /** The shards of the keys that `newKey` made for the request. */
  readonly newKeyShards = new Set<number>();
  /** The number of open entries, by assignment. */
  readonly #entries = new Map<object, number>();
  #barredUntil: number | undefined;

  run<T>(work: () => T): T {
    return scopes.run(this, work);
  }

  holds(assignment: object): boolean {
    return this.#entries.has(assignment);
  }

  add(assignment: object): void {
    this.entered = true;
    this.#entries.set(assignment, (this.#entries.get(assignment) ?? 0) + 1);
  }

  remove(assignment: object): void {
    const count = this.#entries.get(assignment) ?? 0;
    if (count > 1) this.#entries.set(assignment, count - 1);
    else this.#entries.delete(assignment);
  }

  /** The caller is told that nothing ran, so work that is still under way must not enter. */
  bar(): void {
    this.#barredUntil = performance.now() + BARRED_MS;
  }

  get barred(): boolean {
    return this.#barredUntil !== undefined && performance.now() < this.#barredUntil;
  }
}

export function currentScope(): Scope | undefined {
  return scopes.getStore();
}

/** Callbacks and tasks belong to no request, even if one caused them. */
export function unscoped<T>(work: () => T): T {
  return scopes.getStore() ? scopes.run(undefined, work) : work();
}
