import assert from "node:assert/strict";
import { test } from "node:test";
import { type AnyEntries, type Entries, Kind, type KindOptions, type Turn } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { z } from "zod";
import { recorder } from "./support.js";

const Item = z.object({ count: z.int().positive(), parts: z.array(z.object({ size: z.int() })).optional() });
type Item = z.infer<typeof Item>;

async function shop(options: Partial<KindOptions<unknown>> = {}) {
  const { logger, logs } = recorder();
  const kind = new Kind<unknown>("cart", { initial: () => ({ count: 1 }), ...options });
  const cluster = new TestShards(undefined, 1, { kinds: [kind], logger });
  await cluster.assignAll();
  const inTurn = <R>(block: (turn: Turn<unknown, AnyEntries>) => R) => kind.open("a", block);
  return { kind, cluster, logs, inTurn };
}

/** A newer release has stored `items`. `change` runs a turn of the older one, and returns what is stored then. */
async function rolledBack(items: Record<string, object>) {
  let isOlder = false;
  const parse = (row: unknown) => (isOlder ? Item.parse(row) : row);
  const { kind, logs, inTurn } = await shop({ entries: { items: { parse } } });
  for (const [key, item] of Object.entries(items)) await inTurn((turn) => turn.map("items").put(key, item));
  const change = async (block: (items: Entries<string, Item>, tea: Item) => unknown) => {
    isOlder = true;
    await inTurn(async (turn) => {
      const map = turn.map("items") as Entries<string, Item>;
      await block(map, (await map.get("tea")) as Item);
    });
    isOlder = false;
    return Object.fromEntries(await kind.at("a").map("items").page());
  };
  return { change, logs };
}

test("K11: an entry that is read and put back keeps its unknown fields, until it is deleted", async () => {
  const { change, logs } = await rolledBack({ tea: { count: 1, gift: true } });
  const gift = (count: number) => ({ tea: { count, gift: true } });
  assert.deepEqual(await change((items, tea) => items.put("tea", Object.assign(tea, { count: 2 }))), gift(2));
  assert.deepEqual(await change((items, tea) => items.put("tea", { ...tea, count: 3 })), gift(3));
  assert.deepEqual(await change((items) => [items.put("tea", { count: 9 }), items.put("tea", { count: 4 })]), gift(4));
  assert.deepEqual(await change((items) => [items.delete("tea"), items.put("tea", { count: 5 })]), {
    tea: { count: 5 },
  });
  assert.deepEqual(logs, []);
});

test("K11: unknown fields move with their entry, and pass to no other", async () => {
  const [tea, jam] = [
    { count: 1, parts: [{ size: 1, colour: "red" }] },
    { count: 2, gift: true },
  ];
  const { change } = await rolledBack({ tea, jam, oil: { count: 3 } });
  const moved = await change(async (items) => {
    const read = Object.fromEntries(await items.page()) as Record<"tea" | "jam" | "oil", Item>;
    items.put("oil", { ...read.tea });
    items.put("tea", read.jam);
    items.put("jam", read.oil);
  });
  assert.deepEqual(moved, { oil: tea, tea: jam, jam: { count: 3 } });
});

test("K11: an entry's field that cannot be carried is refused", async () => {
  const tea = { count: 1, parts: [{ size: 1, colour: "red" }] };
  const replace = (items: Entries<string, Item>) => items.put("tea", { count: 1, parts: [{ size: 2 }] });
  const { change } = await rolledBack({ tea });
  await assert.rejects(change(replace), { code: "INVALID_STATE", message: /items\[\]\.parts\[0\]\.colour/ });
});

test("M14: every reader gets migrated entries, and one that they would refuse is not stored", async () => {
  const migrate = ({ amount, ...rest }: { amount?: number }) => ({ count: amount, ...rest });
  const { kind, inTurn, logs } = await shop({ entries: { sales: { migrate, parse: Item.parse } } });
  await assert.rejects(
    inTurn((turn) => turn.log("sales").append({ count: 0 })),
    { code: "INVALID_STATE" },
  );
  await inTurn((turn) => turn.log("sales").append({ amount: 2 }));
  const sales = kind.at("a").log("sales");
  const read = [await inTurn((turn) => turn.log("sales").get(1)), await sales.get(1)];
  for (const entries of [sales.follow(), await sales.startFollowing()]) read.push((await entries.next()).value?.value);
  assert.deepEqual([read, logs], [Array(4).fill({ count: 2 }), []]);
});

