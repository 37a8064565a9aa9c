/**
 * Keeps strangers from the application's own port under `shard-manager up`.
 *
 * A gateway adds a proof to each request: `SENDER-NUMBER MAC STEM`. The MAC is an HMAC-SHA256 of the nonce
 * `SENDER-NUMBER`, this executor's id, the method, the path and the query. Each nonce is taken once, so a captured
 * request can be neither changed nor sent again. docs/internals/holder.md defines it, and `tests/proof-vectors.json`
 * has the cases.
 */

import type { IncomingMessage } from "node:http";
import { inspect } from "node:util";
import type { Logger } from "../core/service.js";
import { type Problem, problem } from "../responses/problem.js";
import type { GatewayHeaders } from "./gateway-headers.js";
import { isHmacOf } from "./hmac.js";

/**
 * Requests overtake each other. One is refused only if another that is a multiple of this many numbers later has
 * arrived before it, and its gateway then sends it again.
 */
const WINDOW = 16_384;
/** The most gateway processes whose nonces are remembered. The one that was seen first is forgotten first. */
const MAX_SENDERS = 1024;
const PROOF = /^(([0-9a-f]+)-(\d+)) ([0-9a-f]{64})/;

/**
 * By sender: for each remainder of a number by `WINDOW`, the least quotient that is still unused. All middleware of the
 * process shares this.
 */
const lapsBySender = new Map<string, Uint32Array>();
let hasWarned = false;

export function checkOpenPaths(paths: unknown): void {
  const isPath = (path: unknown): boolean => typeof path === "string" && /^\/[^?*]*$/.test(path);
  if (Array.isArray(paths) && paths.every(isPath)) return;
  throw new TypeError(`openPaths: ${inspect(paths)} is not accepted; expected whole paths, such as ["/metrics"]`);
}

export function pathOf({ url = "" }: IncomingMessage): string {
  const queryAt = url.indexOf("?");
  return queryAt < 0 ? url : url.slice(0, queryAt);
}

/** Whether the request has an unused proof. The caller has checked that it names no other executor. */
export function isProven(request: IncomingMessage, gateway: GatewayHeaders, keys: readonly string[]): boolean {
  const [, nonce, sender, number, mac] = PROOF.exec(String(gateway.proof)) ?? [];
  if (!sender || !mac) return false;

  const path = pathOf(request);
  const query = request.url?.slice(path.length + 1);
  const lines = `${nonce}\n${gateway.member ?? ""}\n${request.method}\n${path}\n${query}`;
  return keys.some((key) => isHmacOf(mac, key, lines)) && take(sender, Number(number));
}

/** Marks a nonce as used. Returns `false` if it may have been used before. */
function take(sender: string, number: number): boolean {
  let laps = lapsBySender.get(sender);
  if (!laps) {
    const [oldest = ""] = lapsBySender.keys();
    if (lapsBySender.size === MAX_SENDERS) lapsBySender.delete(oldest);
    laps = new Uint32Array(WINDOW);
    lapsBySender.set(sender, laps);
  }

  const slot = number % WINDOW;
  const lap = Math.floor(number / WINDOW);
  if (lap < (laps[slot] ?? 0)) return false;
  laps[slot] = lap + 1;
  return true;
}

/** A 403. A gateway is told to send the request again, since its keys may differ from ours for a moment. */
export function unproven(gateway: GatewayHeaders, logger: Logger): Problem {
  const detail =
    "this port serves only the cluster's gateways; " +
    "send the request to a unit's public port, or list its path in openPaths";
  if (gateway.member === undefined) return problem(403, "NOT_FROM_GATEWAY", detail);

  if (!hasWarned) {
    hasWarned = true;
    logger.warn(
      "leasehold: a gateway's request was refused for its proof; if its callers get 503, " +
        "let no proxy change a request's method, path or query",
    );
  }
  const refusal = problem(421, "NOT_FROM_GATEWAY", detail);
  refusal.headers["leasehold-shard"] = "none";
  return refusal;
}
