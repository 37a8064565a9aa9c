/** All objects of a kind: their keys, and the runs of `objects migrate`. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import type { KindOptions } from "leasehold";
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
  assert.deepEqual([json, alarm], ['{"items":2,"note":"","newer":true}', undefined]);
  assert.deepEqual([runs.length, runs[0].run, runs[0].outcome], [1, 1, result(true)]);
  send(run(2, "#migrate", [], { kind: "cart", message: true }));
  assert.deepEqual(await ran(2), { 1: result(true), 2: result(false) });
});

for (const [what, json, verdict] of [
  ["an object without a row", undefined, result(false)],
  ["a state that is only written differently", '{"newer": 1, "note": "", "items": 2.0}', result(false)],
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

/** Begins a built-in method on a user that has the row `json`. */
async function running<T>(t: TestContext, options: KindOptions<T>, json?: string, states?: string[]) {
  const kit = await scripted(t);
  kit.shards.objects("user", options);
  const method = states ? "#would_migrate" : "#migrate";
  kit.send(kit.run(1, method, states ? [states] : [], { kind: "user", message: true }));
  await kit.expect("load", { type: "object", version: json ? 4 : 0, json });
  return kit;
}

const nameIn = (row: unknown) => z.object({ name: z.string() }).parse(row).name;
const ONLY_NAME = { initial: () => "", codec: { encode: (name: string) => ({ name }), decode: nameIn } };
const WITH_NONCE = {
  initial: () => "",
  codec: { encode: (name: string) => ({ name, nonce: randomUUID() }), decode: nameIn },
};

test("X11: a default that varies is stored once", async (t) => {
  const { parse } = z.object({ id: z.string().default(() => randomUUID()) });
  const { expect, ran, send, run } = await running(t, { initial: () => parse({}), parse }, "{}");
  const { json } = await expect("commit", COMMITTED);
  assert.equal(JSON.parse(json).id.length, 36);
  send(run(2, "#migrate", [], { kind: "user", message: true }));
  assert.deepEqual(await ran(2), { 1: result(true), 2: result(false) });
});

for (const [what, options, json, verdict] of [
  ["a nonce is no change", WITH_NONCE, '{"name":"a","nonce":"0"}', result(false)],
  ["a codec that never settles fails the migration", WITH_NONCE, '{"name":"a"}', "INVALID_STATE"],
  ["a field that only the codec drops fails the migration", ONLY_NAME, '{"name":"a","age":1}', "INVALID_STATE"],
] as const) {
  test(`X11: ${what}`, async (t) => {
    assert.deepEqual(await (await running<string>(t, options, json)).ran(1), { 1: verdict });
  });
}

for (const [what, state, verdict] of [
  ["passes a state that only cannot be migrated", '{"name":"a","age":1}', result([false, true])],
  ["fails for a state that cannot be decoded", "{}", "INVALID_STATE"],
] as const) {
  test(`X11: a dry run ${what}`, async (t) => {
    const { ran } = await running(t, ONLY_NAME, undefined, ['{"name":"a"}', state]);
    assert.deepEqual(await ran(1), { 1: verdict });
  });
}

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
