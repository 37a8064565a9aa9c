import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { LONG_MS, recorder, ScriptedHolder } from "./support.js";

const SHARDS = 1024;
const each = (value: number) => Object.fromEntries(Array.from({ length: SHARDS }, (_, shard) => [shard, value]));

test("many shards are loaded and handed over in batches, but stop admitting at once", async (t) => {
  let admitting = 0;
  const { handler, logger, events } = recorder({
    onRevoked(lease) {
      admitting += lease.shards.held().length;
      events.push("flushed");
    },
  });
  const holder = await new ScriptedHolder().listen(t);
  await holder.join({ handler, logger });
  for (const sets of [{ own: each(7) }, { leaving: each(LONG_MS) }]) {
    events.length = 0;
    const answered = holder.answer(sets);
    while (events.length < SHARDS) {
      const before = events.length;
      await nextTurn(undefined, { signal: t.signal });
      assert.ok(events.length - before <= SHARDS / 4, `${events.length - before} callbacks in one turn`);
    }
    await answered;
  }
  await holder.line("claim", ({ have }) => Object.keys(have).length === 0);
  assert.equal(admitting, 0);
});

test("a shard that is taken back before its batch is never loaded", async (t) => {
  const { handler, logger, events } = recorder();
  const holder = await new ScriptedHolder().listen(t);
  await holder.join({ handler, logger });
  const { line: to } = await holder.line("claim");
  holder.send({ type: "shards", answer: 2, to, valid_ms: LONG_MS, own: each(7) });
  await nextTurn();
  holder.send({ type: "shards", answer: 3, to, valid_ms: LONG_MS, own: { 1022: 7 } });
  await holder.line("claim", ({ seen, have }) => seen === 3 && Object.keys(have).join() === "1022");
  assert.ok(!events.includes("assigned 1023@7"));
});

test("a step of a drain looks only at the leases that it changes, and still claims them all", async (t) => {
  const { handler, logger } = recorder();
  const holder = await new ScriptedHolder().listen(t);
  const shards = await holder.join({ handler, logger });
  await holder.answer({ own: each(7) });
  await holder.line("claim", ({ have, loading }) => SHARDS - 1 in have && loading.length === 0);
  for (const lease of shards.held()) lease.addCost(7);
  await holder.answer({ own: each(7) });
  const get = t.mock.fn(() => 7n);
  for (const lease of shards.held().slice(1)) Object.defineProperty(lease, "epoch", { get });
  const { 0: _, ...own } = each(7);
  await holder.answer({ own, leaving: { 0: LONG_MS } });
  const { have, calls } = await holder.line("claim", (claim) => !(0 in claim.have));
  assert.deepEqual([have, calls, get.mock.callCount()], [own, own, 0]);
});
