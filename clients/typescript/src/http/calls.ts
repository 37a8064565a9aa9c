/**
 * Serves the reserved path at which other processes call and read this executor's objects.
 *
 * Each such request carries a proof that its sender knows the cluster's shared secret for calls. This module only reads
 * the request. The holder checks the proof.
 */

import { isUtf8 } from "node:buffer";
import type { IncomingMessage } from "node:http";
import type { Problem } from "../responses/problem.js";

const CALL_PATH = "/.well-known/leasehold-call";
const MAX_BODY_BYTES = 4 * 1024 * 1024;

/** Answers the requests at the reserved path. */
export interface CallServer {
  serve(proof: string, body: string): Promise<{ status: number; body: string }>;
}

export function isCall({ method, url = "" }: IncomingMessage): boolean {
  return method === "POST" && (url === CALL_PATH || url.startsWith(`${CALL_PATH}?`));
}

/**
 * Answers a request at the reserved path. It reads the body itself, before any framework or body parser gets the
 * request. It returns nothing if the caller has gone.
 * @param askForBody Sends `100 Continue`, if the caller waits for that.
 */
export async function answerCall(
  request: IncomingMessage,
  server: CallServer,
  askForBody: () => void,
): Promise<Problem | undefined> {
  const proof = request.headers["leasehold-proof"];
  if (typeof proof !== "string") return refusal(403, "the request has no Leasehold-Proof");
  const tooLong = (): Problem => refusal(413, `the body has more than ${MAX_BODY_BYTES} bytes`);
  if (Number(request.headers["content-length"]) > MAX_BODY_BYTES) return tooLong();

  askForBody();
  const body = await readBody(request);
  if (body === "gone") return undefined;
  if (body === "too long") return tooLong();
  if (!isUtf8(body)) return refusal(400, "the body is not UTF-8");

  const served = await server.serve(proof, body.toString());
  return response(served.status, served.body);
}

function readBody(request: IncomingMessage): Promise<Buffer | "too long" | "gone"> {
  return new Promise((resolve) => {
    const chunks: Buffer[] = [];
    let size = 0;
    request.on("data", (chunk: Buffer) => {
      size += chunk.length;
      if (size > MAX_BODY_BYTES) resolve("too long");
      else chunks.push(chunk);
    });
    request.on("end", () => resolve(Buffer.concat(chunks)));
    request.on("close", () => resolve("gone"));
  });
}

function refusal(status: number, why: string): Problem {
  return { status, headers: { "content-type": "text/plain" }, body: `${why}\n` };
}

function response(status: number, body: string): Problem {
  return { status, headers: { "content-type": "application/x-leasehold" }, body };
}
