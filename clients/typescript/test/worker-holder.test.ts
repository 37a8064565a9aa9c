/** A worker and the holder that it starts. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { connect, Kind } from "leasehold";
import { turns } from "./serving.js";
import { mockIntervals, recorder, ScriptedHolder, until } from "./support.js";

/** A worker whose holder has just missed the deadline of a read. */
async function overdue(t: TestContext) {
  const { logger, logs } = recorder();
  const kind = new Kind("counter", { initial: () => 0 });
  const holder = await new ScriptedHolder().listen(t);
  const pass = mockIntervals(t);
  await holder.worker(t, () => connect("m:1", { kinds: [kind], secretFile: "unused", logger }));
  pass(60_000);
  const failed = assert.rejects(kind.at("a", { timeoutMs: 100 }).read(), { code: "UNREACHABLE" });
  const { line } = await until(() => holder.objects.lines.shift());
  pass(2200);
  await failed;
  return { holder, logs, line, pass };
}

test("a worker replaces a holder that misses a deadline and then stays silent", async (t) => {
  const { holder, logs, pass } = await overdue(t);
  pass(4500);
  assert.deepEqual(logs, []);
  pass(500);
  assert.match(logs.join(), /replacing a holder that was silent/);
  // The scripted socket outlives the process that was killed.
  holder.objects.socket?.destroy();
  await until(() => logs.join().includes("no holder") && holder.objects.lines.find(({ type }) => type === "hello"));
});

test("a worker keeps a holder that only answers late", async (t) => {
  const { holder, logs, line, pass } = await overdue(t);
  holder.send({ type: "state", to: line, tag: "t" }, holder.objects.socket);
  await turns();
  pass(60_000);
  assert.deepEqual(logs, []);
});
