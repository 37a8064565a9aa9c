/** Why a call for an object failed, and the HTTP response that says so. */

import type { ServerResponse } from "node:http";
import type { Duplex } from "node:stream";
import { describe, LeaseholdError, shareWithCopies, ValueTooLarge } from "../core/errors.js";
import { currentScope } from "../core/scope.js";
import type { Violation } from "../core/wire.js";
import { ERROR_HEADER, FAILURE } from "../responses/failure.js";
import { outcomeUnknown, type Problem, problem, refuseUpgrade, respond } from "../responses/problem.js";
import { toJsonWithBytes } from "./values/json.js";

export const RETRY_AFTER_MS = 1000;

/**
 * The HTTP status of each code, and the text for callers. An error's own message may quote the database's address or a
 * state, so only a 400 or a 422 sends it.
 */
const RESPONSES = {
  INVALID_FIELD: [400, "a key is not accepted"],
  INVALID_ARGUMENT: [400, "an argument is not accepted"],
  VERSION_CONFLICT: [409, "somebody else changed the object's row"],
  OBJECT_DELETED: [410, "the object of the cursor was deleted"],
  LOG_TRIMMED: [410, "entries after the cursor were deleted"],
  LOG_REWOUND: [410, "the database has gone back to before the cursor"],
  REJECTED: [422, "the method rejected the call"],
  OVERLOADED: [429, "too much work waits for the object or the database"],
  BACKLOG_FULL: [429, "too many messages wait for their receiver"],
  INVALID_STATE: [500, "a value is too large, or cannot be encoded or decoded"],
  NESTED_TURN: [500, "a turn was opened inside a turn"],
  INVALID_RESULT: [500, "the method has run, but its result is not accepted"],
  METHOD_ERROR: [500, "the method failed"],
  BAD_SECRET: [500, "the owner has another secret"],
  UNKNOWN_METHOD: [501, "the owner has no such method"],
  STORE_UNAVAILABLE: [503, "the database is unavailable"],
  UNREACHABLE: [503, "no owner of the object was reached in time"],
  TURN_CANCELLED: [504, "its turn was cancelled because the shard left"],
  OUTCOME_UNKNOWN: [504, "its commit got no answer"],
} as const;

/**
 * Adds the codes that have classes of their own. They are not in `ObjectErrorCode`, where they would break users'
 * exhaustive `switch` statements.
 */
const ALL_RESPONSES = {
  ...RESPONSES,
  NOT_FOUND: [404, "the object does not exist"],
  ATTEMPT_ENDED: [409, "the task's attempt is over"],
  CONSTRAINT_VIOLATED: [409, "a constraint of the database has refused the change"],
  RESULT_ERASED: [410, "the request has run before, and its result was erased"],
  TABLE_UNAVAILABLE: [503, "a table of the service is unavailable"],
} as const;

/** @internal Ends the message and the detail of each refusal of held work. Its code is `OVERLOADED`. */
export const IS_HELD = "has stopped processes, and is held; try again later";

/** @internal What the package knows of an error beyond its code. */
export interface Facts {
  readonly tooLarge?: boolean;
  /** Whether the work was refused because it has stopped processes. */
  readonly held?: boolean;
  /** The name of the field that is wrong. */
  readonly field?: string;
}

/** All copies of the package read an error's facts under this key, which no field of a subclass can have. */
const FACTS = Symbol.for("leasehold.ObjectError.facts");

/** @internal */
export type Reason = keyof typeof ALL_RESPONSES;

/**
 * Why a turn, call, read or watch failed. docs/reference/errors.md explains each.
 * @useDeclaredType
 */
export type ObjectErrorCode = keyof typeof RESPONSES;

/**
 * A turn, call, read or watch failed. It stored nothing, unless it is an `OutcomeUnknown`, an `AttemptEnded` or
 * `INVALID_RESULT`.
 */
export class ObjectError extends LeaseholdError {
  /** The name of the class. */
  override name = "ObjectError";
  /** Why the call failed. */
  declare readonly code: ObjectErrorCode;
  /** With `INVALID_STATE`: the kind and the key, such as `cart "alice"`. */
  declare object?: string;
  #facts: Facts;

