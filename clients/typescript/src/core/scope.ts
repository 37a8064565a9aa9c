/**
 * Tracks what each request has done, across its asynchronous work.
 *
 * A refusal (`NotMine`) promises the caller that nothing ran, so that it may repeat the request elsewhere. That is true
 * only if the request has entered no shard. So the code that serves a request opens a `Scope`, and an
 * `AsyncLocalStorage` carries it to every entry and call of that request.
 *
 * The same storage says whether the running code is inside a turn, a task, or work that a hand-over waits for, and
 * which key's code it is.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import type { ErrorWithResponse } from "./errors.js";
import type { Awaitable } from "./service.js";
import type { Stopwatch } from "./stopwatch.js";
import type { BegunCode, Role } from "./watch/code.js";

/**
 * After a request was refused, its leftover work may not enter any shard for this long. The ban must expire, because a
 * timer or a pooled connection may keep that request's scope for ever.
 */
const BARRED_MS = 30_000;

interface Context {
  readonly scope: Scope | undefined;
  /** While the block of a turn runs, the assignment of that turn's shard. */
  blockAssignment?: object;
  /** The stopwatch of the running task, or of a method that a task has called. */
  readonly stopwatch?: Stopwatch;
  /**
   * The context that this one stands for. Work cannot run in a shared context such as `HOLDING` itself, if it has its
   * own stopwatch, actor or code.
   */
  readonly base?: Context;
  /** The run of a live connection's handler that has started the running code. */
  readonly actor?: object;
  /** The method, block, handler, alarm or task that has started the running code. */
  readonly code?: BegunCode;
}

/** Requests and turns share one `AsyncLocalStorage`, because each further one slows every promise down. */
const contexts = new AsyncLocalStorage<Context>();

/** The context of callbacks, tasks and alarms. Until the first request arrives, they may run without any context. */
const BACKGROUND: Context = { scope: undefined };
/** The context of background work that a hand-over waits for. */
const HOLDING: Context = { scope: undefined };
/** The context of work that a hand-over waits for, and whose origin is unknown. It may belong to a request. */
const STRAY_HOLDING: Context = { scope: undefined };

/**
 * When this process last entered a shard, and when it last refused one. `tick` is a counter that orders these events.
 *
 * Work for a request can run outside its scope. For example, the callback of a shared connection runs without a
 * context, or in the context of the request that opened the connection.
 *
 * So an entry is "stray" if it may belong to an unknown request. That is the case if it was made in the scope of a
 * finished request, or without a scope by anything but background work. `strayEntries` has the tick of each shard's
 * last stray entry.
 */
const latest = { tick: 0, entry: 0, refusal: 0, strayEntries: new Map<number, number>() };

let callers = 0;

/** An HTTP request that has an `Idempotency-Key`. */
export interface KeyedRequest {
  readonly key: string;
  /** Its method and its path, as in `POST /carts/ann`. */
  readonly line: string;
  /** If a gateway has sent it before and does not know if it ran: when it arrived again, by `performance.now()`. */
  readonly repeatedAt: number | undefined;
}

export class Scope {
  /** The request's key, for the log. */
  key: string | undefined;
  /** Whether the request has entered a shard or made a call. From then on, no refusal may promise that nothing ran. */
  entered = false;
  /** The last `NotMine` that was thrown at the request. */
  refusal: ErrorWithResponse | undefined;
  /** Whether the request has been answered, or its connection has closed. */
  isOver = false;
  /** Whether a gateway has sent the request without routing it by a key. */
  isUnrouted = false;
  keyed: KeyedRequest | undefined;
  /** Whether a live object has taken the request's socket or stream. That object then closes it in a hand-over. */
  isLive = false;
  /** The last `ObjectError` of each code that was thrown at the request. */
  failures: Map<unknown, ErrorWithResponse> | undefined;
  /** The shards of the keys that `newKey` made for the request. */
  newKeyShards: Set<number> | undefined;
  /** The number of open entries, by assignment. */
  #entries: Map<object, number> | undefined;
  readonly #context: Context = { scope: this };
  #barredUntil: number | undefined;
  /** The tick at which the application got the request. */
  #began = Number.POSITIVE_INFINITY;

  /** Notes that the application gets the request now. */
  begin(): void {
    this.#began = ++latest.tick;
    callers++;
  }

  get hasBegun(): boolean {
    return this.#began !== Number.POSITIVE_INFINITY;
  }

