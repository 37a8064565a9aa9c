import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import type { KindOptions, Turn } from "leasehold";
import { add, counters } from "./objects.js";

/** Both the schema's fields and, in a row, `new`, which says what record it belongs to. */
type Line = { sku: string; count: number; id?: number; new?: string };
type Payment = { type: string; number: string; new?: string };
type Order = { n: number; lines: Line[]; saved: Record<string, Line>; payment: Payment | null; new?: string };
type Block = (order: Order, turn: Turn<Order>) => unknown;

const parseLine = ({ sku, count, id }: Line): Line => Object.freeze({ sku, count, id });
const mapValues = <T>(lines: Order["saved"], convert: (line: Line) => T) =>
  Object.fromEntries(Object.entries(lines).map(([key, line]) => [key, convert(line)]));

/** Strips unknown keys, as zod does. */
function parse(stored: unknown): Order {
  const { n, lines, saved, payment } = stored as Order;
  assert(Number.isInteger(n) && (!payment || ["card", "voucher"].includes(payment.type)));
  const known = payment && { type: payment.type, number: payment.number };
  return { n, lines: lines.map(parseLine), saved: mapValues(saved, parseLine), payment: known };
}

const ROW: Order = {
  n: 0,
  new: "order",
  lines: [
    { sku: "a", count: 1, new: "a" },
    { sku: "b", count: 1, id: 7, new: "b" },
    { sku: "a", count: 1, new: "twin" },
  ],
  saved: { c: { sku: "c", count: 1, new: "c" } },
  payment: { type: "card", number: "1", new: "card" },
};
const CARRIED = { order: "order", lines: ["a", "b", "twin"], saved: { c: "c" }, payment: "card" };
const line = (order: Order, at: number): Line => order.lines[at] as Line;

/** Orders whose row a newer program has written. */
async function orders(options: Partial<KindOptions<Order>> = {}) {
  const { shards, logs } = await counters();
  let isNewer = false;
  const older = options.parse ?? parse;
  const either = (stored: unknown) => (isNewer ? (stored as Order) : older(stored));
  const initial = (): Order => ({ n: 0, lines: [], saved: {}, payment: null });
  const objects = shards.objects("order", { initial, ...options, parse: either });
  const asNewer = async <T>(work: () => Promise<T>): Promise<T> => {
    isNewer = true;
    return work().finally(() => (isNewer = false));
  };
  const put = (state: object) => asNewer(() => objects.open("a", (turn) => Object.assign(turn, { state })));
  const row = () => asNewer(() => objects.read("a"));
  const change = (block: Block = () => {}) =>
    objects.open("a", (turn) => {
      block(turn.state, turn);
      turn.state.n++;
    });
  const carried = async () => {
    const { new: order, lines, saved, payment } = await row();
    return { order, lines: lines.map((it) => it.new), saved: mapValues(saved, (it) => it.new), payment: payment?.new };
  };
  await put(ROW);
  return { objects, logs, put, row, change, carried };
}

test("K11: keys that parse strips follow their records", async () => {
  const cases: [Block, object][] = [
    [() => {}, {}],
    [(it, turn) => (turn.state = { ...it }), {}],
    [(it, turn) => (turn.state = structuredClone(it)), {}],
    [(it) => Object.assign(it.lines.reverse()[0] as Line, { count: 5 }), { lines: ["twin", "b", "a"] }],
    [(it) => (it.lines = it.lines.map((one) => ({ ...one, count: 2 })).reverse()), { lines: ["twin", "b", "a"] }],
    [(it) => (it.lines = structuredClone([...it.lines, line(it, 0)])), { lines: ["a", "b", "twin", undefined] }],
    [(it) => it.lines.unshift({ sku: "a", count: 1 }), { lines: [undefined, "a", "b", "twin"] }],
    [(it) => (it.lines[1] = { sku: "b", count: 2, id: 7 }), {}],
    [(it) => (it.payment = { type: "card", number: "2" }), {}],
    [(it) => (it.saved.d = it.lines.pop() as Line), { lines: ["a", "b"], saved: { c: "c", d: "twin" } }],
    [(it) => it.lines.shift(), { lines: ["b", "twin"] }],
    [(it) => (it.payment = null), { payment: undefined }],
  ];
  for (const [block, expected] of cases) {
    const { change, carried, logs } = await orders();
    await change(block);
    await change();
    assert.deepEqual([await carried(), logs], [{ ...CARRIED, ...expected }, []], String(block));
  }
});

test("K11: no other record gets them, and their loss is refused", async () => {
  const cases: [Block, string][] = [
    [(it) => (it.lines[0] = { sku: "d", count: 1 }), "lines[0]"],
    [(it) => it.lines.push(parseLine(it.lines.shift() as Line)), "lines[0]"],
    [(it) => (it.lines = structuredClone(it.lines.slice(1))), "lines[2]"],
    [(it) => (it.saved = { d: { sku: "c", count: 2 } }), "saved.c"],
    [(it) => (it.payment = { type: "voucher", number: "1" }), "payment"],
  ];
  for (const [block, path] of cases) {
    const { change, row } = await orders();
    await assert.rejects(change(block), (error: Error) => error.message.includes(`state.${path}.new`));
    assert.deepEqual(await row(), ROW);
  }
});

