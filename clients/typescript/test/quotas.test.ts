import assert from "node:assert/strict";
import { test } from "node:test";
import { gate, kit } from "./support.js";

const EXHAUSTED = { name: "QuotaError", code: "QUOTA_EXHAUSTED" };

test("a reservation spends what was used, all if it is released, and nothing if it is cancelled", async () => {
  const { cluster, shards } = kit();
  cluster.defineQuota("tokens", { capacity: 10, whenExhausted: "reject" });
  (await shards.quotas.reserve("tokens", 10)).cancel();
  (await shards.quotas.reserve("tokens", 10)).used(3);
  (await shards.quotas.reserve("tokens", 2)).release();
  await assert.rejects(shards.quotas.reserve("tokens", 6), EXHAUSTED);
  await shards.quotas.reserve("tokens", 5);
  await assert.rejects(shards.quotas.reserve("other"), { code: "QUOTA_UNKNOWN" });
});

test("a caller that stops waiting for a slot leaves its place to the next", async () => {
  const { cluster, shards } = kit();
  cluster.defineQuota("jobs", { concurrency: 1 });
  const slot = await shards.quotas.reserve("jobs");
  await assert.rejects(shards.quotas.reserve("jobs", 1, { timeoutMs: 0 }), { name: "QuotaError" });
  const impatient = new AbortController();
  const first = shards.quotas.reserve("jobs", 1, { signal: impatient.signal });
  const second = shards.quotas.reserve("jobs", 1, { timeoutMs: 30_000 });
  impatient.abort();
  await assert.rejects(first, { name: "AbortError" });
  slot[Symbol.dispose]();
  await second;
});

test("slots are lost with the lease, and what was granted of a rate is not", async () => {
  const { cluster, shards } = kit();
  cluster.defineQuota("jobs", { concurrency: 1 });
  cluster.defineQuota("calls", { perSecond: 1, burst: 1 });
  const [slot, call] = [await shards.quotas.reserve("jobs"), await shards.quotas.reserve("calls")];
  const job = assert.rejects(
    slot.guard(() => gate().opened),
    { code: "QUOTA_LOST" },
  );
  const waiting = assert.rejects(shards.quotas.reserve("jobs"), { code: "SHARDING_NOT_READY" });
  cluster.freeze();
  assert.deepEqual([slot.lost.aborted, call.lost.aborted], [true, false]);
  await Promise.all([cluster.thaw(), job, waiting]);
});