  /** @param options.cause The error that led to this one. */
  constructor(code: ObjectErrorCode, message: string, options?: { cause: unknown }) {
    super(code, message, [429, 503].includes(ALL_RESPONSES[code]?.[0]) ? RETRY_AFTER_MS : undefined);
    if (options) this.cause = options.cause;
    this.#facts = { tooLarge: isTooLarge(options?.cause) };
  }

  /** @internal */
  get [FACTS](): Facts {
    return this.#facts;
  }

  /** @internal Adds to the facts of this error, and returns it. */
  withFacts(facts: Facts): this {
    this.#facts = { ...this.#facts, ...facts };
    return this;
  }

  /**
   * Whether a state, an entry, arguments, a result, a refusal's data or an item was beyond its size, or a turn was
   * beyond its limits of changes, messages or bytes. It is also set if that happened in the method, in another process.
   */
  get tooLarge(): boolean {
    return this.#facts.tooLarge ?? false;
  }

  /** @internal A subclass may have a field of this name, so the package itself does not read it. */
  set tooLarge(value: boolean) {
    shadow(this, "tooLarge", value);
  }

  /** The HTTP status. */
  get status(): number {
    return ALL_RESPONSES[this.reason][0];
  }

  /** The headers of the HTTP response. */
  get headers(): Record<string, string> {
    // A framework reads the headers when it answers with this error. Record the error in the request's scope now. If
    // the route has created the error itself, nothing has recorded it yet.
    noted(this);
    return { ...this.problem.headers, [ERROR_HEADER]: this.reason };
  }

  /** The problem, as JSON. */
  get body(): string {
    return this.problem.body;
  }

  /** @internal */
  get [FAILURE](): true {
    return true;
  }

  /** @internal The code of the response. */
  get reason(): Reason {
    return this.code;
  }

  /** @internal */
  get problem(): Problem {
    const { code, message, retryAfterMs } = this;
    const [status, general] = ALL_RESPONSES[code];
    if (status === 504) return outcomeUnknown(general);

    const { held, field } = this.#facts;
    const detail = held ? `this work of the key ${IS_HELD}` : general;
    const response = problem(status, code, status === 400 ? message : detail, { field, retry_after_ms: retryAfterMs });
    if (retryAfterMs) response.headers["retry-after"] = String(retryAfterMs / 1000);
    return response;
  }

  /** Answers a request of `node:http` or Express. */
  respond(response: ServerResponse): void {
    respond(this, response);
  }

  /** Answers on the socket of an `upgrade` event, and closes it. */
  refuseUpgrade(socket: Duplex): void {
    refuseUpgrade(this, socket);
  }

  /** For servers that take a `fetch` handler. */
  toResponse(): Response {
    return new Response(this.body, { status: this.status, headers: this.headers });
  }

  /** @internal Hono's error handler sends this. */
  getResponse(): Response {
    return this.toResponse();
  }
}

/** A commit or a call was sent, and may have been stored. Retry under the same idempotency key. */
export class OutcomeUnknown extends ObjectError {
  /** The name of the class. */
  override name = "OutcomeUnknown";

  constructor(message: string) {
    super("OUTCOME_UNKNOWN", message);
  }
}

/** All copies of the package read a rejection's data under this key, which no field of a subclass can have. */
const PLAIN_DATA = Symbol.for("leasehold.Rejected.plainData");

/**
 * Throw it in a method to refuse on purpose. The turn stores nothing, and the caller gets this error. If a message ran
 * the method, that message is not delivered again. It is kept for 30 days, so that an operator can retry or drop it. A
 * timer that the object set for itself is not kept.
 */
export class Rejected extends ObjectError {
  /** The name of the class. */
  override name = "Rejected";
  /** The method's own code, a string. */
  // biome-ignore lint/suspicious/noExplicitAny: A subclass cannot widen the code to `string`.
  declare readonly code: any;
  /**
   * The value that the method has refused with, if any. A caller gets it as JSON, or as the method's schema `refusal`
   * decodes it. {@link Method.refusalOf} gives it with its type.
   *
   * Only the constructor's option is sent. A subclass's own field of this name stays in this process.
   */
  declare readonly data: unknown;
  /** The constructor's option, or the data as it has arrived, before any schema has decoded it. */
  #plainData: unknown;

