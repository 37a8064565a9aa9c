// One executor with a real holder and SQLite, under a burst of timers. BIN names the folder of the binaries.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { join, Kind, ShardMiddleware } from "leasehold";
import { BIN, freePort, Processes } from "./processes.mjs";

process.env.LEASEHOLD_EXECUTOR = `${BIN}/shard-executor`;
const TIMERS = 2000;

test("M15: 2,000 timers that block for 30 ms fail no call, delay none by 3 s, and cost no shard", {
  timeout: 400_000,
}, async (t) => {
  const done = new Set();
  const block = (turn) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30);
    turn.state++;
    done.add(turn.key);
  };
  const kind = new Kind("burst", { initial: () => 0 });
  const methods = [kind.method("plain", block), kind.method("late", async (turn) => block(await sleep(200, turn)))];
  const plan = kind.method("plan", (turn, first) => {
    for (let at = first; at < first + TIMERS / 2; at++) turn.schedule({ afterMs: 500 }, methods[at % 2], `key ${at}`);
  });
  const add = kind.method("add", (turn) => ++turn.state);

  const processes = new Processes(t, {});
  const { managers } = await processes.dev(`${BIN}/shard-manager`, ["dev", "--bare", "--shards", 8]);
  const [port, store, lost] = [await freePort(), `sqlite:${processes.folder}/test.db`, []];
  const handler = { onAssigned() {}, onLost: (_, why) => lost.push(why) };
  const shards = await join(managers, { address: `127.0.0.1:${port}`, store, kinds: [kind], handler, stopDrainMs: 0 });
  const server = new ShardMiddleware(shards).attach(createServer()).listen(port, "127.0.0.1");
  try {
    await processes.until("all shards", () => shards.held().length === 8);
    await Promise.all([plan.call("a", 0), plan.call("b", TIMERS / 2)]);
    let slowestMs = 0;
    for (let calls = 0; done.size < TIMERS; calls++) {
      const due = performance.now() + 100;
      await sleep(100, undefined, { signal: t.signal });
      await add.call(`key ${(calls * 7) % TIMERS}`);
      slowestMs = Math.max(slowestMs, Math.round(performance.now() - due));
      assert.ok(slowestMs < 3000, `a call took ${slowestMs} ms`);
    }
    t.diagnostic(`the slowest call took ${slowestMs} ms`);
    assert.deepEqual(lost, []);
  } finally {
    await shards.leave();
    server.close();
  }
});
