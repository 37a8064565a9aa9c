/** B4: the work for a crowd leaves the event loop to others. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import type { LiveData } from "leasehold";
import { MAX_OUTPUT_BYTES } from "#internal/objects/live/outbox";
import { room } from "./live.js";

const CROWD = 100;

/** A room whose handlers and writes each take 10 ms of a mocked clock. Its clients take everything at once. */
async function crowded(t: TestContext) {
  const work: string[] = [];
  const { rooms, ...kit } = await room({
    connect(_, connection) {
      work.push("connect");
      connection.send("welcome");
    },
    message(_, connection, data) {
      work.push("message");
      connection.send(data);
    },
    disconnect: () => work.push("disconnect"),
  });
  const began = Math.ceil(performance.now());
  t.mock.method(performance, "now", () => began + 10 * work.length);

  function accept(key = "a") {
    const client = { received: 0, code: undefined as number | undefined };
    const send = (_: LiveData): void => {
      work.push("write");
      client.received++;
    };
    const close = (code: number): void => {
      client.code = code;
    };
    return Object.assign(client, rooms.accept(key, { send, close }, "ann"));
  }

  let mostAtOnce = 0;
  async function runUntil(isDone: () => unknown): Promise<number> {
    while (!isDone()) {
      const before = work.length;
      await nextIteration();
      mostAtOnce = Math.max(mostAtOnce, work.length - before);
    }
    return mostAtOnce;
  }

  async function enter(count: number, key = "a") {
    const clients = Array.from({ length: count }, () => accept(key));
    await runUntil(() => clients.every(({ received }) => received > 0));
    return clients;
  }

  const broadcast = (data: LiveData) => rooms.use("a", (_, live) => live.broadcast(data));
  return { ...kit, work, accept, runUntil, enter, broadcast };
}

test("B4: the handlers and writes of a crowd are spread over iterations of the loop", async (t) => {
  const { work, enter, runUntil } = await crowded(t);
  const clients = await enter(CROWD);
  for (const client of clients) client.receive("hi");
  await runUntil(() => work.length === 4 * CROWD);
  for (const client of clients) client.closed();

  // Work that need not wait may run beside one slice.
  assert.ok((await runUntil(() => work.length === 5 * CROWD)) <= 10);
});

test("B4: another room and a newcomer do not wait for what a crowd is owed", async (t) => {
  const { enter, accept, broadcast, runUntil } = await crowded(t);
  const last = (await enter(CROWD)).at(-1);
  const [neighbour] = await enter(1, "b");
  await broadcast("news");

  neighbour?.receive("hi");
  const newcomer = accept();
  await runUntil(() => newcomer.received === 1 && neighbour?.received === 2);

  assert.equal(last?.received, 1);
  await runUntil(() => last?.received === 2);
});

for (const [messages, code] of [
  [4, undefined],
  [6, 1013],
] as const) {
  test(`B4: output that waits for its turn is one burst up to the bound: ${messages} halves of it`, async (t) => {
    const { enter, broadcast, runUntil } = await crowded(t);
    const last = (await enter(CROWD)).at(-1);
    await broadcast("news");
    for (let sent = 0; sent < messages; sent++) await broadcast(new Uint8Array(MAX_OUTPUT_BYTES / 2 - 4));

    await runUntil(() => last?.code ?? last?.received === messages + 2);
    assert.equal(last?.code, code);
  });
}

test("B4: a hand-over waits for the connects that wait for their turn", async (t) => {
  const { work, enter, accept, cluster, shards } = await crowded(t);
  await enter(1);
  for (let count = 1; count < CROWD; count++) accept();

  await cluster.revoke(shards.shardOf("a"));

  const countOf = (name: string) => work.filter((it) => it === name).length;
  assert.deepEqual([countOf("connect"), countOf("disconnect")], [CROWD, CROWD]);
});
