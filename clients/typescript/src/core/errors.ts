/** The errors of this package, except `NotMine` and those of objects. */

import { inspect } from "node:util";

/** An error that says how to answer the caller: a `NotMine` or an `ObjectError`. The core only passes it on. */
export interface ErrorWithResponse extends Error {
  readonly status: number;
  readonly headers: Record<string, string>;
  readonly body: string;
}

/** Joining failed, the membership ended, or the holder refused a request. */
export class LeaseholdError extends Error {
  /** The name of the class. */
  override name = "LeaseholdError";
  /**
   * A code of docs/internals/holder.md, such as `INVALID_OPTION` or `UNREACHABLE`, or `NO_EXECUTOR` if no holder can be
   * started.
   */
  readonly code: string;
  /** How long to wait before a retry. It is set only if waiting helps. */
  readonly retryAfterMs: number | undefined;

  /** @param retryAfterMs How long to wait, if waiting helps. */
  constructor(code: string, message: string, retryAfterMs?: number) {
    super(message);
    this.code = code;
    this.retryAfterMs = retryAfterMs;
  }
}

/** A reservation was refused, or its slots were lost. */
export class QuotaError extends LeaseholdError {
  /** The name of the class. */
  override name = "QuotaError";
}

const LOSSES = {
  LEASE_ENDED: "the lease ended",
  GRACE_OVER: "the hand-over took longer than the grace",
  MOVED_WHILE_LOADING: "the shard moved while it was loading",
  EPOCH_CHANGED: "the shard has a new epoch",
  FENCED: "storage has recorded another owner",
  CALLBACK_FAILED: "a callback failed",
};
const OUTCOMES = { ...LOSSES, HANDED_OVER: "the shard was handed over", REFUSED: "the shard was refused" };

/**
 * Why a shard was lost without an orderly hand-over.
 *
 * - `LEASE_ENDED`: The lease was not renewed in time, or the event loop was blocked for too long.
 * - `GRACE_OVER`: The hand-over took longer than the grace.
 * - `MOVED_WHILE_LOADING`: The shard moved before it had loaded.
 * - `EPOCH_CHANGED`: The manager assigned the shard again under another epoch.
 * - `FENCED`: Storage has recorded another owner.
 * - `CALLBACK_FAILED`: A callback of the handler failed.
 * @useDeclaredType
 */
export type Lost = keyof typeof LOSSES;
/**
 * How a lease ended: handed over in order, refused by the handler, or {@link Lost}.
 * @useDeclaredType
 */
export type Outcome = keyof typeof OUTCOMES;

/** @internal */
export function isLoss(why: string | undefined): why is Lost {
  return why !== undefined && Object.hasOwn(LOSSES, why);
}

/** The lease is over. This error is the abort reason of `lease.over`, and `guard` and `write` throw it from then on. */
export class LeaseOver extends Error {
  /** The name of the class. */
  override name = "LeaseOver";
  /** How the lease ended. */
  readonly why: Outcome;

  /** @param cause The error or reason that ended the lease. */
  constructor(why: Outcome, cause?: unknown) {
    super(cause === undefined ? OUTCOMES[why] : `${OUTCOMES[why]}: ${describe(cause)}`, { cause });
    this.why = why;
  }
}

/**
 * Throw it when storage has recorded the epoch `recorded` for another writer. The shard's next assignment then gets a
 * higher epoch.
 */
export class Fenced extends Error {
  /** The name of the class. */
  override name = "Fenced";
  /** The epoch that storage has recorded. */
  readonly recorded: bigint;

  /** @throws RangeError if `recorded` is no epoch, or is a `number` that may have been rounded. */
  constructor(recorded: bigint | number | string) {
    super(`storage has recorded epoch ${recorded} for another writer`);
    const exact = typeof recorded !== "number" || Number.isSafeInteger(recorded);
    if (!exact || !/^\d+$/.test(String(recorded)) || BigInt(recorded) >= 2n ** 63n) {
      throw new RangeError(`${inspect(recorded)} is not an epoch: pass 0 to 2^63 - 1, from 2^53 as a bigint or string`);
    }
    this.recorded = BigInt(recorded);
  }
}

/**
 * @internal Makes `instanceof` also accept instances of the same classes from other copies of this package.
 *
 * An application may have several copies installed, and a library may throw the errors of its own copy. The user's
 * subclasses keep the usual test.
 */
export function shareWithCopies(classes: Record<string, { prototype: object }>): void {
  for (const [name, type] of Object.entries(classes)) {
    const mark = Symbol.for(`leasehold.${name}`);
    Object.defineProperty(type.prototype, mark, { value: true });
    Object.defineProperty(type, Symbol.hasInstance, {
      value(this: unknown, value: unknown): boolean {
        return this === type ? mark in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
      },
    });
  }
}

shareWithCopies({ LeaseholdError, QuotaError, LeaseOver, Fenced });

/**
 * @internal Ends the message of each error about a value that is beyond a limit. A stored outcome has only its message,
 * so the holder reads the mark there, and so do callers of 0.1.7. Add text to such a message only at its beginning.
 */
export const TOO_LARGE_MARK = " [TOO_LARGE]";

/** @internal */
export function markTooLarge(message: string): string {
  return message + TOO_LARGE_MARK;
}

/** @internal A value is beyond its limit. An `ObjectError` with this cause has `tooLarge`. */
export class ValueTooLarge extends RangeError {}

/** A long message keeps this much of its end, which has the root cause and the mark of what is too large. */
const KEPT_END_LENGTH = 100;

/** @internal Cuts a message to `maxLength`. */
export function cutMessage(message: string, maxLength: number): string {
  if (message.length <= maxLength) return message;
  return `${message.slice(0, maxLength - KEPT_END_LENGTH - 1)}…${message.slice(-KEPT_END_LENGTH)}`.toWellFormed();
}

const MAX_REASON_LENGTH = 500;

/** @internal Turns whatever was thrown into a short text, for a log or for the manager. */
export function describe(error: unknown): string {
  const text = error instanceof Error ? error.message || String(error) : error;
  return cutMessage(typeof text === "string" && text ? text : inspect(text), MAX_REASON_LENGTH);
}

/**
 * @internal Returns what was thrown, or an error in its place if reading it throws. Code that reports a failure must
 * not fail itself, because somebody waits for that report.
 */
export function readable(thrown: unknown): unknown {
  try {
    inspect(thrown);
    if (thrown instanceof LeaseholdError || thrown instanceof Error) inspect(`${thrown.name}: ${thrown.message}`);
    return thrown;
  } catch {
    return new Error("it has thrown a value that cannot be inspected");
  }
}

/** @internal */
export function checkCount(name: string, value: number, max: number = Number.MAX_SAFE_INTEGER): void {
  if (!Number.isInteger(value) || value < 0 || value > max) {
    throw new RangeError(`${name}: ${inspect(value)} is not accepted; expected a whole number from 0 to ${max}`);
  }
}

/** @internal */
export function checkPatience(patienceMs: number): void {
  if (!(patienceMs >= 0)) throw new RangeError(`patienceMs: ${patienceMs} is not accepted; expected 0 or more`);
}
