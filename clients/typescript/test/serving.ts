/** A server behind the middleware, on a testkit with two shards, and its callers. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request as httpRequest, type IncomingMessage, type RequestOptions } from "node:http";
import type { AddressInfo, Socket } from "node:net";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";
import { keyFromQuery, type MiddlewareOptions, ShardMiddleware } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { LONG_MS, recorder } from "./support.js";

export const FLUSHED = "flushed state 0@1";
/** For tests that wait until a request is cut. The flush has a quarter of it. */
export const SHORT_GRACE = { graceMs: 4000 };

export async function listening(t: TestContext) {
  const server = createServer();
  const sockets: Socket[] = [];
  server.on("connection", (socket) => sockets.push(socket));
  t.after(() => {
    for (const socket of sockets) socket.destroy();
    server.close();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  /** Sends a head. The test sends the body. */
  const begin = (path: string, options: RequestOptions = {}) => {
    const request = httpRequest(url + path, options);
    const head = new Promise<IncomingMessage>((resolve, reject) => request.on("response", resolve).on("error", reject));
    request.flushHeaders();
    return { request, head };
  };
  const call = (path: string, options: RequestOptions = {}, body?: string) => {
    const { request, head } = begin(path, options);
    request.end(body);
    return read(head);
  };
  return { server, sockets, url, begin, call };
}

/** Shard 0 is served here and has the key `mine`, as has `path`. Shard 1 has `theirs`, and another owner. */
export async function serving(t: TestContext, settings: MiddlewareOptions & { graceMs?: number } = {}) {
  const { graceMs = LONG_MS, ...options } = settings;
  const { handler, logger, events, logs } = recorder();
  const cluster = new TestShards(handler, 2, { graceMs, logger });
  const { shards } = cluster;
  await cluster.assign(1);
  const theirs = shards.newKey();
  await cluster.revoke(1);
  const lease = await cluster.assign(0);
  const mine = shards.newKey();
  events.length = 0;
  const middleware = new ShardMiddleware(shards, { key: keyFromQuery("key"), ...options });
  const http = await listening(t);
  middleware.attach(http.server);
  return { ...http, cluster, shards, handler, middleware, lease, mine, theirs, path: `/?key=${mine}`, events, logs };
}

export async function read(head: Promise<IncomingMessage>) {
  const response = await head;
  return { status: response.statusCode, headers: response.headers, body: await text(response) };
}

type Answer = Awaited<ReturnType<typeof read>>;

export function assertUnknown({ status, headers, body }: Answer): void {
  assert.deepEqual([status, headers["leasehold-outcome"], headers.connection], [504, "unknown", "close"]);
  assert.deepEqual([JSON.parse(body).reason, JSON.parse(body).may_have_run], ["OUTCOME_UNKNOWN", true]);
}

export function assertRefused({ status, headers, body }: Answer, reason: string, shard: string | undefined): void {
  assert.equal(status, reason.startsWith("WRONG") ? 421 : 503);
  assert.deepEqual([JSON.parse(body).reason, headers["leasehold-shard"]], [reason, shard]);
}

export function assertFailed({ status, headers }: Answer): void {
  const ours = Object.keys(headers).filter((name) => /^leasehold|^retry/.test(name));
  assert.deepEqual([status, ours], [500, ["leasehold-member"]]);
}

/** Gives a flush that wrongly waits for nothing the turns of the event loop to run. */
export async function turns(): Promise<void> {
  for (let turn = 0; turn < 20; turn++) await new Promise(setImmediate);
}
