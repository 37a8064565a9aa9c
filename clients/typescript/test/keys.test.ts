/** The middleware reads the key that the gateway reads. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import express from "express";
import { type KeyFunction, keyFromCookie, keyFromHeader, keyFromPath, keyFromQuery } from "leasehold";
import { serving } from "./serving.js";

interface Vector {
  source: string;
  target?: string;
  headers?: [string, string][];
  root?: string;
  key?: string | null;
  invalid?: string;
}

const FILE = new URL("../../../../tests/key-vectors.json", import.meta.url);
const VECTORS: Vector[] = JSON.parse(readFileSync(FILE, "utf8")).vectors;
const READERS = { header: keyFromHeader, path: keyFromPath, query: keyFromQuery, cookie: keyFromCookie };

function readerOf(source: string): KeyFunction {
  const [place, name] = source.split(":") as [keyof typeof READERS, string];
  return READERS[place](name);
}

/** Sends the bytes as they are, which an HTTP client would not. */
async function send(url: string, target: string, headers: [string, string][] = []): Promise<[number, string]> {
  const socket = connect(Number(new URL(url).port), "127.0.0.1");
  socket.write(`GET ${target} HTTP/1.0\r\n${headers.map(([name, value]) => `${name}: ${value}\r\n`).join("")}\r\n`);
  const [head = "", body = ""] = (await text(socket)).split("\r\n\r\n");
  return [Number(head.split(" ")[1]), body];
}

test("the middleware finds the key of each shared vector", async (t) => {
  let read: KeyFunction;
  const { server, url, cluster, middleware } = await serving(t, { key: (request) => read(request) });
  await cluster.assign(1);
  server.on("request", (request, response) => {
    response.end(JSON.stringify(read(request) === undefined ? null : middleware.entry(request).key));
  });
  for (const vector of VECTORS) {
    read = readerOf(vector.source);
    const [status, body] = await send(url, vector.target ?? "/", vector.headers);
    const found = status === 400 ? JSON.parse(body).detail.split(":")[0] : JSON.parse(body);
    assert.deepEqual(
      [status, found],
      vector.invalid ? [400, vector.invalid] : [200, vector.key],
      JSON.stringify(vector),
    );
  }
});

test("below an Express mount, a pattern finds the same key with the mount's path and without it", async (t) => {
  const { server, url } = await serving(t, { key: undefined });
  const app = express();
  server.on("request", app);
  const mounted = VECTORS.filter(({ root }) => root);
  for (const [number, { source, root, target, key }] of mounted.entries()) {
    const mount = `/${number}${root}`;
    const readers = [readerOf(source), readerOf(source.replace(":", `:${mount}`))];
    app.use(mount, (request, response) => response.json(readers.map((read) => read(request) ?? null)));
    assert.deepEqual(await send(url, mount + target), [200, JSON.stringify([key, key])], source);
  }
  app.use("/rooms/:room", (request, response) => response.json(keyFromPath("/rooms/{key}")(request)));
  assert.deepEqual(await send(url, "/rooms/a/rooms/b"), [200, '"a"']);
});

test("a request that a gateway has routed by another key does not run, and a direct caller's header is ignored", async (t) => {
  const { server, call, middleware, lease, path, mine, theirs } = await serving(t);
  server.on("request", (request, response) => response.end(middleware.entry(request).key));
  const routedBy = (key: string) => ({ headers: { "leasehold-member": lease.writer, "leasehold-key": key } });
  for (const [target, key] of [
    [path, theirs],
    [`/?key=${theirs}`, mine],
  ] as const) {
    const { status, body } = await call(target, routedBy(key));
    assert.match(`${status} ${body}`, /^400 .*leasehold-key: it differs/);
  }
  assert.equal((await call(path, routedBy(mine))).body, mine);
  assert.equal((await call(path, { headers: { "leasehold-key": theirs } })).body, mine);
});

test("F9: a key header that is repeated unchanged is one key", async (t) => {
  for (const name of ["Leasehold-Key", "X-Tenant"]) {
    const { server, url, middleware, mine } = await serving(t, { key: keyFromHeader(name) });
    server.on("request", (request, response) => response.end(middleware.entry(request).key));
    assert.deepEqual(await send(url, "/", Array(2).fill([name, mine])), [200, mine]);
  }
});
