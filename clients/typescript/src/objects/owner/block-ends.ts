/**
 * Decides how the error of a block counts on the operator's page.
 *
 * A route often throws from its block on purpose, to answer 404 or 409. That must not look like a failure.
 */

import { LeaseOver } from "../../core/errors.js";
import { NotMine } from "../../responses/not-mine.js";
import { hasCode, ObjectError } from "../errors.js";
import type { Tally } from "./figures.js";
import { Held } from "./holds.js";

/** The statuses of this package's errors that blame the request. Others below 500 mean an overload or a conflict. */
const OWN_CLIENT_STATUSES = [400, 404, 410, 422];
/** Next.js throws errors with such a `digest` for `redirect`, `notFound`, `forbidden` and `unauthorized`. */
const NEXT_DIGEST = /^NEXT_(REDIRECT|NOT_FOUND|HTTP_ERROR_FALLBACK)/;

export function countError(tally: Tally, key: string, error: unknown): void {
  try {
    if (isInterruption(error)) return;
    if (isOnPurpose(error)) {
      tally.rejected++;
      return;
    }
  } catch {
    // A getter of the error has thrown. It counts as a failure, and the route must still get it.
  }
  tally.fail(key, error);
}

/** Whether the block was cancelled, or its shard has moved. */
function isInterruption(error: unknown): boolean {
  if (error instanceof NotMine || error instanceof LeaseOver || hasCode(error, "TURN_CANCELLED")) return true;
  return error instanceof Error && error.name === "AbortError";
}

function isOnPurpose(error: unknown): boolean {
  if (error instanceof Held || hasCode(error, "CONSTRAINT_VIOLATED")) return true;
  if (error instanceof ObjectError) return OWN_CLIENT_STATUSES.includes(error.status);

  // Express, Koa, Hono and a thrown `Response` use `status`, and Fastify uses `statusCode`.
  const { status, statusCode, digest } = Object(error) as Record<string, unknown>;
  if (typeof digest === "string" && NEXT_DIGEST.test(digest)) return true;
  return [status, statusCode].some((it) => typeof it === "number" && it >= 100 && it < 500);
}
