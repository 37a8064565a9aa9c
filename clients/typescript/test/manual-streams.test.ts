/** The manual's samples that stream, as it has them, with a browser that is slow to read. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { Socket } from "node:net";
import { type TestContext, test } from "node:test";
import { transformSync } from "esbuild";
import express from "express";
import { CursorLost, Kind, NotRun } from "leasehold";
import { WebSocket, WebSocketServer } from "ws";
import { chat, running } from "./chat.js";
import { listening, read, turns } from "./serving.js";
import { gate, until } from "./support.js";

/** Together they are more than the kernel buffers. */
const TEXT = "x".repeat(512 * 1024);
const COUNT = 40;

/** Runs the sample that begins with `start`, with the variables of `scope`, and returns its function `name`. */
function sample(page: string, start: string, scope: object, name = "") {
  const text = readFileSync(new URL(`../../../../docs/${page}.md`, import.meta.url), "utf8");
  const source = text.split(/```\w*\n/).find((block) => block.startsWith(start)) ?? assert.fail(`no ${start}`);
  const { code } = transformSync(source, { loader: "ts" });
  return new Function(...Object.keys(scope), `${code} return ${name};`)(...Object.values(scope));
}

/** The server buffers one item at most, and sends the rest once the browser reads. */
async function assertWaitsFor(browser: { resume(): unknown }, [socket]: Socket[]): Promise<void> {
  assert.ok(socket);
  await until(() => socket.writableLength > 0);
  await turns();
  assert.ok(socket.writableLength < 2 * TEXT.length, `${socket.writableLength} bytes are buffered`);
  browser.resume();
  await until(() => socket.bytesWritten > COUNT * TEXT.length && socket.writableLength === 0);
}

async function longLog() {
  const { rooms, say } = await chat();
  for (let at = 0; at < COUNT; at++) await say.call("lobby", "ann", TEXT);
  return rooms;
}

/** Serves an output that has `count` items so far, and requests it. */
async function answering(t: TestContext, count: number) {
  const chats = new Kind("chat", { initial: () => 0 });
  const think = chats.task("think", { output: true }, async (task) => {
    for (let at = 0; at < count; at++) await task.emit(TEXT);
    await gate().opened;
  });
  const { shards } = await running([chats]);
  const id = await chats.open("ann", (turn) => think.start(turn));
  const answer = sample("objects/tasks", "async function answer", { think, NotRun, CursorLost }, "answer");
  const { server, sockets, begin } = await listening(t);
  server.on("request", (request, response) => answer("ann", id, request, response));
  return { shards, sockets, head: begin("/").head };
}

test("the manual's WebSocket of a log waits for a slow browser", async (t) => {
  const stream = sample("objects/entries", "async function stream", { rooms: await longLog() }, "stream");
  const { server, sockets, url } = await listening(t);
  const browser = new WebSocket(url);
  const [[socket]] = await Promise.all([once(new WebSocketServer({ server }), "connection"), once(browser, "open")]);
  browser.pause();
  void stream(socket, null, t.signal);
  await assertWaitsFor(browser, sockets);
});

test("the manual's event stream of a log waits for a slow browser", async (t) => {
  const app = express();
  sample("languages/typescript", 'app.get("/rooms/:room/events"', { app, rooms: await longLog() });
  const { server, sockets, begin } = await listening(t);
  server.on("request", app);
  await assertWaitsFor(await begin("/rooms/lobby/events").head, sockets);
});

test("the manual's event stream of an output waits for a slow browser", async (t) => {
  const { head, sockets } = await answering(t, COUNT);
  await assertWaitsFor(await head, sockets);
});

test("the manual's event stream of an output opens before the first item, and closes without an end at a stop", async (t) => {
  const { head, shards } = await answering(t, 0);
  assert.equal((await head).statusCode, 200);
  await shards.leave();
  assert.equal((await read(head)).body, "");
});
