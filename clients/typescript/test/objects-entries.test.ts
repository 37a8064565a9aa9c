import assert from "node:assert/strict";
import { test } from "node:test";
import { Kind, type Turn } from "leasehold";
import { running } from "./chat.js";

async function boxes() {
  const kind = new Kind("box", { initial: () => 0 });
  const inTurn = <R>(block: (turn: Turn<number>) => R) => kind.open("a", block);
  return { kind, inTurn, box: kind.at("a"), ...(await running([kind])) };
}

const upTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);

test("M6: a log is numbered from 1, and uses no number twice, also after a trim and a move", async () => {
  const { inTurn, box, move } = await boxes();
  assert.deepEqual(await inTurn((turn) => upTo(3).map((n) => turn.log("constructor").append(n * 10))), [1, 2, 3]);
  assert.equal(await inTurn((turn) => turn.log("constructor").deleteRange()), 3);
  await move();
  assert.equal(await inTurn((turn) => turn.log("constructor").append(null)), 4);
  assert.deepEqual(
    [await box.log("constructor").page(), await box.log("constructor").get(1)],
    [[[4, null]], undefined],
  );
});

test("M6: a turn's reads see its own changes, and nobody else's do before its commit", async () => {
  const { inTurn, box } = await boxes();
  await inTurn((turn) => ["a", "b", "c", "d"].map((key) => turn.map("m").put(key, key)));
  const failing = inTurn(async (turn) => {
    const map = turn.map("m");
    map.delete("b");
    map.put("bb", 1);
    assert.deepEqual([await map.get("a"), await map.get("b"), await map.get("bb")], ["a", undefined, 1]);
    assert.deepEqual((await map.page({ after: "a", limit: 2 })).flat(), ["bb", 1, "c", "c"]);
    assert.deepEqual((await map.page({ before: "d", limit: 2, reverse: true })).flat(), ["c", "c", "bb", 1]);
    assert.deepEqual(
      [await map.deleteRange({ limit: 2 }), await map.deleteRange(), await map.deleteRange()],
      [2, 2, 0],
    );
    assert.equal(await box.map("m").get("b"), "b");
    throw new Error("undone");
  });
  await assert.rejects(failing, /^Error: undone/);
  assert.equal((await box.map("m").page({ after: "" })).length, 4);
});

test("M6: keys are ordered by UTF-8, and a log and a map may share a name", async () => {
  const { inTurn, box } = await boxes();
  await inTurn((turn) => [["😀", "\uffff", "z"].map((key) => turn.map("m").put(key, 0)), turn.log("m").append(0)]);
  assert.deepEqual(Object.keys(Object.fromEntries(await box.map("m").page())), ["z", "\uffff", "😀"]);
});

test("M6: a new object under a deleted one's key inherits nothing", async () => {
  const { inTurn, box } = await boxes();
  await inTurn((turn) => [turn.log("l").append("old"), turn.map("m").put("k", "old")]);
  await inTurn((turn) => [turn.log("l").append("dropped"), turn.delete()]);
  await inTurn((turn) => turn.log("l").append("new"));
  assert.deepEqual([await box.log("l").page(), await box.map("m").page()], [[[1, "new"]], []]);
});

test("M6: bad input and too much in one turn are refused at their statement, by name", async () => {
  const { inTurn, box } = await boxes();
  const large = "x".repeat(2 ** 20 - 2);
  const cases: [string, RegExp, (turn: Turn<number>) => unknown][] = [
    ["INVALID_FIELD", /^log: 'a b'/, (turn) => turn.log("a b")],
    ["INVALID_FIELD", /^key: it has a NUL/, (turn) => turn.map("m").put("\0", 1)],
    ["INVALID_FIELD", /^number: 2 /, (turn) => turn.log("l").put(turn.log("l").append(0) + 1, 0)],
    ["INVALID_FIELD", /^limit: 1001 /, (turn) => turn.log("l").page({ limit: 1001 })],
    ["INVALID_FIELD", /^after: '3' /, (turn) => turn.log("l").page({ after: "3" as never })],
    ["INVALID_STATE", /^entry: .* undefined/, (turn) => turn.log("l").append(undefined)],
    ["INVALID_STATE", /^entry: .* at most 1048576/, (turn) => turn.log("l").append(`${large}x`)],
    ["INVALID_STATE", /4194304 bytes/, (turn) => upTo(5).map(() => turn.log("l").append(large))],
    ["INVALID_STATE", /10000 changes/, (turn) => upTo(10_001).map((n) => turn.log("l").append(n))],
    ["INVALID_STATE", /"l101" .* 100 logs/, (turn) => upTo(101).map((n) => turn.log(`l${n}`).append(n))],
  ];
  for (const [code, message, block] of cases) await assert.rejects(inTurn(block), { code, message });
  assert.deepEqual(await box.log("l").page(), []);
  await inTurn((turn) => upTo(10_001).map(() => turn.map("m").put("the same key", large.slice(0, 1000))));
});

test("M6: a misspelt bound deletes nothing, and a turn that is over takes nothing", async () => {
  const { inTurn } = await boxes();
  const log = await inTurn((turn) => turn.log("l"));
  assert.throws(() => log.append(1), /the turn is over/);
  await assert.rejects(
    inTurn((turn) => turn.log("l").deleteRange({ befor: 1 } as never)),
    TypeError,
  );
});

test("M5: a method that is not async can neither read entries nor return a promise", async () => {
  const { kind } = await boxes();
  const refused = { errorName: "TypeError", message: /declare it async/ };
  await assert.rejects(kind.method("read", (turn) => void turn.log("l").page()).call("a"), refused);
  await assert.rejects(kind.method("wait", (turn) => Promise.resolve(turn.state++)).call("a"), refused);
  assert.equal(await kind.read("a"), 0);
});
