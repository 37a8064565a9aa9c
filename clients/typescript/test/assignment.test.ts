import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Fenced } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { gate, kit, LONG_MS, recorder, until } from "./support.js";

const SHORT_GRACE_MS = 40;

test("a hand-over waits for running calls, admits no new ones, and then flushes", async () => {
  const { cluster, shards, events } = kit();
  const lease = await cluster.assign(0);
  const { opened, open } = gate();
  const call = shards.enter("a", () => opened.then(() => events.push("call ended")));
  const revoking = cluster.revoke(0);
  await assert.rejects(shards.acquire("a"), { reason: "HANDOFF_IN_PROGRESS" });
  assert.deepEqual([lease.ending.aborted, lease.over.aborted, shards.held()], [true, false, []]);
  open();
  await call;
  assert.equal(await revoking, "HANDED_OVER");
  assert.deepEqual(events, ["assigned 0@1", "call ended", "flushed state 0@1"]);
  assert.equal(lease.validForMs, 0);
});

test("a call that throws has left, and an entry that is released twice counts once", async () => {
  const { cluster, shards, events } = kit();
  await cluster.assign(0);
  await assert.rejects(
    shards.enter("a", () => assert.fail("mine")),
    /mine/,
  );
  const kept = await shards.acquire("a");
  {
    using entry = await shards.acquire("a");
    entry.release();
  }
  const revoking = cluster.revoke(0);
  await assert.rejects(shards.acquire("a", { patienceMs: 10 }));
  assert.deepEqual(events, ["assigned 0@1"]);
  kept.release();
  assert.equal(await revoking, "HANDED_OVER");
});

test("a loss is told at once beside a running call, ends guarded work, and flushes nothing", async () => {
  const { cluster, shards, events } = kit();
  const lease = await cluster.assign(0);
  const entry = await shards.acquire("a");
  const guarded = lease.guard(() => gate().opened);
  const losing = cluster.lose(0);
  await assert.rejects(guarded, { name: "LeaseOver", why: "LEASE_ENDED" });
  await until(() => events.length === 2);
  entry.release();
  await losing;
  assert.deepEqual(events, ["assigned 0@1", "lost 0@1 LEASE_ENDED"]);
});

test("an entry that outlasts the grace costs the flush, which is logged and counted", async () => {
  const { cluster, shards, events, logs } = kit({}, SHORT_GRACE_MS);
  await cluster.assign(0);
  await shards.acquire("a");
  assert.equal(await cluster.revoke(0), "GRACE_OVER");
  assert.deepEqual(events, ["assigned 0@1", "lost 0@1 GRACE_OVER"]);
  assert.match(logs.join("\n"), /^error .* without its flush.* waiting for a call/m);
  assert.match(await shards.metrics(), /unflushed_handovers_total 1$/m);
});

test("a service without a handler misses no flush", async () => {
  const { logger, logs } = recorder();
  const cluster = new TestShards(undefined, 1, { graceMs: SHORT_GRACE_MS, logger });
  await cluster.assign(0);
  await cluster.shards.acquire("a");
  assert.equal(await cluster.revoke(0), "GRACE_OVER");
  assert.doesNotMatch(logs.join("\n"), /without its flush/);
  assert.match(await cluster.shards.metrics(), /unflushed_handovers_total 0$/m);
});

test("a flush that throws is a loss", async () => {
  const { cluster, events, logs } = kit({ onRevoked: () => Promise.reject(new Error("disk full")) });
  await cluster.assign(0);
  assert.equal(await cluster.revoke(0), "CALLBACK_FAILED");
  assert.equal(events.at(-1), "lost 0@1 CALLBACK_FAILED");
  assert.match(logs.join("\n"), /without its flush.*disk full/);
});

test("a load that throws refuses the shard with that text, and is no loss", async () => {
  const { cluster, events } = kit({ onAssigned: () => Promise.reject(new Error("no database")) });
  await assert.rejects(cluster.assign(0), { why: "REFUSED" });
  assert.equal(await cluster.givenBack(0), "no database");
  assert.deepEqual(events, []);
});

test("a shard that moves while it loads has its load broken off", async () => {
  const begun = gate();
  const { cluster, events, logs } = kit({
    onAssigned(lease) {
      begun.open();
      return sleep(LONG_MS, "", { signal: lease.ending });
    },
  });
  const assigning = assert.rejects(cluster.assign(0), { why: "MOVED_WHILE_LOADING" });
  await begun.opened;
  await Promise.all([cluster.revoke(0), assigning]);
  assert.deepEqual([events, logs], [["lost 0@1 MOVED_WHILE_LOADING"], []]);
});

