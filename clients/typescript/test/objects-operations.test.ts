/** What an executor does for `shard-manager objects`, line by line. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { occupy } from "./chat.js";
import { COMMITTED, failure, result, scripted } from "./scripted-runs.js";
import { turns } from "./serving.js";
import { LONG_MS, mockIntervals } from "./support.js";

const ADDRESS = { kind: "counter", key: "a", epoch: 7 };
const ABSENT = { type: "object", version: 0 };
const DONE = result(null);
const operation = (run: number, more: object = {}) => ({ type: "operation", run, ...ADDRESS, ...more });

test("U9: an operation takes the key's turn in order, and shares no commit", async (t) => {
  const { send, expect, run, ran, silent } = await scripted(t);
  send(run(1, "add", [1]), operation(2), run(3, "add", [2]));
  assert.equal((await expect("commit", COMMITTED)).runs.length, 1);
  await ran(1);
  const { line, ...operate } = await expect("operate");
  assert.deepEqual(operate, { type: "operate", run: 2, ...ADDRESS });
  await silent();
  send({ ...ABSENT, to: line });
  assert.deepEqual(await ran(1), { 2: DONE });
  const { version, json, entries } = await expect("commit");
  assert.deepEqual([version, json, entries[0].last], [0, "2", 1]);
});

test("U9: reads and watchers get the row that an operation leaves", async (t) => {
  const { kind, send, expect, ran } = await scripted(t);
  const states = kind.watch("a");
  await states.next();
  send(operation(1));
  await expect("operate", { type: "object", version: 5, json: "9" });
  await ran(1);
  assert.deepEqual([(await states.next()).value, await kind.read("a")], [9, 9]);
});

test("U9: an operation loads and decodes nothing, and needs no declared kind", async (t) => {
  const { send, expect, ran } = await scripted(t);
  for (const [run, more] of [{ key: "b" }, { kind: "retired" }].entries()) {
    send(operation(run, more));
    await expect("operate", { type: "object", version: 1, json: "not JSON" });
    assert.deepEqual(await ran(1), { [run]: DONE });
  }
});

test("U9: after any error of an operation, the row is loaded again", async (t) => {
  const { kind, send, expect, ran } = await scripted(t);
  for (const [run, code] of ["STORE_UNAVAILABLE", "OUTCOME_UNKNOWN"].entries()) {
    send(operation(run));
    await expect("operate", failure(code));
    assert.deepEqual(await ran(1), { [run]: code });
    await Promise.all([kind.read("a"), expect("load", ABSENT)]);
  }
});

test("U9: an operation that has not begun is refused as a run is", async (t) => {
  const { kind, holder, send, ran, run } = await scripted(t);
  send(operation(1, { epoch: 6 }));
  assert.deepEqual(await ran(1), { 1: "NOT_MINE" });
  const { finish } = await occupy(kind, "a");
  send(operation(2), { type: "withdraw", run: 2 });
  assert.deepEqual(await ran(1), { 2: "WITHDRAWN" });
  send(operation(3), ...Array.from({ length: 1023 }, (_, at) => run(10 + at, "peek")), operation(4));
  assert.deepEqual(await ran(1), { 4: "OVERLOADED" });
  await holder.answer({ leaving: { 0: LONG_MS } });
  assert.equal((await ran(1024))[3], "NOT_MINE");
  finish();
});

test("U9: an operation that has begun holds the hand-over, and cannot be withdrawn", async (t) => {
  const { holder, send, expect, ran, silent } = await scripted(t);
  send(operation(1));
  const { line } = await expect("operate");
  send({ type: "withdraw", run: 1 });
  await holder.answer({ leaving: { 0: LONG_MS } });
  await silent();
  assert.deepEqual((await holder.answer({ leaving: { 0: LONG_MS } })).have, { 0: 7 });
  send({ ...ABSENT, to: line });
  assert.deepEqual(await ran(1), { 1: DONE });
  await holder.line("claim", ({ have }) => !have[0]);
});

test("U9: a waiting operation ends with its connection", async (t) => {
  const { kind, holder, send, greet, silent } = await scripted(t);
  const { finish, done } = await occupy(kind, "a");
  send(operation(1));
  await turns();
  holder.objects.socket?.destroy();
  await greet();
  await turns();
  finish();
  await done;
  await silent();
});

async function timed(t: TestContext) {
  const tick = mockIntervals(t);
  const kit = await scripted(t, "long_turns");
  let at = Math.ceil(performance.now());
  kit.now.mock.mockImplementation(() => at);
  const pass = (ms: number): void => {
    at += ms;
    tick(ms);
  };
  return { ...kit, pass };
}

test("U9: long turns are reported each second, commits included, and once more when none is left", async (t) => {
  const { kind, send, expect, run, ran, silent, pass } = await timed(t);
  pass(1);
  const { finish } = await occupy(kind, "a");
  send(run(1, "add", [1]), run(2, "peekLater"));
  pass(999);
  await silent();
  pass(1000);
  assert.deepEqual((await expect("long_turns")).turns, [{ ...ADDRESS, ms: 1999, waiting: 2 }]);
  finish();
  const { line } = await expect("commit");
  pass(1000);
  assert.deepEqual((await expect("long_turns")).turns, [{ ...ADDRESS, ms: 1000, waiting: 1, method: "add" }]);
  send({ ...COMMITTED, to: line });
  await ran(2);
  pass(1000);
  assert.deepEqual((await expect("long_turns")).turns, []);
  pass(1000);
  await silent();
});

test("U9: only the 32 longest turns are reported, with their exact epochs", async (t) => {
  const { kind, holder, expect, pass } = await timed(t);
  await holder.answer({ own: { 0: "9007199254740993n" } });
  await holder.line("claim", ({ have, loading }) => have[0] > 7 && loading.length === 0);
  for (let key = 0; key < 33; key++) {
    await Promise.all([
      occupy(kind, `${key}`).then(({ done }) => void done.catch(() => "the test ends it")),
      expect("load", ABSENT),
    ]);
    pass(1);
  }
  pass(967);
  await expect("long_turns");
  pass(1000);
  const keys = (await expect("long_turns")).turns.map(({ key }: { key: string }) => Number(key));
  assert.deepEqual(keys, [...Array(32).keys()]);
  assert.match(holder.text, /"turns":\[\{[^}]*"epoch":9007199254740993,/);
});
