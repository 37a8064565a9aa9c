/** How the middleware knows an `ObjectError` without importing objects. */

import type { ErrorWithResponse } from "../core/errors.js";
import type { Problem } from "./problem.js";

/** Express and Fastify send an error's headers with a body of their own. This tells the middleware which it was. */
export const ERROR_HEADER = "leasehold-object-error";

/** Marks a `Failure`. An error of the service may have the same fields, and must not be sent to callers. */
export const FAILURE = Symbol.for("leasehold.failure");

/** A call failed after it was admitted, or for another reason than its shard. */
export interface Failure extends ErrorWithResponse {
  readonly [FAILURE]: true;
  readonly code: string;
  /** The response, without `ERROR_HEADER`. */
  readonly problem: Problem;
}

export function isFailure(error: unknown): error is Failure {
  return error instanceof Error && FAILURE in error;
}