test("K11: removing one record and adding another is no loss", async () => {
  const d = (): Line => ({ sku: "d", count: 1 });
  const cases: [Block, object][] = [
    [(it) => it.lines.shift() && it.lines.push(d()), { lines: ["b", "twin", undefined] }],
    [(it) => (it.lines = [d(), ...it.lines.slice(0, 2)]), { lines: [undefined, "a", "b"] }],
    [(it) => (it.lines[1] = { sku: "b", count: 1, id: 8 }), { lines: ["a", undefined, "twin"] }],
    [(it) => delete it.saved.c && it.lines.push(d()), { lines: ["a", "b", "twin", undefined], saved: {} }],
    [(it) => delete it.saved.c && Object.assign(it.saved, { d: d() }), { saved: { d: undefined } }],
    [(it) => (it.saved.c = it.lines.pop() as Line), { lines: ["a", "b"], saved: { c: "twin" } }],
    [
      (_, turn) => (turn.state = { n: 0, lines: [], saved: {}, payment: null }),
      { lines: [], saved: {}, payment: undefined },
    ],
  ];
  for (const [block, expected] of cases) {
    const { change, carried } = await orders();
    await change(block);
    assert.deepEqual(await carried(), { ...CARRIED, ...expected }, String(block));
  }
});

test("K11: a copy of a map without one key and with another is no loss", async () => {
  const { put, change, carried } = await orders();
  await put({ ...ROW, saved: { ...ROW.saved, e: { sku: "e", count: 1, new: "e" } } });
  await change((it) => (it.saved = { e: it.saved.e as Line, d: { sku: "d", count: 1 } }));
  assert.deepEqual((await carried()).saved, { e: "e", d: undefined });
});

test("K11: a changed copy in another place is a loss", async () => {
  const { change } = await orders();
  const move: Block = (it) => delete it.saved.c && it.lines.push({ sku: "c", count: 2 });
  await assert.rejects(change(move), /\(state\.saved\.c\.new\)/);
});

test("K11: a copy that has come to equal another record does not get its fields", async () => {
  const { put, change } = await orders();
  const [a, b] = [1, 2].map((count) => ({ sku: "a", count, new: `a${count}` }));
  const [c, d] = ["c", "d"].map((sku) => ({ sku, count: 1, new: sku }));
  await put({ ...ROW, lines: [a, b], saved: { a, b, c, d } });
  const countUp = change((it) => {
    const next = ({ sku, count }: Line): Line => ({ sku, count: count + 1 });
    it.lines = it.lines.map(next);
    it.saved = { ...mapValues(it.saved, next), c: { sku: "d", count: 1 }, d: { sku: "c", count: 1 } };
  });
  await assert.rejects(countUp, /state\.lines\[\d\]\.new/);
});

test("K11: a turn, its result and a read show no unknown key, and what parse refuses is not stored", async () => {
  const { objects, change, row } = await orders();
  const result = await objects.open("a", ({ state }) => state, { idempotencyKey: "r" });
  assert.doesNotMatch(JSON.stringify([result, await objects.read("a")]), /new/);
  await assert.rejects(
    change((it) => (it.n = 0.5)),
    { code: "INVALID_STATE" },
  );
  assert.deepEqual(await row(), ROW);
});

test("K11: a parser that sorts a list does not mix up its items", async () => {
  const sorting = (stored: unknown): Order => {
    const order = parse(stored);
    return { ...order, lines: order.lines.sort((a, b) => a.sku.localeCompare(b.sku)) };
  };
  const { change, carried } = await orders({ parse: sorting });
  await change();
  assert.deepEqual((await carried()).lines, ["a", "twin", "b"]);
});

test("K11: a migration, or a parser that reads an old name, renames a field", async () => {
  const rename = (stored: unknown) => {
    const { old, ...rest } = stored as Order & { old?: number };
    return { ...rest, n: old ?? rest.n };
  };
  for (const options of [{ migrate: rename }, { parse: (stored: unknown) => parse(rename(stored)) }]) {
    const { put, change, row, logs } = await orders(options);
    await put({ ...ROW, old: 5 });
    await change();
    assert.deepEqual([await row(), logs], [{ ...ROW, n: 6 }, []]);
  }
  const { objects } = await counters({ migrate: () => {} });
  await assert.rejects(objects.open("a", add), /migrate must return the row/);
});

test("K11: a codec decides for itself", async () => {
  const codec = { encode: (state: object) => state, decode: (row: unknown) => ({ count: Object(row).count }) };
  const { objects, logs, shards } = await counters({ codec });
  await objects.open("a", ({ state }) => (state.extra = 1));
  assert.deepEqual([await objects.open("a", add), logs], [1, []]);
  assert.throws(() => shards.objects("b", { initial: () => ({ count: 0 }), codec, parse: codec.decode }), /either/);
});

test("A2: an unchanged new object is stored if its initial varies, or with storeInitial", async () => {
  const initial = () => ({ count: 0, extra: randomUUID() });
  for (const [options, commits] of [
    [{}, 0],
    [{ initial }, 1],
    [{ storeInitial: true }, 1],
  ] as const) {
    const { objects, turnsThat } = await counters(options);
    await objects.read("a");
    const tokens = new Set();
    for (let turn = 0; turn < 5; turn++) tokens.add(await objects.open("a", ({ state }) => state.extra));
    assert.deepEqual([tokens.size, await turnsThat("committed")], [1, commits]);
  }
});
