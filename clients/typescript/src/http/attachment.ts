/**
 * Attaches a value to an object of Node.js, such as a request, under a private symbol. A `WeakMap` or `defineProperty`
 * would cost more for each request.
 */
export class Attachment<T> {
  readonly #property = Symbol("leasehold");

  /** Stores the value inside a closure, so that it stays out of logs that print `owner`. */
  set(owner: object, value: T): void {
    // Do not inline this variable. V8 allocates a function literal in its old heap generation if the literal is
    // assigned directly to a property. Garbage there is expensive to collect.
    const get = (): T => value;
    (owner as Record<symbol, () => T>)[this.#property] = get;
  }

  get(owner: unknown): T | undefined {
    return (owner as Record<symbol, () => T> | undefined)?.[this.#property]?.();
  }
}
