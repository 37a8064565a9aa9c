import assert from "node:assert/strict";
import { test } from "node:test";
import { join } from "leasehold";
import { add, type Counter, counters } from "./objects.js";

const MIB = 1024 * 1024;

test("K10: what JSON would change is refused by its path, and nothing is stored", async () => {
  const { objects } = await counters();
  const circular: unknown[] = [];
  circular.push(circular);
  const values = [NaN, Infinity, 1n, new Map(), new Set(), new Date(), Int8Array.of(1), add, [undefined], circular];
  for (const extra of [...values, { [Symbol.iterator]: 1 }]) {
    const turn = objects.open("a", ({ state }) => Object.assign(state, { count: 1, extra }));
    await assert.rejects(turn, { code: "INVALID_STATE", message: /state\.extra/ });
    const result = objects.open("a", (turn) => [add(turn), extra], { idempotencyKey: "r" });
    await assert.rejects(result, { code: "INVALID_STATE", message: /result\[1\]/ });
  }
  assert.deepEqual(await objects.read("a"), { count: 0 });
});

test("K10: a state has 4 MiB at most, a result 1 MiB, and an alarm is a Date before the year 10000", async () => {
  const { shards, move } = await counters();
  const texts = shards.objects("text", { initial: () => "" });
  const set = (fields: object) => texts.open("a", (turn) => Object.assign(turn, fields));
  const largest = "é".repeat(2 * MIB - 1);
  await set({ state: largest });
  await assert.rejects(set({ state: `${largest}x` }), { code: "INVALID_STATE", message: /^state: .*4194305/ });
  await assert.rejects(
    texts.open("a", () => "x".repeat(MIB), { idempotencyKey: "r" }),
    /result: .*1048578/,
  );
  for (const alarm of [5, undefined, new Date(NaN), new Date(-1), new Date(Date.UTC(10_000, 0))]) {
    await assert.rejects(set({ state: "", alarm }), { code: "INVALID_STATE", message: /^alarm: / });
  }
  await move();
  assert.ok((await texts.read("a")) === largest);
});

test("K10: a codec stores JSON or bytes", async () => {
  const { shards, move } = await counters();
  const sets = shards.objects("set", {
    initial: () => new Set<string>(),
    codec: { encode: (set) => [...set], decode: (list) => new Set(list) },
  });
  const lists = shards.objects<number[], Uint8Array>("bytes", {
    initial: () => [1],
    codec: { encode: (list) => Buffer.from(list), decode: ({ buffer }) => [...new Uint8Array(buffer)] },
  });
  await sets.open("a", ({ state }) => state.add("\0\ud800"));
  await lists.open("a", ({ state }) => state.push(255));
  await lists.open("empty", ({ state }) => state.pop());
  await move();
  assert.deepEqual([await sets.read("a"), await lists.read("a")], [new Set(["\0\ud800"]), [1, 255]]);
  assert.deepEqual(await lists.read("empty"), []);
});

test("K10: a row that cannot be decoded fails its own key, and is not overwritten", async () => {
  let unreadable = -1;
  const decode = (count: number): Counter => (count === unreadable ? assert.fail("too new") : { count });
  const { objects, move } = await counters({ codec: { encode: ({ count }) => count, decode } });
  await Promise.all([objects.open("a", add), objects.open("a", add)]);
  unreadable = 2;
  const calls = [objects.read("a"), objects.watch("a").next(), objects.open("a", (turn) => turn.delete())];
  await Promise.all(calls.map((call) => assert.rejects(call, { code: "INVALID_STATE", message: /too new/ })));
  assert.equal(await objects.open("b", add), 1);
  unreadable = -1;
  await move();
  assert.deepEqual(await objects.read("a"), { count: 2 });
});

test("a bad key or option of a call is refused by name", async () => {
  const { objects } = await counters();
  for (const key of ["", "é".repeat(513), "a\0", "\ud800", 7] as string[]) {
    const calls = [objects.read(key), objects.watch(key).next(), objects.open(key, add)];
    await Promise.all(calls.map((call) => assert.rejects(call, { code: "INVALID_FIELD", message: /^key: / })));
    await assert.rejects(objects.open("a", add, { idempotencyKey: key }), { status: 400, message: /^idempotencyKey/ });
  }
  for (const options of ["r", { idempotency_key: "r" }]) {
    await assert.rejects(objects.open("a", add, options as never), /expected { idempotencyKey }/);
  }
  await assert.rejects(objects.watch("a", AbortSignal.abort() as never).next(), /expected { signal }/);
  assert.equal(await objects.open("é".repeat(512), add, { idempotencyKey: "r".repeat(256) }), 1);
});

test("a bad kind or option is refused by name, without the store's password", async () => {
  const { shards } = await counters();
  const initial = () => 0;
  assert.throws(() => shards.objects("counter", { initial }), /declared already/);
  assert.throws(() => shards.objects("a b", { initial }), /kind: /);
  const ofRows = { parse: {}, migrate: 1, strict: "yes", storeInitial: 1 };
  const wrong = { initial: {}, codec: {}, onAlarm: 1, maxAlarms: 0, on_alarm: add, ...ofRows };
  for (const [name, value] of Object.entries(wrong)) {
    const message = new RegExp(`^(options: ')?${name}`);
    assert.throws(() => shards.objects("new", { initial, [name]: value }), { code: "INVALID_OPTION", message });
  }
  await assert.rejects(counters({}, { cacheBytes: -1 }), /cacheBytes: /);
  const store = new URL("postgres://app:secret@db.invalid/shop") as never;
  await assert.rejects(join(null, { name: "a", store }), { message: /^store: (?!.*secret)/s });
});