  /**
   * @param message What is wrong. The HTTP response sends it to the caller.
   * @param options.code Lets callers tell rejections apart. Default: `REJECTED`.
   * @param options.data A JSON value for the caller, which may contain `Uint8Array`s. Its JSON has at most 512 KiB. The
   * HTTP response sends it too.
   */
  constructor(message: string, options: { code?: string; data?: unknown } = {}) {
    super("REJECTED", message);
    const { code = "REJECTED", data } = options;
    if (typeof options !== "object" || typeof code !== "string") {
      throw new TypeError("options: expected { code, data }");
    }

    this.code = code.toWellFormed();
    this.#plainData = data;
    if (data !== undefined) this.data = data;
  }

  /** @internal The same rejection, with what a schema has made of its data. */
  withDecodedData(data: unknown): Rejected {
    const decoded = new Rejected(this.message, { code: this.code, data });
    decoded.#plainData = this.#plainData;
    return decoded;
  }

  /** @internal */
  get [PLAIN_DATA](): unknown {
    return this.#plainData;
  }

  /** The HTTP status: 422, or 500 if `data` is not JSON. */
  override get status(): number {
    return "fault" in this.#dataToSend() ? RESPONSES.INVALID_STATE[0] : super.status;
  }

  /** @internal */
  override get reason(): Reason {
    return "REJECTED";
  }

  /** @internal */
  override get problem(): Problem {
    const toSend = this.#dataToSend();
    if ("fault" in toSend) return problem(this.status, "INVALID_STATE", `a rejection cannot be sent: ${toSend.fault}`);
    return problem(this.status, this.reason, this.message, { code: this.code, data: toSend.data });
  }