  /**
   * Whether work outside this scope may have entered a shard for this request. If so, a refusal of `shard` cannot
   * promise that nothing ran.
   */
  mayHaveEnteredElsewhere(shard: number): boolean {
    // If the refusal itself was thrown outside this scope, the request has lost its context. Any entry since it began
    // may then have been its own.
    const isRefusedElsewhere = !this.refusal && latest.refusal > this.#began;
    if (isRefusedElsewhere) return latest.entry > this.#began;

    const lastStrayEntry = latest.strayEntries.get(shard) ?? 0;
    return lastStrayEntry > this.#began;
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

  /** Keeps the request's remaining work from entering shards, because its caller is being told that nothing ran. */
  bar(): void {
    this.#barredUntil = performance.now() + BARRED_MS;
  }

  /** Whether a gateway has repeated the request. The mark outlasts a short request, to cover its leftover work. */
  get isRepeat(): boolean {
    const since = this.keyed?.repeatedAt;
    return since !== undefined && (!this.isOver || performance.now() < since + BARRED_MS);
  }

  get barred(): boolean {
    return this.#barredUntil !== undefined && performance.now() < this.#barredUntil;
  }
}

export function currentScope(): Scope | undefined {
  return contexts.getStore()?.scope;
}

/**
 * Notes that a caller is waiting for this process. Code in a turn, an entry or an alarm does not count as a caller,
 * unless it belongs to a request.
 */
export function noteCaller(): void {
  if (currentScope() || !(holdsShard() || blockAssignment())) callers++;
}

/** A count that rises while callers are active. The scheduler watches it, to let callers go before background work. */
export function callerCount(): number {
  return callers;
}

/** Notes that `shard` has admitted a call of `scope`. */
export function noteEntry(shard: number, scope: Scope | undefined): void {
  noteCaller();
  // Until the first request, nothing reads `latest`.
  if (latest.tick === 0) return;

  latest.entry = ++latest.tick;
  const isStray = scope ? scope.isOver : !isBackground(contexts.getStore());
  if (isStray) latest.strayEntries.set(shard, latest.entry);
}

/** Notes that the request of `scope` has called a method, perhaps in another process. It then counts as entered. */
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

/** Runs a turn's block. Work that the block starts counts as inside the turn, but only until the block ends. */
export function inBlock<T>(assignment: object, block: () => Awaitable<T>): T | Promise<T> {
  const context: Context = {
    scope: currentScope(),
    blockAssignment: assignment,
    stopwatch: currentStopwatch(),
    code: currentCode(),
  };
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

/**
 * Runs `work`, and marks it as work that a hand-over waits for. A request or a turn needs no mark, because its own
 * context shows what it holds.
 */
export function holding<T>(work: () => T): T {
  const context = contexts.getStore();
  if (context?.scope || context?.blockAssignment || context?.actor) return work();
  if (context?.stopwatch) return contexts.run({ ...context, base: HOLDING }, work);
  const base = isBackground(context) ? HOLDING : STRAY_HOLDING;
  return contexts.run(context?.code ? { ...context, base } : base, work);
}

/** Like `holding`, for work that belongs to no request or turn, even if one caused it. */
export function inHeldShard<T>(work: () => T): T {
  return contexts.run(HOLDING, work);
}

/** Like `inHeldShard`. For `work`, and for what it starts, `actor` and `code` are the current ones. */
export function inHeldShardAs<T>(actor: object, code: BegunCode, work: () => T): T {
  return contexts.run({ scope: undefined, base: HOLDING, actor, code }, work);
}

export function currentActor(): object | undefined {
  return contexts.getStore()?.actor;
}

/** Runs `work` in the present context, which must be no block's. For it, and for what it starts, `code` is current. */
export function asCode<T>(code: BegunCode, work: () => T): T {
  const context = contexts.getStore();
  const base = context?.base ?? context;
  return contexts.run(
    { scope: context?.scope, stopwatch: context?.stopwatch, base, actor: context?.actor, code },
    work,
  );
}

export function currentCode(): BegunCode | undefined {
  return contexts.getStore()?.code;
}

/** The role of the running code. A timer or a socket that has outlived its code has none. */
export function currentRole(): Role | undefined {
  const begun = currentCode();
  return begun?.lifetime.isOver ? undefined : begun?.code.role;
}

/** Whether the running code belongs to an alarm, a task or a message, for which no hold counts (C10). */
export function hasOwnRules(): boolean {
  const role = currentRole();
  return role === "alarm" || role === "background";
}

/** Whether a hand-over may be waiting for the caller. */
export function holdsShard(): boolean {
  const context = contexts.getStore();
  const base = context?.base ?? context;
  return base === HOLDING || base === STRAY_HOLDING || Boolean(context?.scope?.holdsAny);
}

/** Runs `work` as background work, which belongs to no request or turn, even if one caused it. */
export function unscoped<T>(work: () => T): T {
  // Using the `AsyncLocalStorage` slows promises down, so skip it while the process has had no request.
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

/** Awaits something for which Leasehold is responsible. The running task's timeout pauses meanwhile. */
export function heldBack<T>(wait: Promise<T>): Promise<T> {
  return currentStopwatch()?.pausedFor(wait) ?? wait;
}
