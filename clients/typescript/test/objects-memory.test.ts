import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { NotMine } from "leasehold";
import { add, counters, slowTurn } from "./objects.js";

const STATE_BYTES = '{"count":1}'.length;

for (const limit of [{ cacheObjects: 2 }, { cacheBytes: 2 * STATE_BYTES }]) {
  test(`K8: beyond ${Object.keys(limit)}, the object that was used longest ago leaves`, async () => {
    const { objects, metric } = await counters({}, limit);
    for (const key of "abcde") {
      await objects.open(key, add);
      await objects.read("a");
    }
    assert.deepEqual(await Promise.all(["cached", "cached_bytes", "evictions_total"].map(metric)), [
      2,
      2 * STATE_BYTES,
      3,
    ]);
    assert.deepEqual(await objects.read("b"), { count: 1 });
  });
}

test("K8: idle objects leave, those in use stay, and none outlives its assignment", async () => {
  const { objects, cluster, metric } = await counters({}, { cacheIdleMs: 1000 });
  const { finish } = await slowTurn(objects);
  await objects.watch("watched").next();
  await objects.read("idle");
  await cluster.advance(999);
  assert.equal(await metric("cached"), 3);
  await cluster.advance(1);
  assert.equal(await metric("cached"), 2);
  finish();
  await cluster.revoke(0);
  assert.deepEqual([await metric("cached"), await metric("cached_bytes")], [0, 0]);
});

test("K8: without a cache, turns still run one at a time", async () => {
  const { objects, metric } = await counters({}, { cacheObjects: 0 });
  assert.deepEqual(await Promise.all([..."abab"].map((key) => objects.open(key, add))), [1, 1, 2, 2]);
  assert.equal(await metric("cached"), 0);
});

test("K8: a slow watcher skips states, and holds up no turn or hand-over", async () => {
  const { objects, cluster } = await counters();
  const [slow, waiting] = [objects.watch("a"), objects.watch("a")];
  assert.deepEqual((await slow.next()).value, { count: 0 });
  for (let count = 0; count < 3; count++) await objects.open("a", add);
  for (const states of [slow, waiting]) assert.deepEqual((await states.next()).value, { count: 3 });
  const last = waiting.next();
  assert.equal(await cluster.revoke(0), "HANDED_OVER");
  assert.deepEqual([(await last).done, (await slow.next()).done], [true, true]);
  await assert.rejects(objects.watch("a").next(), NotMine);
});

test("a watch frees its object at a break or at its signal, whether it loads, waits or is not read", async () => {
  const { objects, metric } = await counters({}, { cacheObjects: 0 });
  const controller = new AbortController();
  const { signal } = controller;
  for await (const _ of objects.watch("left", { signal })) break;
  assert.equal(getEventListeners(signal, "abort").length, 0);
  const waiting = objects.watch("waiting", { signal });
  await Promise.all([waiting.next(), objects.watch("unread", { signal }).next()]);
  const ends = [waiting.next(), objects.watch("loading", { signal }).next()];
  controller.abort(new Error("gone"));
  for (const end of [...ends, objects.watch("late", { signal }).next()]) assert.equal((await end).done, true);
  assert.deepEqual([await objects.read("loading"), await metric("cached")], [{ count: 0 }, 0]);
});