  /** The data for the HTTP response. Nothing has checked it yet if a route or a block of `open` has made this error. */
  #dataToSend(): { data?: unknown } | { fault: string } {
    if (this.#plainData === undefined) return {};
    try {
      return { data: JSON.parse(toJsonWithBytes("data", this.#plainData)) };
    } catch (error) {
      return { fault: describe(error) };
    }
  }
}

/** @internal The data that `error` sends, before any schema has decoded it. `error` may come from another copy. */
export function plainDataOf(error: Rejected): unknown {
  return error[PLAIN_DATA];
}

/** Gives `error` an ordinary field in place of the accessor that it inherits. */
function shadow(error: ObjectError, name: string, value: unknown): void {
  Object.defineProperty(error, name, { value, writable: true, enumerable: true, configurable: true });
}

/** The method threw another error than `Rejected`, and stored nothing. The owner has logged it with its stack. */
export class MethodError extends ObjectError {
  /** The name of the class. */
  override name = "MethodError";
  /** The name of the error that the method threw, such as `TypeError`. */
  readonly errorName: string;

  /** @param message That of the error that the method threw. */
  constructor(errorName: string, message: string) {
    super("METHOD_ERROR", message);
    this.errorName = errorName;
  }
}

/** A call stored nothing, and none of its attempts will. `code` says why. */
export class NotRun extends ObjectError {
  /** The name of the class. */
  override name = "NotRun";
}

/**
 * A method with `mustExist` was called on an object that is not stored, or a task's output does not exist. The HTTP
 * status is 404.
 */
export class NotFound extends NotRun {
  /** The name of the class. */
  override name = "NotFound";
  /** `NOT_FOUND` */
  // biome-ignore lint/suspicious/noExplicitAny: A subclass cannot add a code.
  declare readonly code: any;

  constructor(message: string) {
    super("NOT_FOUND" as ObjectErrorCode, message);
  }
}

/** A constraint of the database has refused the turn, which stored nothing. The HTTP status is 409. */
export class ConstraintViolated extends ObjectError {
  /** The name of the class. */
  override name = "ConstraintViolated";
  /** `CONSTRAINT_VIOLATED` */
  // biome-ignore lint/suspicious/noExplicitAny: A subclass cannot add a code.
  declare readonly code: any;
  /** The constraint's table, with its schema, such as `public.members`. */
  readonly table: string;
  /** The constraint's name. With `not_null`, it is the column's. */
  readonly constraint: string;
  /** What the constraint demands. */
  readonly sort: "unique" | "foreign_key" | "check" | "not_null" | "exclusion";

  constructor(message: string, violation: Pick<ConstraintViolated, "table" | "constraint" | "sort">) {
    super("CONSTRAINT_VIOLATED" as ObjectErrorCode, message);
    this.table = violation.table;
    this.constraint = violation.constraint;
    this.sort = violation.sort;
  }

  /** @internal */
  get violation(): Violation {
    return { table: this.table, constraint: this.constraint, sort: this.sort };
  }

  /** @internal */
  override get problem(): Problem {
    const [status, detail] = ALL_RESPONSES.CONSTRAINT_VIOLATED;
    return problem(status, this.reason, detail, this.violation);
  }
}

/**
 * A table that the turn writes is missing, locked or slow, lacks a column or a grant, or has a trigger that failed. The
 * turn stored nothing. The HTTP status is 503.
 */
export class TableUnavailable extends NotRun {
  /** The name of the class. */
  override name = "TableUnavailable";
  /** `TABLE_UNAVAILABLE` */
  // biome-ignore lint/suspicious/noExplicitAny: A subclass cannot add a code.
  declare readonly code: any;

  constructor(message: string) {
    super("TABLE_UNAVAILABLE" as ObjectErrorCode, message);
  }
}

/** The request has run before, and its object was erased since. It has not run again. The HTTP status is 410. */
export class ResultErased extends ObjectError {
  /** The name of the class. */
  override name = "ResultErased";
  /** `RESULT_ERASED` */
  // biome-ignore lint/suspicious/noExplicitAny: A subclass cannot add a code.
  declare readonly code: any;

  constructor(message: string) {
    super("RESULT_ERASED" as ObjectErrorCode, message);
  }
}

/** A task's attempt is over, so let its function end. A call that was under way may have been stored before that. */
export class AttemptEnded extends ObjectError {
  /** The name of the class. */
  override name = "AttemptEnded";
  /** `ATTEMPT_ENDED` */
  // biome-ignore lint/suspicious/noExplicitAny: A subclass cannot add a code.
  declare readonly code: any;

  constructor(message: string) {
    super("ATTEMPT_ENDED" as ObjectErrorCode, message);
  }
}

/** A follower cannot go on from its cursor without a gap. Start again without the cursor. */
export class CursorLost extends ObjectError {
  /** The name of the class. */
  override name = "CursorLost";
  /** What became of the entries. */
  declare readonly code: "OBJECT_DELETED" | "LOG_TRIMMED" | "LOG_REWOUND";
}

shareWithCopies({
  ObjectError,
  OutcomeUnknown,
  Rejected,
  MethodError,
  NotRun,
  NotFound,
  AttemptEnded,
  CursorLost,
  ConstraintViolated,
  TableUnavailable,
  ResultErased,
});

/**
 * @internal Notes `error` in the request's scope, and returns it. The middleware can then send the error's own
 * response, even if a framework catches the error.
 */
export function noted(error: unknown): unknown {
  const scope = currentScope();
  if (scope && error instanceof ObjectError) {
    scope.failures ??= new Map();
    scope.failures.set(error.reason, error);
  }
  return error;
}

/** @internal Turns the error for a bad key or name into a `NotRun`, since such a call or read was never sent. */
export function asNotRun(error: unknown): unknown {
  const isBadField = error instanceof ObjectError && error.reason === "INVALID_FIELD" && !(error instanceof NotRun);
  return isBadField ? new NotRun("INVALID_FIELD", error.message).withFacts(error[FACTS]) : error;
}

/** @internal The error for a wrong `field`. Its message begins with that name. */
export function invalidField(field: string, why: string, type = ObjectError): ObjectError {
  return new type("INVALID_FIELD", `${field}: ${why}`).withFacts({ field });
}

/** @internal Unlike `tooLarge`, this never reads the field of a user's subclass. */
export function isTooLarge(error: unknown): boolean {
  // An error from a copy of 0.1.7 has no facts.
  return error instanceof ValueTooLarge || (error instanceof ObjectError && error[FACTS]?.tooLarge === true);
}

/** @internal */
export function isCursorLoss(code: string): code is CursorLost["code"] {
  return isObjectErrorCode(code) && RESPONSES[code][0] === 410;
}

/** @internal */
export function isObjectErrorCode(code: string): code is ObjectErrorCode {
  return Object.hasOwn(RESPONSES, code);
}

/** @internal */
export function hasCode(error: unknown, ...codes: Reason[]): boolean {
  return error instanceof ObjectError && codes.includes(error.reason);
}
