import assert from "node:assert/strict";
import { test } from "node:test";
import { NotMine, OutcomeUnknown } from "leasehold";
import { add, counters, slowTurn } from "./objects.js";
import { SHORT_GRACE } from "./serving.js";
import { gate } from "./support.js";

const ONCE = { idempotencyKey: "r1" };
const DAY_MS = 86_400_000;

test("K2: a cached read, a watch and an unchanged turn check the lease", async () => {
  const { objects, cluster } = await counters();
  const states = objects.watch("a");
  await states.next();
  await objects.open("a", add);
  cluster.freeze();
  await assert.rejects(objects.read("a"), NotMine);
  assert.equal((await states.next()).done, true);
  await cluster.thaw();
  await cluster.assign(0);
  const unchanged = objects.open("a", () => cluster.freeze());
  await assert.rejects(unchanged, { code: "TURN_CANCELLED" });
});

test("K3: turns run in order from a bounded queue, and delay no other key", async () => {
  const { objects, metric, turnsThat, cluster } = await counters();
  const { finish } = await slowTurn(objects);
  const waiting = Array.from({ length: 1024 }, () => objects.open("a", add));
  const refused = assert.rejects(objects.open("a", add), { code: "OVERLOADED", status: 429 });
  assert.equal(await objects.open("b", add), 1);
  assert.deepEqual([await metric("waiting_turns"), cluster.loadOf(0)], [1024, 2]);
  finish();
  await refused;
  for (const [index, turn] of waiting.entries()) assert.equal(await turn, index + 2);
  assert.deepEqual(
    [await metric("waiting_turns"), await turnsThat("committed"), await turnsThat("refused")],
    [0, 1026, 1],
  );
});

test("K3: a hand-over refuses waiting turns at once, and waits for the running one, which may still read", async () => {
  const { objects, cluster, metric } = await counters();
  const { opened, open } = gate();
  await objects.read("a");
  const running = objects.open("a", async (turn) => [await opened, await objects.read("b"), add(turn)]);
  const waiting = objects.open("a", () => assert.fail("it ran"));
  const moved = cluster.revoke(0);
  await assert.rejects(waiting, { name: "NotMine", status: 503 });
  open();
  assert.deepEqual([await running, await moved], [[undefined, { count: 0 }, 1], "HANDED_OVER"]);
  await assert.rejects(objects.open("a", add), { name: "NotMine", status: 421 });
  assert.equal(await metric("waiting_turns"), 0);
});

for (const [step, when] of [
  ["revoke", "at half the grace"],
  ["lose", "at a loss"],
] as const) {
  test(`K3: a block is cancelled ${when}, and never commits although it returns`, async () => {
    const { objects, cluster, logs } = await counters({}, SHORT_GRACE);
    const { turn, done, finish } = await slowTurn(objects);
    turn.signal.addEventListener("abort", finish);
    await Promise.all([cluster[step](0), assert.rejects(done, { code: "TURN_CANCELLED", status: 504 })]);
    await cluster.assign(0);
    assert.deepEqual([turn.signal.aborted, await objects.read("a"), logs], [true, { count: 0 }, []]);
  });
}

test("K4, case 89: a block that throws changes neither memory nor the row, and stores no result", async () => {
  const { objects, move, turnsThat } = await counters();
  await objects.open("a", add);
  await assert.rejects(
    objects.open("a", (turn) => assert.fail(`at ${add(turn)}`), ONCE),
    /at 2/,
  );
  assert.deepEqual([await objects.read("a"), await turnsThat("failed")], [{ count: 1 }, 1]);
  await move();
  assert.deepEqual([await objects.read("a"), await objects.open("a", add, ONCE)], [{ count: 1 }, 2]);
});

test("K4: nobody sees uncommitted state, and changing a copy changes nothing", async () => {
  const shared = { count: 0 };
  const { objects } = await counters({ initial: () => shared });
  const { turn, done, finish } = await slowTurn(objects);
  assert.deepEqual(await objects.read("a"), { count: 0 });
  finish();
  await done;
  add(turn);
  (await objects.read("a")).count++;
  assert.deepEqual([await objects.read("a"), await objects.read("b")], [{ count: 1 }, { count: 0 }]);
});

test("K4: an unchanged object writes nothing, but an alarm stores it", async () => {
  const { objects, turnsThat, move } = await counters();
  await objects.open("a", () => {});
  await objects.open("a", (turn) => turn.delete());
  assert.deepEqual([await turnsThat("unchanged"), await turnsThat("committed")], [2, 0]);
  const { state } = await objects.open("a", (turn) => Object.assign(turn, { alarm: new Date(7) }));
  await move();
  assert.deepEqual(await objects.open("a", (turn) => [turn.state, turn.alarm]), [state, new Date(7)]);
});

for (const stored of [true, false]) {
  test(`K5, case 90: after an unknown commit (stored: ${stored}) reads match the row, and a retry applies once`, async () => {
    const { objects, cluster } = await counters();
    cluster.failNextCommit({ stored });
    await assert.rejects(objects.open("a", add, ONCE), OutcomeUnknown);
    assert.deepEqual(await objects.read("a"), { count: Number(stored) });
    assert.deepEqual([await objects.open("a", add, ONCE), await objects.read("a")], [1, { count: 1 }]);
  });
}

test("K6: a result is kept for its key for a day, through a move and a deletion", async () => {
  const { objects, cluster, move, turnsThat } = await counters();
  await objects.open("a", add);
  assert.deepEqual(await Promise.all(["a", "a", "b"].map((key) => objects.open(key, add, ONCE))), [2, 2, 1]);
  await objects.open("a", (turn) => [add(turn), turn.delete()]);
  await move();
  await cluster.advance(DAY_MS - 1);
  assert.deepEqual([await objects.open("a", add, ONCE), await turnsThat("repeated")], [2, 2]);
  await cluster.advance(1);
  assert.equal(await objects.open("a", add, ONCE), 1);
});

test("K6: an unchanged turn without a value stores null, which the first caller sees too", async () => {
  const { objects } = await counters();
  assert.deepEqual([await objects.open("a", () => {}, ONCE), await objects.open("a", add, ONCE)], [null, null]);
});

test("K9: open fails inside a turn and its tasks, but only while the block runs", async () => {
  const { objects } = await counters();
  const { opened, open } = gate();
  const [later] = await objects.open("a", async () => {
    for (const key of ["b", "a"]) await assert.rejects(objects.open(key, add), { code: "NESTED_TURN" });
    const task = new Promise((resolve) => setImmediate(() => resolve(objects.open("b", add))));
    await assert.rejects(task, { code: "NESTED_TURN" });
    return [opened.then(() => objects.open("b", add))];
  });
  open();
  assert.equal(await later, 1);
});

test("a turn that keeps others waiting for long is logged once", async () => {
  const { objects, cluster, logs } = await counters();
  const { finish } = await slowTurn(objects);
  const warnings = () => logs.filter((line) => line.includes('counter "a": a turn holds up others')).length;
  const waiting = [objects.open("a", add)];
  assert.equal(warnings(), 0);
  await cluster.advance(10_000);
  waiting.push(objects.open("a", add), objects.open("a", add));
  finish();
  assert.deepEqual([await Promise.all(waiting), warnings()], [[2, 3, 4], 1]);
});

test("an invalid state names its object", async () => {
  const { objects } = await counters();
  const turn = objects.open("a", ({ state }) => Object.assign(state, { extra: new Date() }));
  await assert.rejects(turn, { code: "INVALID_STATE", object: 'counter "a"' });
});
