/** All objects of a kind: their keys, and the runs of `objects migrate`. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { z } from "zod";
import { COMMITTED, result, scripted } from "./scripted-runs.js";

/** Begins the migration of a cart that has the row `json`. */
async function migrating(t: TestContext, json?: string) {
  const kit = await scripted(t);
  kit.shards.objects("cart", {
    initial: () => ({ items: 0, note: "" }),
    storeInitial: true,
    parse: z.object({ items: z.number(), note: z.string().default("") }).parse,
    migrate: ({ count, ...others }) => ({ items: count, ...others, cents: others.cents && 100 * others.cents }),
  });
  kit.send(kit.run(1, "#migrate", [], { kind: "cart", message: true }));
  await kit.expect("load", { type: "object", version: json ? 4 : 0, json, alarm: json && 5 });
  return kit;
}

test("J11: a migration stores what migrate returns, with unknown fields, and changes nothing else", async (t) => {
  const { expect, ran, send, run } = await migrating(t, '{"count":2,"newer":true}');
  const { json, runs, alarm } = await expect("commit", COMMITTED);
  assert.deepEqual([json, alarm], ['{"items":2,"newer":true}', undefined]);
  assert.deepEqual([runs.length, runs[0].run, runs[0].outcome], [1, 1, result(true)]);
  send(run(2, "#migrate", [], { kind: "cart", message: true }));
  assert.deepEqual(await ran(2), { 1: result(true), 2: result(false) });
});

for (const [what, json, verdict] of [
  ["an object without a row", undefined, result(false)],
  ["a state that is only written differently", '{"newer": 1, "items": 2.0}', result(false)],
  ["a state that stays unreadable", '{"count":"two"}', "INVALID_STATE"],
  ["a state that each migration would change again", '{"items":2,"cents":1}', "INVALID_STATE"],
  ["a state on which migrate throws", "null", "INVALID_STATE"],
]) {
  test(`J11: a migration commits nothing for ${what}`, async (t) => {
    assert.deepEqual(await (await migrating(t, json)).ran(1), { 1: verdict });
  });
}

test("J11: a kind without migrate is unchanged, and one that is not declared is refused", async (t) => {
  const { send, run, ran } = await scripted(t);
  send(run(1, "#migrate", [], { message: true }), run(2, "#migrate", [], { kind: "cart", message: true }));
  assert.deepEqual(await ran(2), { 1: result(false), 2: "UNKNOWN_METHOD" });
});

test("J11: keys names a bad option, and is asked again on the next connection", async (t) => {
  const { kind, expect, holder, greet } = await scripted(t);
  for (const limit of [0, 1001, 1.5]) await assert.rejects(kind.keys({ limit }), { name: "NotRun", message: /^limit/ });
  await assert.rejects(kind.keys({ after: "a\0" }), /after: it has a NUL/);
  await assert.rejects(kind.keys({ timeoutMs: 0 }), /timeoutMs: 0/);
  await assert.rejects(kind.keys("a" as never), /expected { after, limit, timeoutMs }/);
  const listing = kind.keys({ after: null });
  const { line: _, ...asked } = await expect("keys");
  assert.deepEqual(asked, { type: "keys", kind: "counter", limit: 100, timeout_ms: 30_000 });
  holder.objects.socket?.destroy();
  await greet();
  await expect("keys", { type: "keys", keys: ["a"] });
  assert.deepEqual(await listing, ["a"]);
});
