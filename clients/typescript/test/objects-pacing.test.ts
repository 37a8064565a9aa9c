/** Pacing only delays: streams and abort signals work in busy tasks, messages and alarms as they do elsewhere. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { PassThrough, Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Kind, type TaskFailure } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { LONG_MS, recorder, until } from "./support.js";

const ITEMS = Array.from({ length: 20 }, (_, item) => item);
const READERS = 4;

const block = (ms: number) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

async function* produce(): AsyncGenerator<number> {
  for (const item of ITEMS) yield await sleep(item % 4, item);
}

/** Each gives the items to `take`. */
const READS: Record<string, (take: (item: number) => Promise<void>) => Promise<void>> = {
  "a stream under timeouts": async (take) => {
    const stream = new PassThrough({ objectMode: true, highWaterMark: 1 });
    const filled = pipeline(produce(), stream);
    for (let reads = 0; !stream.readableEnded; reads++) {
      assert.ok(reads < 100_000);
      const item = stream.read();
      if (item !== null) await take(item);
      else {
        const timeout = new AbortController();
        setTimeout(() => timeout.abort(), 1);
        await once(stream, "readable", timeout).catch((error) => assert.equal(error.name, "AbortError"));
      }
    }
    await filled;
  },
  "a web stream": async (take) => {
    for await (const item of Readable.toWeb(Readable.from(produce()))) await take(item);
  },
  "results that an abort follows": async (take) => {
    for (const item of ITEMS) {
      const controller = new AbortController();
      const result = sleep(1, item, controller);
      setTimeout(() => controller.abort(), 1);
      await take(await result);
      await assert.rejects(sleep(LONG_MS, null, controller), { name: "AbortError" });
    }
  },
};

for (const form of ["task", "message", "alarm"]) {
  for (const [name, read] of Object.entries(READS)) {
    test(`M15: a busy ${form} loses no item and no abort of ${name}`, async () => {
      const all: unknown[][] = [];
      const work = async (pass: (item: number) => unknown = (item) => item): Promise<void> => {
        const items: unknown[] = [];
        await read(async (item) => {
          block(2);
          items.push(await pass(item));
        });
        all.push(items);
      };
      const kind = new Kind("reader", { initial: () => 0, onAlarm: () => work() });
      const echo = kind.method("echo", (_, item: number) => item);
      const method = kind.method("method", async () => await work());
      const task = kind.task("task", { tries: 1 }, (it) => work((item) => it.call(echo, item)));
      const cluster = new TestShards(undefined, 1, { kinds: [kind] });
      await cluster.assignAll();
      for (let reader = 0; reader < READERS; reader++) {
        await kind.open(String(reader), (turn) => {
          if (form === "task") task.start(turn);
          else if (form === "message") turn.send(method, turn.key);
          else turn.alarm = turn.now();
        });
      }
      await cluster.advance(1);
      assert.deepEqual(all, Array(READERS).fill(ITEMS));
    });
  }
}

test("J12: in the testkit, a timeout pauses for a quota, and a spent budget uses a try", async () => {
  const [kind, events] = [new Kind("job", { initial: () => 0 }), [] as string[]];
  const then = kind.method("done", () => events.push("done"));
  const onFailure = kind.method("failed", (_, failure: TaskFailure) => events.push(failure.error));
  const work = kind.task("work", { tries: 1, timeoutMs: 5000, then, onFailure }, async () => {
    events.push("asks");
    (await cluster.shards.quotas.reserve("budget")).release();
  });
  const cluster = new TestShards(undefined, 1, { kinds: [kind], logger: recorder().logger });
  await cluster.assignAll();
  cluster.defineQuota("budget", { capacity: 1 });
  const all = await cluster.shards.quotas.reserve("budget");
  for (const key of ["a", "b"]) await kind.open(key, (turn) => work.start(turn));
  await until(() => events.length === 2);
  await cluster.advance(60_000, { waitForTasks: false });
  all.cancel();
  await cluster.deliver();
  assert.deepEqual(events.sort(), ["QuotaError", "asks", "asks", "done"]);
});
