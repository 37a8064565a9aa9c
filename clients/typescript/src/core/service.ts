/** What the core needs of the service: its callbacks and a logger. The public `Handler` type fits `Callbacks`. */

import type { Lost } from "./errors.js";

/** A value or a promise of it, so that a callback may be plain or `async`. */
export type Awaitable<T> = T | PromiseLike<T>;

/** Where the package reports problems. `console` is one. */
export interface Logger {
  /** Reports a problem that may pass, such as a broken connection to the holder. */
  warn(message: string): void;
  /** Reports a failure, such as a callback that threw. */
  error(message: string): void;
}

/** The callbacks that `Handler` describes. `S` is the state of a shard, and `L` the handle for its lease. */
export interface Callbacks<S, L> {
  onAssigned(lease: L): Awaitable<S>;
  onLost(lease: L, why: Lost): unknown;
  onRevoked?(lease: L, state: S): unknown;
  onPrepare?(shard: number, signal: AbortSignal): Awaitable<S>;
  onPromoted?(lease: L, state: S): Awaitable<S>;
  load?(state: S): number;
}
