/** Reads the headers that a gateway adds for the middleware, and hides them from the application. */

import type { IncomingMessage } from "node:http";
import type { KeyedRequest } from "../core/scope.js";

export const MEMBER_HEADER = "leasehold-member";
/** With the value `added`, the request's `Expect` is the gateway's own. */
const EXPECT_HEADER = "leasehold-expect";
const PROOF_HEADER = "leasehold-gateway-proof";
const OWN_HEADERS = [MEMBER_HEADER, EXPECT_HEADER, PROOF_HEADER];

export interface GatewayHeaders {
  /** The member that the request is meant for. A direct caller names none. */
  readonly member: string | string[] | undefined;
  /** Shows that the request has come through a unit's gateway. */
  readonly proof: string | string[] | undefined;
  /** Whether the body waits for `100 Continue`. */
  readonly expects: boolean;
  /** Whether the gateway added that expectation, and the caller did not ask for it. */
  readonly isExpectAdded: boolean;
}

/** Reads the gateway's headers, and removes them from `request`. */
export function takeGatewayHeaders(request: IncomingMessage): GatewayHeaders {
  const { headers } = request;
  const isExpectAdded = headers[EXPECT_HEADER] === "added";
  const taken = {
    member: headers[MEMBER_HEADER],
    proof: headers[PROOF_HEADER],
    expects: "expect" in headers,
    isExpectAdded,
  };
  if (!OWN_HEADERS.some((name) => name in headers)) return taken;

  const hidden = isExpectAdded ? [...OWN_HEADERS, "expect"] : OWN_HEADERS;
  for (const name of hidden) if (name in headers) delete headers[name];

  const { rawHeaders } = request;
  request.rawHeaders = [];
  for (let at = 0; at < rawHeaders.length; at += 2) {
    const name = rawHeaders[at] ?? "";
    const isHidden = hidden.some((it) => it.length === name.length && it === name.toLowerCase());
    if (!isHidden) request.rawHeaders.push(name, rawHeaders[at + 1] ?? "");
  }
  Object.defineProperty(request, "headersDistinct", DISTINCT);
  return taken;
}

/** Reads the request's `Idempotency-Key`, and whether a gateway repeats the request under it. */
export function keyedRequest({ headers, method, url = "" }: IncomingMessage): KeyedRequest | undefined {
  const key = headers["idempotency-key"];
  if (typeof key !== "string") return undefined;
  const repeatedAt = "leasehold-repeat" in headers ? performance.now() : undefined;
  return { key, line: `${method} ${url.split("?", 1)[0]}`, repeatedAt };
}

/**
 * Replaces Node.js's `headersDistinct`, which would expect `rawHeaders` to have its original length. Few applications
 * read it, so it is built on first use.
 */
const DISTINCT: PropertyDescriptor & ThisType<IncomingMessage> = {
  configurable: true,
  get() {
    const fields: Record<string, string[]> = Object.create(null);
    for (let at = 0; at < this.rawHeaders.length; at += 2) {
      const name = this.rawHeaders[at]?.toLowerCase() ?? "";
      const value = this.rawHeaders[at + 1] ?? "";
      fields[name] ??= [];
      fields[name].push(value);
    }
    this.headersDistinct = fields;
    return fields;
  },
  set(value) {
    Object.defineProperty(this, "headersDistinct", { value, configurable: true, writable: true });
  },
};
