/** No write is acknowledged and dropped, although no option is set (A1, A2). */

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, type JoinOptions, join, Kind, type KindOptions } from "leasehold";
import { type TestOptions, TestShards } from "leasehold/testkit";
import { z } from "zod";
import { running } from "./chat.js";
import { recorder, ScriptedHolder } from "./support.js";

const Item = z.object({ name: z.string() });
const EXTRA = { name: "tea", colour: "green" };
const VALUES = ["state", "entry", "argument", "message", "result"];

function shop(options: Partial<KindOptions<{ name: string }>> = {}) {
  const { parse } = Item;
  const kind = new Kind("item", { initial: () => ({ name: "" }), parse, entries: { all: { parse } }, ...options });
  const put = kind.method("put", { args: [Item] }, () => {});
  const get = kind.method("get", { result: Item }, () => EXTRA);
  return { kind, put, get };
}

/** Makes each mistake that would lose data, and names those that were refused. */
async function refusedWith(kit: TestOptions, options: Partial<KindOptions<{ name: string }>> = {}): Promise<string[]> {
  const { kind, put, get } = shop(options);
  await running([kind], kit);
  const once = put.with({ idempotencyKey: "1" });
  await once.call("a", { name: "first" });

  const mistakes = {
    state: () => kind.open("b", (turn) => void Object.assign(turn.state, EXTRA)),
    entry: () => kind.open("c", (turn) => turn.log("all").append(EXTRA)),
    argument: () => put.call("a", EXTRA),
    message: () => kind.open("a", (turn) => turn.send(put, "a", EXTRA)),
    result: () => get.call("a"),
    reuse: () => once.call("a", { name: "second" }),
  };
  const refused: string[] = [];
  for (const [name, make] of Object.entries(mistakes)) await make().catch(() => refused.push(name));
  return refused;
}

test("A2: strict is the default, and its options are still accepted", async () => {
  assert.deepEqual(await refusedWith({}), [...VALUES, "reuse"]);
  const refused = await refusedWith({ strict: true, strictIdempotency: true }, { strict: true, strictValues: true });
  assert.deepEqual(refused, [...VALUES, "reuse"]);
});

test("A1: a lax option is refused with the cure", async () => {
  const refusal = { code: "INVALID_OPTION", message: /^strict.*use migrate/ };
  for (const options of [{ strict: false }, { strictIdempotency: false }]) {
    await assert.rejects(join("m:1", { name: "a", ...options }), refusal);
    assert.throws(() => new TestShards(undefined, 1, options), refusal);
  }
  await assert.rejects(connect("m:1", { kinds: [], store: "sqlite:unused", strict: false }), refusal);
  for (const options of [{ strict: false }, { strictValues: false }]) assert.throws(() => shop(options), refusal);
});

test("join tells a holder of the last release to be strict, if there is a store", async (t) => {
  const cases: [JoinOptions<string>, boolean | undefined][] = [
    [{ name: "a", store: "sqlite:unused" }, true],
    [{ name: "b" }, undefined],
  ];
  for (const [options, expected] of cases) {
    const holder = await new ScriptedHolder().listen(t);
    await holder.join({ ...options, logger: recorder().logger });
    assert.equal((await holder.line("hello")).options.strict_idempotency, expected);
  }
});

test("A2: a worker refuses an argument that would lose a field", async (t) => {
  const { kind, put } = shop();
  const options = { store: "sqlite:unused", logger: recorder().logger, kinds: [kind] };
  await (await new ScriptedHolder().listen(t)).worker(t, () => connect("m:1", options));
  await assert.rejects(put.call("a", EXTRA), { code: "INVALID_ARGUMENT", message: /colour/ });
});

test("A2: a misspelt property of the turn fails it, and an assignment after its end throws", async () => {
  const { kind } = shop();
  await running([kind]);
  const misspelt = kind.open("a", (turn) => void Object.assign(turn, { stat: { name: "tea" } }));
  await assert.rejects(misspelt, { code: "INVALID_STATE", message: /^stat:/ });

  const ended = await kind.open("a", (turn) => turn);
  assert.throws(() => Object.assign(ended, { state: { name: "tea" } }), /read only property 'state'/);
  assert.throws(() => Object.assign(ended, { alarm: null }), /the turn is over/);
  assert.throws(() => ended.delete(), /the turn is over/);
});

test("A2: an object can be deleted with a bad state, or with a codec that adds a nonce", async () => {
  let nonce = 0;
  const codec = { encode: (state: unknown) => [state, nonce++], decode: (row: unknown) => Object(row)[0] };
  const sealed = new Kind<unknown>("sealed", { initial: () => 0, codec });
  const plain = new Kind<unknown>("plain", { initial: () => 0 });
  await running([sealed, plain]);
  for (const kind of [sealed, plain]) {
    await kind.open("a", (turn) => (turn.state = 1));
    await kind.open("a", (turn) => {
      turn.state = kind === plain ? new Date() : 2;
      turn.delete();
    });
    assert.equal(await kind.read("a"), 0);
  }
});

test("A2: an initial that reads a clock is stored by a method, and never by a read or a live load", async () => {
  let now = 1;
  const kind = new Kind("stamp", { initial: () => now });
  const look = kind.method("look", (turn) => turn.state);
  const live = kind.live({ load: (turn) => ({ since: turn.state }) });
  await running([kind]);

  now = 2;
  assert.equal(await look.call("a"), 2);
  now = 3;
  assert.deepEqual([await look.call("a"), await kind.read("b"), await live.use("b", (it) => it.since)], [2, 3, 3]);
  assert.deepEqual(await kind.keys(), ["a"]);
});
