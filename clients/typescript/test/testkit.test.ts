/** What the testkit does for objects beyond the contract: its defaults and its own steps. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { join } from "leasehold";
import { type TestOptions, withoutManager } from "leasehold/testkit";
import { running } from "./chat.js";
import { Boxes } from "./contract-boxes.js";
import { until } from "./support.js";

/** The object `a` has a task with one try, which waits for the flag `go`, and then plays `actions`. */
async function waitingTask(actions: unknown[], options: TestOptions = {}) {
  const boxes = new Boxes();
  const { cluster } = await running([boxes.kind], options);
  await boxes.open("a", [["start", "once", [["mark", "$attempt"], ["wait", "go"], ...actions]]]);
  await until(() => boxes.marks.length);
  return { boxes, cluster };
}

test("M13: an alarm runs by itself, and a message pauses after a lost commit", async () => {
  const boxes = new Boxes([["mark", "alarm"]]);
  const options = { name: "a", store: "sqlite:unused", kinds: [boxes.kind] };
  const { test: cluster } = await withoutManager(() => join("m.invalid:1", options));
  await boxes.open("a", [["send", "b", [["note", 1]], { after: 1 }]]);
  cluster.failNextCommit({ stored: false });
  await cluster.advance(1);
  await boxes.open("a", [["alarm", 0]]);
  await until(() => boxes.marks.length);
  assert.deepEqual([boxes.marks, await boxes.kind.read("b")], [["alarm"], []]);

  await cluster.advance(1000);
  assert.deepEqual(await boxes.kind.read("b"), [1]);
});

test("J8: a step that waits in vain names the task", async () => {
  const { cluster } = await waitingTask([], { graceMs: 1000, timeoutMs: 1000 });
  await assert.rejects(cluster.deliver(), /the task box.once of "a"; .* waitForTasks: false/);
});

test("J8: steps refuse bad input by name, and leaving signals an attempt", async () => {
  const { boxes, cluster } = await waitingTask([]);
  await cluster.deliver({ waitForTasks: false });
  await assert.rejects(cluster.advance(0, { wait: false } as never), /expected { waitForTasks }/);
  await assert.rejects(cluster.interruptTasks("box" as never, "a"), /^TypeError: kind: /);
  await cluster.shards.leave();
  await until(() => boxes.marks.includes("stopped"));
});

test("J4: a timeout stands still while the attempt's call waits for an owner", async () => {
  const { boxes, cluster } = await waitingTask([
    ["own_call", [["give", "$now"]]],
    ["wait", "never"],
  ]);
  await cluster.revoke(0);
  boxes.set("go");
  await cluster.advance(3_600_000);
  await cluster.assign(0);
  await until(() => boxes.marks.length === 2);
  // The call itself is charged a second, because the testkit reports no times of methods.
  await cluster.advance(298_999, { waitForTasks: false });
  assert.deepEqual(await boxes.kind.read("a"), []);
  await cluster.advance(1, { waitForTasks: false });
  assert.equal((await boxes.kind.read("a")).length, 1);
});

test("M13: a message that is due at the end runs, and its failure becomes the error of leave", async () => {
  const boxes = new Boxes();
  const { cluster } = await running([boxes.kind]);
  await boxes.methods.run.call("a", [["send", "b", [["fail", "never"]]]]);
  await assert.rejects(cluster.shards.leave(), { code: "FAILED", message: /never/ });
});
