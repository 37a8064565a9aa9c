/** The servers of the manual and of examples/servers, as written: what they call saved is stored. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type Server } from "node:http";
import { createRequire } from "node:module";
import type { AddressInfo } from "node:net";
import { type TestContext, test } from "node:test";
import { getRequestListener } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { keyFromPath, type Objects, ShardMiddleware } from "leasehold";
import { WebSocket, WebSocketServer } from "ws";
import { running } from "./chat.js";
import { gate } from "./support.js";

const MANUAL = readFileSync(new URL("../../../../docs/languages/typescript.md", import.meta.url), "utf8");
const CART = { tea: 2 };
const express4: unknown = createRequire(import.meta.url)("express4");
const AsyncFunction = (async () => {}).constructor as FunctionConstructor;

/** The first sample under `heading` in the manual. */
function sampleUnder(heading: string): string {
  return MANUAL.split(`### ${heading}`)[1]?.match(/```js\n(.*?)```/s)?.[1] ?? assert.fail(`no ${heading}`);
}

/** What an example does after it has joined. */
function example(name: string): string {
  const text = readFileSync(new URL(`../../examples/servers/${name}.mjs`, import.meta.url), "utf8");
  return text.split("const shards = await join();")[1] ?? assert.fail(`${name} does not join`);
}

/** Runs `source` with the variables of `scope`, until the test ends. */
async function runSample(source: string, scope: object): Promise<void> {
  const variables = { ShardMiddleware, keyFromPath, createServer, host: "127.0.0.1", port: 0, ...scope };
  await new AsyncFunction(...Object.keys(variables), source)(...Object.values(variables));
}

/** A testkit that tells which objects a sample has declared. */
async function watched() {
  const { cluster, shards, move } = await running([]);
  const declare = shards.objects.bind(shards);
  const declared: Objects<unknown>[] = [];
  const objects = (...definition: Parameters<typeof declare>) => {
    const made = declare(...definition);
    declared.push(made);
    return made;
  };
  Object.assign(shards, { objects });

  const readAfterMove = async (key: string) => {
    await move();
    return declared[0]?.read(key);
  };
  return { cluster, shards, readAfterMove };
}

/** Serves a sample, and returns the address and path of a cart. */
async function serveSample<Scope extends { shards: object }>(t: TestContext, source: string, scope: Scope) {
  const stopped = gate();
  t.after(() => stopped.open());
  const started = new Promise<Server>((resolve, reject) => {
    const runUntilSignal = (server: Server) => {
      resolve(server);
      return stopped.opened;
    };
    Object.assign(scope.shards, { runUntilSignal });
    runSample(source, scope).catch(reject);
  });

  const server = await started;
  t.after(() => server.close().closeAllConnections());
  if (!server.listening) await once(server, "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}/carts/ann`;
}

for (const [name, source, framework] of [
  ["Express 4", sampleUnder("Express"), { express: express4 }],
  ["Express 5", sampleUnder("Express"), { express }],
  ["Fastify", example("fastify"), { Fastify }],
  ["Hono", example("hono"), { Hono, getRequestListener }],
] as const) {
  test(`the manual's sample for ${name} answers "saved" only for a cart that outlives a move`, async (t) => {
    t.mock.method(console, "error", () => {});
    const { cluster, shards, readAfterMove } = await watched();
    const url = `http://${await serveSample(t, source, { shards, ...framework })}`;
    const headers = { "content-type": "application/json" };
    const post = (cart: object) => fetch(url, { method: "POST", headers, body: JSON.stringify(cart) });
    assert.deepEqual(await (await post(CART)).json(), { saved: "ann" });

    cluster.failNextCommit({ stored: false });
    assert.equal((await post({ lost: true })).status, 504);
    assert.deepEqual(await readAfterMove("ann"), CART);
  });
}

test('the manual\'s sample for WebSockets answers "saved" only for a cart that outlives a move', async (t) => {
  t.mock.method(console, "error", () => {});
  const { cluster, shards, readAfterMove } = await watched();
  const address = await serveSample(t, example("websockets"), { shards, WebSocketServer });

  const client = new WebSocket(`ws://${address}`);
  const heard: unknown[] = [];
  client.on("message", (data) => heard.push(JSON.parse(String(data))));
  await once(client, "open");
  client.send(JSON.stringify(CART));
  await once(client, "message");

  cluster.failNextCommit({ stored: false });
  client.send(JSON.stringify({ lost: true }));
  const [code] = await once(client, "close");
  assert.deepEqual([heard, code], [[{ saved: "ann" }], 1011]);
  assert.deepEqual(await readAfterMove("ann"), CART);
});
