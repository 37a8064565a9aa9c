/** The lines about outputs, with a holder that the test plays. An unhandled rejection fails a test. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { AttemptEnded, type OutputTask } from "leasehold";
import { COMMITTED, failure, scripted } from "./scripted-runs.js";
import { collect, gate, until } from "./support.js";

const WINDOW = "x".repeat(256 * 1024);

/** With one attempt, which runs until `finish`. */
async function emitting(t: TestContext) {
  const kit = await scripted(t);
  const { opened, open: finish } = gate();
  const begun: OutputTask[] = [];
  const work = kit.kind.task("work", { output: true }, (task) => {
    begun.push(task);
    return opened;
  });
  assert.equal((await kit.expect("task")).keep_output_ms, 3_600_000);
  kit.send({ type: "attempt", attempt: 1, kind: "counter", key: "a", task: "work", args: "[]", id: "9", count: 1 });
  return { ...kit, work, finish, task: await until(() => begun[0]) };
}

test("J13: emit waits for room after 256 items or 256 KiB, and later ones wait for the same answer", async (t) => {
  const { task, expect, send, silent } = await emitting(t);
  for (let item = 1; item < 256; item++) await task.emit(item);
  const returned = t.mock.fn();
  const waiting = [256, 257].map((item) => task.emit(item).then(returned));
  const lines = [];
  while (lines.length < 257) lines.push(await expect("emit"));
  const [asking, ...others] = lines.filter((line) => "line" in line);
  await silent();
  assert.deepEqual([asking?.items, others, returned.mock.callCount()], [["256"], [], 0]);
  send({ type: "emitted", to: asking?.line });
  await Promise.all(waiting);
  await Promise.all([assert.rejects(task.emit(WINDOW), AttemptEnded), expect("emit", failure("ATTEMPT_ENDED"))]);
});

for (const how of ["a stop", "a broken connection"]) {
  test(`J13: ${how} ends the wait for room, and emits that nobody awaits do no harm`, async (t) => {
    const { task, expect, send, holder } = await emitting(t);
    void task.emit(WINDOW);
    await expect("emit");
    if (how === "a stop") send({ type: "stop_attempt", attempt: 1, why: "replaced" });
    else holder.objects.socket?.destroy();
    await until(() => task.signal.aborted);
    void task.emit(1);
    await assert.rejects(task.emit(2), AttemptEnded);
  });
}

test("J13: a task that never waits fails, and does not fill memory", async (t) => {
  const { task, finish, holder } = await emitting(t);
  for (let item = 0; item < 110_000; item++) void task.emit(0);
  finish();
  const { lines } = holder.objects;
  assert.match(await until(() => lines.at(-1)?.outcome), /await each emit/);
  assert.equal(lines.length, 256 + 100_000 + 1);
});

test("J13: a shared commit lists the output of a task that it also replaces", async (t) => {
  const { kind, work, run, send, expect } = await emitting(t);
  kind.method("ask", (turn) => work.with({ name: "answer" }).start(turn));
  send(run(1, "ask"), run(2, "ask"));
  const { runs, sends, outputs, entries } = await expect("commit", COMMITTED);
  const ids = [0, 1].map((at) => JSON.parse(runs[at].outcome).result);
  assert.deepEqual(
    outputs,
    ids.map((id) => ({ id, task: "work", name: "answer", keep_ms: 3_600_000 })),
  );
  assert.deepEqual([sends.length, sends[0].id, entries], [1, ids[1], undefined]);
});

test("J13: readers share a long poll, but neither their first read nor an end that was read before", async (t) => {
  const { work, expect, silent } = await emitting(t);
  const read = () => work.output("a", { name: "answer" });
  const page = (cursor: string, number: number, value: unknown) => {
    return { type: "appended", cursor, entries: [[cursor, number, JSON.stringify(value)]] };
  };
  const slow = read();
  const reading = Promise.all([slow.next(), collect(read()), collect(read())]);
  for (let reader = 0; reader < 3; reader++) assert.ok(!(await expect("follow", page("1-x", 1, "a"))).wait);
  const failed = page("2-x", 0, { type: "end", status: "failed", failure: { error: "Error" } });
  assert.ok((await expect("follow", failed)).wait);
  await reading;
  await silent();
  const [next] = await Promise.all([slow.next(), expect("follow", page("2-y", 0, { type: "restart", attempt: 2 }))]);
  assert.deepEqual(next.value, { type: "restart", cursor: "2-y", attempt: 2 });
});
