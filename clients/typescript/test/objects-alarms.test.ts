import assert from "node:assert/strict";
import { test } from "node:test";
import { counters } from "./objects.js";
import { SHORT_GRACE, turns } from "./serving.js";
import { gate, LONG_MS, until } from "./support.js";

/** `fired` has the key and the time of each call. `set` takes a time since the start. */
async function alarms(callback: (key: string, signal: AbortSignal) => unknown, graceMs = LONG_MS) {
  const fired: string[] = [];
  const onAlarm = (key: string, signal: AbortSignal): unknown => {
    fired.push(`${key}@${kit.objects.now().getTime() - start}`);
    return callback(key, signal);
  };
  const kit = await counters({ onAlarm, maxAlarms: 2 }, { graceMs });
  const start = kit.objects.now().getTime();
  const set = (key: string, ms: number | null) =>
    kit.objects.open(key, (turn) => {
      turn.alarm = ms === null ? null : new Date(start + ms);
    });
  return { ...kit, fired, set };
}

test("K7: an alarm that a turn sets during the callback stays, even at the same time", async () => {
  const times = [100, 300];
  const { cluster, fired, set } = await alarms((key): unknown => times.length && set(key, Number(times.shift())));
  await set("a", 100);
  await cluster.advance(1000);
  assert.deepEqual(fired, ["a@100", "a@100", "a@300"]);
});

test("K7: an alarm that is cleared while it waits for the turn does not fire", async () => {
  const { objects, cluster, fired, set } = await alarms(() => {});
  await set("a", 0);
  const clearing = objects.open("a", (turn) => turns().then(() => Object.assign(turn, { alarm: null })));
  await Promise.all([clearing, cluster.advance(0)]);
  assert.deepEqual(fired, []);
});

test("K7: a failure is logged and backs off for its object alone, and the shard stays", async () => {
  const { cluster, shards, fired, set, logs } = await alarms((key) => assert.equal(key, "good"));
  await Promise.all([set("bad", 0), set("good", 5)]);
  await cluster.advance(3000);
  assert.deepEqual([fired, shards.held().length], [["bad@0", "good@5", "bad@1000", "bad@3000"], 1]);
  assert.match(String(logs[0]), /^error .*counter "bad" failed/);
});

test("K7: at most maxAlarms run, and those that return during a hand-over are cleared", async () => {
  const { opened, open } = gate();
  const { cluster, fired, set } = await alarms(() => opened);
  for (const key of "abc") await set(key, 0);
  const advancing = cluster.advance(0);
  await until(() => fired.length === 2);
  await Promise.all([cluster.revoke(0), turns().then(open), advancing]);
  await cluster.advance(5);
  await cluster.assign(0);
  await cluster.advance(0);
  assert.deepEqual(fired, ["a@0", "b@0", "c@5"]);
});

for (const step of ["lose", "revoke"] as const) {
  test(`K7, case 91: an alarm that ${step} cuts short runs at the next owner, and once cleared never again`, async () => {
    const signals: AbortSignal[] = [];
    const hangOnce = (_: string, signal: AbortSignal) => signals.push(signal) === 1 && gate().opened;
    const { cluster, fired, set, logs } = await alarms(hangOnce, SHORT_GRACE.graceMs);
    await set("a", 0);
    await Promise.all([cluster.advance(0), until(() => fired.length).then<unknown>(() => cluster[step](0))]);
    for (let owner = 0; owner < 2; owner++) {
      await cluster.assign(0);
      await cluster.advance(LONG_MS);
      await cluster.lose(0);
    }
    assert.deepEqual([fired, signals[0]?.aborted, logs], [["a@0", "a@0"], true, []]);
  });
}