test("a fenced write loses the shard, which comes back above the recorded epoch", async () => {
  const { cluster, events } = kit();
  const lease = await cluster.assign(0);
  await assert.rejects(
    lease.write(() => Promise.reject(new Fenced(2n ** 60n))),
    Fenced,
  );
  assert.equal((await cluster.assign(0)).epoch, 2n ** 60n + 1n);
  assert.equal(events[1], "lost 0@1 FENCED");
});

test("a task hears the hand-over begin and has ended before the flush", async () => {
  const { cluster, events } = kit();
  const lease = await cluster.assign(0);
  const listening = gate();
  lease.spawn(async (signal) => {
    listening.open();
    await once(lease.ending, "abort");
    await sleep(1);
    events.push(`task ended, cancelled: ${signal.aborted}`);
  });
  await listening.opened;
  await cluster.revoke(0);
  assert.deepEqual(events.slice(1), ["task ended, cancelled: false", "flushed state 0@1"]);
});

test("a task that ignores the hand-over is cancelled at half the grace, and the flush follows", async (t) => {
  const { cluster, logs } = kit();
  const lease = await cluster.assign(0);
  let cancelled: AbortSignal | undefined;
  lease.spawn((signal) => {
    cancelled = signal;
    return once(signal, "never", { signal });
  });
  const signal = await until(() => cancelled);
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const revoking = cluster.revoke(0);
  t.mock.timers.tick(LONG_MS * 0.4);
  assert.equal(signal.aborted, false);
  t.mock.timers.tick(LONG_MS * 0.1);
  assert.equal(await revoking, "HANDED_OVER");
  assert.match(logs.join("\n"), /^warn .*outlasted half the grace[^\n]*$/);
});

test("a task that throws gives the shard back in order", async () => {
  const { cluster, events } = kit();
  (await cluster.assign(0)).spawn(() => assert.fail("broken"));
  assert.equal(await cluster.givenBack(0), "a task failed: broken");
  assert.equal(events.at(-1), "flushed state 0@1");
});

test("after a pause longer than the lease nothing is admitted or written", async () => {
  const { cluster, shards, events } = kit();
  const lease = await cluster.assign(0);
  cluster.freeze();
  await assert.rejects(shards.acquire("a"), { reason: "SHARDING_NOT_READY" });
  assert.deepEqual([shards.ready, events.length], [false, 1]);
  await assert.rejects(
    lease.write(() => assert.fail("it ran")),
    { why: "LEASE_ENDED" },
  );
  await cluster.thaw();
  assert.notEqual((await cluster.assign(0)).writer, lease.writer);
  assert.deepEqual(events, ["assigned 0@1", "lost 0@1 LEASE_ENDED", "assigned 0@3"]);
});

test("a patient call goes on when the shard is loaded, or has another owner", async () => {
  const { cluster, shards } = kit();
  const patient = (): Promise<string> => shards.enter("a", ({ state }) => state, { patienceMs: LONG_MS });
  assert.equal((await Promise.all([patient(), cluster.assign(0)]))[0], "state 0@1");
  await Promise.all([cluster.revoke(0), assert.rejects(patient(), { reason: "WRONG_OWNER" })]);
});

test("a prepared state is promoted, and one whose move was called off is dropped", async () => {
  const signals: AbortSignal[] = [];
  const { cluster, shards } = kit({
    onPrepare: (_, signal) => `read ${signals.push(signal)}`,
    onPromoted: (_, state) => `${state}, caught up`,
  });
  const state = (): Promise<string> => shards.enter("a", (entry) => entry.state);
  await cluster.prepare(0);
  await cluster.assign(0);
  assert.equal(await state(), "read 1, caught up");
  await cluster.revoke(0);
  await cluster.prepare(0);
  cluster.callOff(0);
  await cluster.assign(0);
  assert.deepEqual([await state(), signals.map(({ aborted }) => aborted)], ["state 0@3", [false, true]]);
});

test("a failed preparation is reported with its reason", async () => {
  const { cluster } = kit({ onPrepare: () => assert.fail("no replica") });
  await assert.rejects(cluster.prepare(0), /no replica/);
});

test("leaving flushes every shard", async () => {
  const { cluster, shards, events } = kit();
  await cluster.assign(0);
  await shards.leave();
  assert.deepEqual([events.at(-1), shards.ready], ["flushed state 0@1", false]);
});
