import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Handler } from "leasehold";
import { gate, LONG_MS, recorder, ScriptedHolder, until } from "./support.js";

async function joined(t: TestContext, overrides: Partial<Handler<string>> = {}) {
  const { handler, logger, events } = recorder(overrides);
  const holder = await new ScriptedHolder().listen(t);
  return { holder, events, shards: await holder.join({ handler, logger }) };
}

test("a shard is claimed from before its load until after its flush", async (t) => {
  const [load, flush] = [gate(), gate()];
  const { holder } = await joined(t, { onAssigned: () => load.opened.then(() => ""), onRevoked: () => flush.opened });
  const loading = await holder.answer({ own: { 0: 7 } });
  assert.deepEqual([loading.have, loading.loading], [{ 0: 7 }, [0]]);
  load.open();
  await holder.line("claim", (claim) => claim.loading.length === 0);
  assert.deepEqual((await holder.answer({ leaving: { 0: LONG_MS } })).have, { 0: 7 });
  flush.open();
  assert.deepEqual((await holder.line("claim", ({ have }) => !have[0])).fenced, {});
});

test("an epoch beyond 2^53 reaches the handler and the next claim exactly", async (t) => {
  const { holder, events } = await joined(t);
  await holder.answer({ own: { 0: "9007199254740993n" } });
  assert.deepEqual(events, ["assigned 0@9007199254740993"]);
  assert.match(holder.text, /"have":\{"0":9007199254740993\}/);
});

test("an answer's time counts from the line that it answers", async (t) => {
  const { holder, events } = await joined(t);
  const sent = performance.now();
  await until(() => performance.now() > sent + 50);
  await holder.answer({ own: { 0: 7 }, valid_ms: 50 });
  assert.deepEqual(events, []);
});

test("a silent holder costs the shard, which is never loaded again under that epoch", async (t) => {
  const { holder, events } = await joined(t);
  await holder.answer({ own: { 0: 7 } });
  await holder.answer({ own: { 0: 7 }, valid_ms: 100 });
  await holder.line("claim", ({ have }) => !have[0]);
  const claim = await holder.answer({ own: { 0: 7 } });
  assert.deepEqual([claim.have, claim.fenced], [{}, { 0: 7 }]);
  assert.deepEqual((await holder.answer({ own: { 0: 8 } })).fenced, {});
  assert.deepEqual(events, ["assigned 0@7", "lost 0@7 LEASE_ENDED", "assigned 0@8"]);
});

test("a fresh answer does not revive a lease that ended during a pause", async (t) => {
  const { holder, events, shards } = await joined(t);
  await holder.answer({ own: { 0: 7 } });
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + LONG_MS);
  shards.unfit("to send a claim");
  await holder.line("claim", ({ unfit }) => unfit);
  assert.deepEqual((await holder.answer({ own: { 0: 7 }, resumed: [] })).fenced, { 0: 7 });
  assert.deepEqual(events, ["assigned 0@7", "lost 0@7 LEASE_ENDED"]);
});

test("a new epoch is loaded only after the calls of the old one have ended", async (t) => {
  const { holder, events, shards } = await joined(t);
  await holder.answer({ own: { 0: 7 } });
  const entry = await shards.acquire("a");
  assert.deepEqual((await holder.answer({ own: { 0: 9 } })).have, { 0: 7 });
  entry.release();
  await holder.line("claim", ({ have }) => have[0] === 9);
  assert.deepEqual(events, ["assigned 0@7", "lost 0@7 EPOCH_CHANGED", "assigned 0@9"]);
});

test("a refusal is reported while the holder lists the shard, and not as a floor", async (t) => {
  const { holder } = await joined(t, { onAssigned: () => assert.fail("no room") });
  await holder.answer({ own: { 0: 7 } });
  const { refuse, fenced } = await holder.answer({ own: { 0: 7 } });
  assert.deepEqual([refuse, fenced], [{ 0: { epoch: 7, why: "no room" } }, {}]);
  assert.deepEqual((await holder.answer({})).refuse, {});
});

test("claims carry calls, costs, failed writes and fitness", async (t) => {
  const { holder, shards } = await joined(t);
  await holder.answer({ own: { 0: 7 } });
  await shards.enter("a", async ({ lease }) => {
    lease.addCost(4);
    await assert.rejects(lease.write(() => assert.fail("down")));
  });
  shards.unfit("no disk");
  const claim = await holder.line("claim", ({ unfit }) => unfit === "no disk");
  assert.deepEqual([claim.calls, claim.failed_writes, shards.ready], [{ 0: 5 }, 1, false]);
});

test("a broken connection changes nothing, and another holder loses every shard", async (t) => {
  const { holder, events, shards } = await joined(t);
  const reconnect = async (): Promise<void> => {
    holder.lines.length = 0;
    holder.socket?.destroy();
    await holder.line("claim");
  };
  await holder.answer({ own: { 0: 7 } });
  await reconnect();
  assert.equal((await holder.line("claim")).seen, 2);
  assert.equal(shards.held().length, 1);
  holder.greeting.holder = "second";
  await reconnect();
  assert.equal((await holder.line("claim")).seen, 0);
  assert.deepEqual(events, ["assigned 0@7", "lost 0@7 LEASE_ENDED"]);
});

test("a call is refused as not ready if the holder does not say who owns the shard", async (t) => {
  const { shards } = await joined(t);
  await assert.rejects(shards.acquire("a"), { reason: "SHARDING_NOT_READY", status: 503 });
});

test("after leaving, a refused call still names the new owner", async (t) => {
  const { holder, shards } = await joined(t);
  const leaving = shards.leave();
  await holder.line("claim", ({ leave }) => leave);
  await holder.answer({ left: true, ready: false });
  await leaving;
  const owner = { name: "b", address: "b:1", epoch: 8n, tunnelled: false };
  const refused = assert.rejects(shards.acquire("a"), { status: 421, owner });
  const { line: to } = await holder.line("locate");
  holder.send({ type: "location", to, reason: "WRONG_OWNER", message: "", owner: { ...owner, epoch: 8 } });
  await refused;
});

test("a holder that cannot stay ends the membership with its code", async (t) => {
  const { holder, events, shards } = await joined(t);
  await holder.answer({ own: { 0: 7 } });
  holder.send({ type: "news of a later version" });
  holder.send({ type: "error", code: "REJECTED", message: "a newer process took the name" });
  await assert.rejects(shards.ended(), { name: "LeaseholdError", code: "REJECTED" });
  assert.equal(events.at(-1), "lost 0@7 LEASE_ENDED");
});
