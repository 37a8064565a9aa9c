/** Hooks into the objects of `node:http`, beneath whatever framework uses them. */

import type { EventEmitter } from "node:events";

export type Method = (...args: unknown[]) => unknown;

/** Replaces a method of one object. Returns the original, bound to that object. */
export function intercept<T>(target: T, name: keyof T, replacement: Method): Method {
  const original = (target[name] as Method).bind(target);
  target[name] = replacement as T[keyof T];
  return original;
}

/** Calls the callback among the arguments of a `write` or `end` whose output is dropped or delayed. */
export function callBack(args: unknown[], error?: Error): void {
  const callback = args.at(-1);
  if (typeof callback === "function") process.nextTick(callback, error);
}

const observed = new WeakSet<object>();

/**
 * Wraps the present listeners of `event`, so that `observe` gets their return values. `emit` itself discards those.
 * Calling the listeners directly instead would bypass tracing libraries, which replace `emit`.
 */
export function observeListeners(emitter: EventEmitter, event: string, observe: Method): void {
  const listeners = emitter.rawListeners(event) as Method[];
  if (listeners.every((listener) => observed.has(listener))) return;

  const wrap = (inner: Method & { listener?: Method }): Method => {
    const wrapper: Method = (...args) => {
      // A listener from `once` tries to remove itself, but cannot find itself behind this wrapper. So remove it here.
      if (inner.listener) emitter.off(event, wrapper);
      observe(inner.apply(emitter, args), ...args);
    };
    observed.add(wrapper);
    // By this property `off` and `listeners` find the application's function.
    return Object.assign(wrapper, { listener: inner.listener ?? inner });
  };

  emitter.removeAllListeners(event);
  for (const listener of listeners) emitter.on(event, observed.has(listener) ? listener : wrap(listener));
}
