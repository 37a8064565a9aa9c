/** What a gateway's headers tell the middleware. The application does not see them. */

import type { IncomingMessage } from "node:http";

export const MEMBER_HEADER = "leasehold-member";
/** With the value `added`, the request's `Expect` is the gateway's own. */
const EXPECT_HEADER = "leasehold-expect";

export interface GatewayHeaders {
  /** The member that the request is meant for. A direct caller names none. */
  readonly member: string | string[] | undefined;
  /** Whether the body waits for `100 Continue`. */
  readonly expects: boolean;
  /** Whether only the gateway asked for that. */
  readonly isExpectAdded: boolean;
}

/** Reads these headers, and removes them from `request` (F7, F10). */
export function takeGatewayHeaders(request: IncomingMessage): GatewayHeaders {
  const { headers } = request;
  const isExpectAdded = headers[EXPECT_HEADER] === "added";
  const taken = { member: headers[MEMBER_HEADER], expects: "expect" in headers, isExpectAdded };
  if (taken.member === undefined && !(EXPECT_HEADER in headers)) return taken;
  const hidden = [MEMBER_HEADER, EXPECT_HEADER, ...(isExpectAdded ? ["expect"] : [])];
  // Node.js builds both objects on first use, and expects the raw headers to have their first length.
  for (const fields of [headers, request.headersDistinct]) for (const name of hidden) delete fields[name];
  request.rawHeaders = request.rawHeaders.filter(
    (_, at, all) => !hidden.includes(all[at - (at % 2)]?.toLowerCase() ?? ""),
  );
  return taken;
}
