/** Why a connection is closed. A client should return, except after 1009 and the codes from 4000. */

import { inspect } from "node:util";
import { LeaseOver } from "../../core/errors.js";
import { NotMine } from "../../responses/not-mine.js";
import { hasCode } from "../errors.js";
import { Held } from "../owner/holds.js";

export const MAX_REASON_BYTES = 123;
const REJECTED_CODE = 4403;

/** Clients see the reason, so it never has the text of an internal error. */
export interface Close {
  readonly code: number;
  readonly reason: string;
  /** Whether the application has chosen the code, so that `closeCode` does not apply. */
  readonly isChosen?: boolean;
}

export const TOO_LARGE: Close = { code: 1009, reason: "the message is too large" };
export const FAILED: Close = { code: 1011, reason: "the service has failed" };
export const MOVED: Close = { code: 1012, reason: "the object is moving or restarting" };
export const STALE: Close = { code: 1012, reason: "the object must be loaded again" };
export const UNAVAILABLE: Close = { code: 1013, reason: "the service is unavailable or overloaded" };
export const HELD: Close = { code: 1013, reason: "the object is held; try again later" };
export const TOO_SLOW: Close = { code: 1013, reason: "the client reads too slowly" };
export const TOO_FAST: Close = { code: 1013, reason: "too many of the client's messages wait" };
export const SILENT: Close = { code: 1013, reason: "the client has not answered a ping" };
export const NOT_FOUND: Close = { code: 4404, reason: "the object does not exist" };
export const DELETED: Close = { code: 4410, reason: "the object was deleted" };
export const NOT_ROUTED: Close = {
  code: 4421,
  reason: "the request was not routed by its key; give `up` or `dev` the flag --key, or set route.key",
};
export const UNSAVABLE: Close = { code: 4422, reason: "the change cannot be saved" };

/** A close that the application asks for. It is checked now, because the socket is closed only later. */
export function closeWith(code: number, reason: string): Close {
  const isStandard = code >= 1000 && code <= 1014 && (code < 1004 || code > 1006);
  const isCustom = code >= 3000 && code <= 4999;
  if (!Number.isInteger(code) || !(isStandard || isCustom)) {
    throw new RangeError(`code: ${inspect(code)} is not accepted; expected 1000 to 1003, 1007 to 1014 or 3000 to 4999`);
  }
  if (typeof reason !== "string") throw new TypeError("reason: expected a string");

  // `write` leaves out a character that does not fit whole.
  const bytes = Buffer.alloc(MAX_REASON_BYTES);
  const length = bytes.write(reason);
  return { code, reason: bytes.toString("utf8", 0, length) };
}

/** The close for an error of a turn or a handler. `error` must be `readable`. */
export function closeFor(error: unknown): Close {
  if (hasCode(error, "REJECTED")) return closeWith(REJECTED_CODE, String((error as Error).message));
  if (error instanceof NotMine || error instanceof LeaseOver || hasCode(error, "TURN_CANCELLED")) return MOVED;
  if (hasCode(error, "OUTCOME_UNKNOWN", "VERSION_CONFLICT")) return STALE;
  if (error instanceof Held) return HELD;
  if (hasCode(error, "STORE_UNAVAILABLE", "TABLE_UNAVAILABLE", "OVERLOADED", "BACKLOG_FULL", "UNREACHABLE"))
    return UNAVAILABLE;
  return FAILED;
}

/** The close for an error of `load`. Only there does `NotFound` mean the instance's own object. */
export function closeForLoad(error: unknown): Close {
  return hasCode(error, "NOT_FOUND") ? NOT_FOUND : closeFor(error);
}

/** The close for an error of a save. Unless that may pass, the same save would fail again. */
export function closeForSave(error: unknown): Close {
  const close = closeFor(error);
  return close === FAILED || close.code === REJECTED_CODE ? UNSAVABLE : close;
}

/** Whether `close` reports a failure. A refusal or a move is none. */
export function isFailure(close: Close): boolean {
  return close === FAILED || close === UNSAVABLE || close === UNAVAILABLE || close === STALE;
}
