/** Error responses in the format of docs/reference/errors.md. */

import { type ServerResponse, STATUS_CODES } from "node:http";
import type { Duplex } from "node:stream";

/** The start of a problem's `type`. It is an identifier, not a link. */
const PROBLEM_TYPE = "https://github.com/leasehold/leasehold/blob/main/docs/reference/errors.md#";

export interface Problem {
  readonly status: number;
  readonly headers: Record<string, string>;
  readonly body: string;
}

export function problem(status: number, reason: string, detail: string, fields: object = {}): Problem {
  const name = reason.toLowerCase();
  const body = { ...fields, type: PROBLEM_TYPE + name, title: name.replaceAll("_", " "), status, detail, reason };
  return { status, headers: { "content-type": "application/problem+json" }, body: `${JSON.stringify(body)}\n` };
}

export function outcomeUnknown(why: string): Problem {
  const unknown = problem(504, "OUTCOME_UNKNOWN", `the request may have run: ${why}`, { may_have_run: true });
  unknown.headers["leasehold-outcome"] = "unknown";
  return unknown;
}

export function respond({ status, headers, body }: Problem, response: ServerResponse): void {
  response.writeHead(status, { ...headers, "content-length": Buffer.byteLength(body) }).end(body);
}

export function refuseUpgrade(refusal: Problem, socket: Duplex): void {
  // Ignore errors of the socket: a caller that has gone needs no answer.
  socket.on("error", () => socket.destroy());
  socket.end(rawResponse(refusal), () => socket.destroy());
}

/** The whole response, for a socket that is closed after it. */
export function rawResponse({ status, headers, body }: Problem): string {
  const all = { ...headers, "content-length": Buffer.byteLength(body), connection: "close" };
  const lines = Object.entries(all).map(([name, value]) => `${name}: ${value}\r\n`);
  return `HTTP/1.1 ${status} ${STATUS_CODES[status]}\r\n${lines.join("")}\r\n${body}`;
}
