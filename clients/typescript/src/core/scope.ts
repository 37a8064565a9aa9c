/** What one caller's request has entered. Whoever serves it opens a scope, which follows its asynchronous work. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { ErrorWithResponse } from "./errors.js";
import type { Awaitable } from "./service.js";
import type { Stopwatch } from "./stopwatch.js";

/** How long the work of a refused request stays out. A timer or a pooled connection may keep its scope for ever. */
const BARRED_MS = 30_000;

interface Context {
  readonly scope: Scope | undefined;
  /** Set while the block of a turn runs. */
  blockAssignment?: object;
  /** Set in a task, and in a method that a task has called. */
  readonly stopwatch?: Stopwatch;
  /** Set in a task: the shared context that it would have without its stopwatch. */
  readonly base?: Context;
}

/** Requests and turns share one storage, because each further one slows every promise down. */
const contexts = new AsyncLocalStorage<Context>();

/** The context of callbacks, tasks and alarms, once a request has been served. */
const BACKGROUND: Context = { scope: undefined };
/** The same, for work that a hand-over waits for. */
const HOLDING: Context = { scope: undefined };
/** Such work without a context. It may belong to a request that has lost its own. */
const STRAY_HOLDING: Context = { scope: undefined };

/**
 * When this process last did each thing, in steps of `tick`. The callback of a shared connection runs without a context,
 * or in that of the request that opened it, so a request's own scope may have missed what was done for it.
 */
const latest = { tick: 0, entry: 0, refusal: 0, strayEntries: new Map<number, number>() };

let callers = 0;

export class Scope {
  /** Once it is true, the request cannot be refused. */
  entered = false;
  /** The last `NotMine` that was thrown at the request. */
  refusal: ErrorWithResponse | undefined;
  /** Whether the request has been answered, or its connection has closed. */
  isOver = false;
  /** The last `ObjectError` of each code that was thrown at the request. */
  failures: Map<unknown, ErrorWithResponse> | undefined;
  /** The shards of the keys that `newKey` made for the request. */
  newKeyShards: Set<number> | undefined;
  /** The number of open entries, by assignment. */
  #entries: Map<object, number> | undefined;
  readonly #context: Context = { scope: this };
  #barredUntil: number | undefined;
  #began = Number.POSITIVE_INFINITY;

  /** The application gets the request now. */
  begin(): void {
    this.#began = ++latest.tick;
    callers++;
  }

  get hasBegun(): boolean {
    return this.#began !== Number.POSITIVE_INFINITY;
  }

  /** F1: whether work outside this scope may have entered a shard for the request, which is now refused `shard`. */
  mayHaveEnteredElsewhere(shard: number): boolean {
    const isRefusedElsewhere = !this.refusal && latest.refusal > this.#began;
    return (isRefusedElsewhere ? latest.entry : (latest.strayEntries.get(shard) ?? 0)) > this.#began;
  }

  run<T>(work: () => T): T {
    return contexts.run(this.#context, work);
  }

  /** Like `run`, but work that is in this scope already keeps its context. */
  resume<T>(work: () => T): T {
    return currentScope() === this ? work() : this.run(work);
  }

  noteNewKey(shard: number): void {
    this.newKeyShards ??= new Set();
    this.newKeyShards.add(shard);
  }

  holds(assignment: object): boolean {
    return this.#entries?.has(assignment) ?? false;
  }

  get holdsAny(): boolean {
    return Boolean(this.#entries?.size);
  }

  add(assignment: object): void {
    this.entered = true;
    this.#entries ??= new Map();
    this.#entries.set(assignment, (this.#entries.get(assignment) ?? 0) + 1);
  }

  remove(assignment: object): void {
    if (!this.#entries) return;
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
  return contexts.getStore()?.scope;
}

/** Notes that somebody waits for this process, unless the running code is itself part of a turn, an entry or an alarm. */
export function noteCaller(): void {
  if (currentScope() || !(holdsShard() || blockAssignment())) callers++;
}

/** It rises while callers are active. */
export function callerCount(): number {
  return callers;
}

/** Notes that `shard` has admitted a call of `scope`. */
export function noteEntry(shard: number, scope: Scope | undefined): void {
  noteCaller();
  if (latest.tick === 0) return;
  latest.entry = ++latest.tick;
  if (scope ? scope.isOver : !isBackground(contexts.getStore())) latest.strayEntries.set(shard, latest.entry);
}

/** Notes that `scope` has begun work in some other process, so that it cannot be refused either. */
export function noteCall(scope: Scope | undefined): void {
  noteCaller();
  if (scope) scope.entered = true;
  if (latest.tick > 0) latest.entry = ++latest.tick;
}

function isBackground(context: Context | undefined): boolean {
  const base = context?.base ?? context;
  return base === BACKGROUND || base === HOLDING;
}

/** Notes that `refusal` is about to be thrown. */
export function noteRefusal(refusal: ErrorWithResponse): void {
  const scope = currentScope();
  if (scope) scope.refusal = refusal;
  if (latest.tick > 0) latest.refusal = ++latest.tick;
}

/** Runs a turn's block. The work that it starts counts as inside the turn until the block ends (K9). */
export function inBlock<T>(assignment: object, block: () => Awaitable<T>): T | Promise<T> {
  const context: Context = { scope: currentScope(), blockAssignment: assignment, stopwatch: currentStopwatch() };
  const end = (): void => {
    context.blockAssignment = undefined;
  };
  let running: Promise<T> | undefined;
  try {
    const value = contexts.run(context, block);
    if (typeof (value as PromiseLike<T> | undefined)?.then === "function") running = Promise.resolve(value);
    return running ?? (value as T);
  } finally {
    if (running === undefined) end();
    else running.then(end, end);
  }
}

/** The assignment of the turn inside whose block the caller runs. */
export function blockAssignment(): object | undefined {
  return contexts.getStore()?.blockAssignment;
}

/** Runs work that a hand-over waits for. A request's scope counts its entries itself. */
export function holding<T>(work: () => T): T {
  const context = contexts.getStore();
  if (context?.scope || context?.blockAssignment) return work();
  if (context?.stopwatch) return contexts.run({ ...context, base: HOLDING }, work);
  return contexts.run(isBackground(context) ? HOLDING : STRAY_HOLDING, work);
}

/** Whether a hand-over may be waiting for the caller. */
export function holdsShard(): boolean {
  const context = contexts.getStore();
  return (context?.base ?? context) === HOLDING || context === STRAY_HOLDING || Boolean(context?.scope?.holdsAny);
}

/** Callbacks and tasks belong to no request or turn, even if one caused them. */
export function unscoped<T>(work: () => T): T {
  // A process without requests does not pay for the storage.
  return latest.tick > 0 || contexts.getStore() ? contexts.run(BACKGROUND, work) : work();
}

/** Runs background work. For it, and for what it starts, `stopwatch` is the current one. */
export function withStopwatch<T>(stopwatch: Stopwatch, work: () => T): T {
  return contexts.run({ scope: undefined, stopwatch, base: BACKGROUND }, work);
}

export function currentStopwatch(): Stopwatch | undefined {
  const stopwatch = contexts.getStore()?.stopwatch;
  return stopwatch?.isOver ? undefined : stopwatch;
}

/** Waits for Leasehold. */
export function heldBack<T>(wait: Promise<T>): Promise<T> {
  return currentStopwatch()?.pausedFor(wait) ?? wait;
}
