/** A value of ours on an object of Node.js. A `WeakMap` or `defineProperty` would cost more for each request. */
export class Attachment<T> {
  readonly #property = Symbol("leasehold");

  /** Inside a function, the value stays out of logs that print the object. */
  set(owner: object, value: T): void {
    // Do not inline this: V8 allocates a function literal in the old generation if it is assigned to a property.
    const get = (): T => value;
    (owner as Record<symbol, () => T>)[this.#property] = get;
  }

  get(owner: unknown): T | undefined {
    return (owner as Record<symbol, () => T> | undefined)?.[this.#property]?.();
  }
}