test("the option entries is checked", () => {
  for (const entries of [
    null,
    [],
    { "a b": {} },
    { a: Item },
    { a: Item.parse },
    { a: { parse: 1 } },
    { a: { pars() {} } },
  ]) {
    assert.throws(() => new Kind("k", { initial: () => 0, entries } as never), {
      code: "INVALID_OPTION",
      message: /^entries/,
    });
  }
});

test("M14: a variant that reads back as an earlier one is refused everywhere", async () => {
  const Step = z.union([z.object({ count: z.int() }), z.object({ count: z.int(), refund: z.boolean() })]);
  const refund = { count: 30, refund: true };
  const { kind, inTurn } = await shop({ parse: Step.parse, entries: { steps: { parse: Step.parse } } });
  const book = kind.method("book", { args: [Step] }, () => {});
  const note = kind.method("note", { args: [z.array(Step)] }, () => {});
  const last = kind.method("last", { result: Step }, () => refund);
  const writes: (() => Promise<unknown>)[] = [
    () => book.call("a", refund),
    () => last.call("a"),
    () => inTurn((turn) => turn.send(note, "b", [refund])),
    () => inTurn((turn) => turn.log("steps").append(refund)),
    () => inTurn((turn) => Object.assign(turn, { state: refund })),
  ];
  for (const write of writes) await assert.rejects(write(), /refund/);
});

test("M14: what a schema normalises or transforms is no loss", async () => {
  const { kind } = await shop();
  const sorted = z.array(Item).transform((items) => items.toSorted((a, b) => a.count - b.count));
  const renamed = Item.transform(({ count }) => ({ amount: count }));
  const echo = kind.method("echo", { args: [z.string().trim(), renamed, sorted] }, (_, ...args) => args);
  const items = [{ count: 2, parts: [] }, { count: 1 }];
  assert.deepEqual(await echo.call("a", " a ", { count: 1 }, items), ["a", { amount: 1 }, items.toReversed()]);
});

test("M14: a result that JSON makes unacceptable commits nothing", async () => {
  const { kind } = await shop();
  const result = z.custom<object>((value) => "note" in Object(value));
  const get = kind.method("get", { result }, (turn) => {
    turn.state = "changed";
    return { note: undefined };
  });
  await assert.rejects(get.call("a"), { name: "NotRun", code: "INVALID_STATE" });
  assert.deepEqual(await kind.read("a"), { count: 1 });
});

test("M14: a state that its codec could not decode is refused", async () => {
  const { kind, inTurn } = await shop({ codec: { encode: (state) => state, decode: Item.parse } });
  await assert.rejects(
    inTurn((turn) => Object.assign(turn, { state: { count: 0 } })),
    { code: "INVALID_STATE" },
  );
  assert.deepEqual(await kind.read("a"), { count: 1 });
});

test("M14: the result of a message or a timer is not checked", async () => {
  const { kind, cluster, inTurn, logs } = await shop();
  const count = kind.method("count", { result: Item }, (turn) => ({ count: -(turn.state as Item).count++ }));
  const noJson = kind.method("noJson", async (turn) => new Date((turn.state as Item).count++));
  await inTurn((turn) => {
    turn.send(count, "b");
    turn.send(noJson, "b");
    turn.schedule({ afterMs: 0 }, count, "b");
  });
  await cluster.deliver();
  assert.deepEqual([await kind.read("b"), logs], [{ count: 4 }, []]);
});

test("a spread of a turn has its key and its state", async () => {
  const { inTurn } = await shop();
  assert.deepEqual(await inTurn((turn) => ({ ...turn })), { key: "a", state: { count: 1 } });
});
