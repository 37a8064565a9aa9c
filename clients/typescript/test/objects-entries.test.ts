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

test("M6: a missing entry is undefined, and every key comes after the empty string", async () => {
  const { inTurn, box } = await boxes();
  await inTurn((turn) => turn.map("m").put("a", null));
  const map = box.map("m");
  assert.deepEqual(
    [await map.get("a"), await map.get("b"), await map.page({ after: "" })],
    [null, undefined, [["a", null]]],
  );
  assert.equal(await inTurn((turn) => turn.map("m").get("b")), undefined);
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
  ];
  for (const [code, message, block] of cases) await assert.rejects(inTurn(block), { code, message });
  assert.deepEqual(await box.log("l").page(), []);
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
