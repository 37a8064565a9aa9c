/** Lets the middleware recognise an `ObjectError`, although it may not import the code of objects. */

import type { ErrorWithResponse } from "../core/errors.js";
import type { Problem } from "./problem.js";

/**
 * Express and Fastify send a thrown error's headers with a body of their own. This header tells the middleware which
 * error that was, so that it can send the right body.
 */
export const ERROR_HEADER = "leasehold-object-error";

/** Marks a `Failure`. An error of the service may have the same fields, and must not be sent to callers. */
export const FAILURE = Symbol.for("leasehold.failure");

/**
 * An error other than `NotMine`. Either the call failed after it was admitted, or the reason is unrelated to who owns
 * its shard.
 */
export interface Failure extends ErrorWithResponse {
  readonly [FAILURE]: true;
  readonly code: string;
  /** The response, without `ERROR_HEADER`. */
  readonly problem: Problem;
}

export function isFailure(error: unknown): error is Failure {
  return error instanceof Error && FAILURE in error;
}
