/** The option `strict` of `join`, `connect` and the testkit. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, type JoinOptions, join, Kind, type KindOptions } from "leasehold";
import { type TestOptions, TestShards, withoutManager } from "leasehold/testkit";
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

/** Makes each mistake that a strict setting refuses, and names those that were refused. */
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

test("strict turns on strictValues of every kind, and strictIdempotency", async () => {
  assert.deepEqual(await refusedWith({}), []);
  assert.deepEqual(await refusedWith({ strict: true }), [...VALUES, "reuse"]);
});

test("an explicit strictValues or strictIdempotency wins over strict", async () => {
  assert.deepEqual(await refusedWith({ strict: true }, { strictValues: false }), ["reuse"]);
  assert.deepEqual(await refusedWith({ strict: true, strictIdempotency: false }), VALUES);
  assert.deepEqual(await refusedWith({ strict: false }, { strictValues: true }), VALUES);
});

test("strict refuses a turn that would lose an unknown field, unless the kind says otherwise", async () => {
  for (const strict of [undefined, false]) {
    const { shards } = await running([], { strict: true });
    const parse = z.object({ items: z.array(Item) }).parse;
    let read = (stored: unknown) => stored as ReturnType<typeof parse>;
    const carts = shards.objects("cart", { initial: () => ({ items: [] }), parse: (stored) => read(stored), strict });
    await carts.open("a", ({ state }) => state.items.push(EXTRA, { ...EXTRA, name: "mate" }));

    // From here on, the process is an older release, which does not know the colour.
    read = parse;
    const rebuilding = carts.open("a", ({ state }) => {
      state.items = state.items.map(({ name }) => ({ name: name.toUpperCase() }));
    });
    await (strict === false ? rebuilding : assert.rejects(rebuilding, /it would lose .*colour/));
  }
});

test("join with strict asks the holder for strict idempotency, unless that is off or there is no store", async (t) => {
  const store = "sqlite:unused";
  const cases: [JoinOptions<string>, boolean | undefined][] = [
    [{ name: "a", store }, true],
    [{ name: "b", store, strictIdempotency: false }, false],
    [{ name: "c" }, undefined],
  ];
  for (const [options, expected] of cases) {
    const holder = await new ScriptedHolder().listen(t);
    await holder.join({ ...options, strict: true, logger: recorder().logger });
    const sent = (await holder.line("hello")).options;
    assert.deepEqual([sent.strict_idempotency, sent.strict], [expected, undefined]);
  }
});

test("an executor and a worker with strict refuse an argument that would lose a field", async (t) => {
  const refusal = { code: "INVALID_ARGUMENT", message: /colour/ };
  const options = { store: "sqlite:unused", strict: true, logger: recorder().logger };

  const ofExecutor = shop();
  const holder = await new ScriptedHolder().listen(t);
  await holder.join({ ...options, strictIdempotency: false, kinds: [ofExecutor.kind] });
  await assert.rejects(ofExecutor.put.with({ timeoutMs: 1 }).call("a", EXTRA), refusal);

  const ofWorker = shop();
  const hello = await (await new ScriptedHolder().listen(t)).worker(t, () =>
    connect("m:1", { ...options, kinds: [ofWorker.kind] }),
  );
  assert.doesNotMatch(JSON.stringify(hello), /strict/);
  await assert.rejects(ofWorker.put.call("a", EXTRA), refusal);
});

test("withoutManager keeps the strict of join and of connect", async () => {
  const options = { store: "sqlite:unused", strict: true };
  for (const start of [
    (kind: Kind<{ name: string }>) => join("m:1", { ...options, name: "a", kinds: [kind] }),
    (kind: Kind<{ name: string }>) => connect("m:1", { ...options, kinds: [kind] }),
  ]) {
    const { kind, put } = shop();
    await withoutManager<unknown>(() => start(kind as never));
    await assert.rejects(put.call("a", EXTRA), { code: "INVALID_ARGUMENT" });
  }
});

test("strict must be true or false", async () => {
  const strict = "yes" as never;
  await assert.rejects(join("m:1", { name: "a", strict }), /strict: .*expected true or false/);
  assert.throws(() => new TestShards(undefined, 1, { strict }), /strict: expected true or false/);
});
