/** What TypeScript tells of a failure (V5). tests/system/objects has what is stored. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Kind, type TaskFailure } from "leasehold";
import { TestShards } from "leasehold/testkit";

/** The message that `onFailure` gets. */
async function messageOf(error: Error): Promise<string> {
  const orders = new Kind("order", { initial: () => "" });
  const onFailure = orders.method("failed", (order, failure: TaskFailure) => {
    order.state = failure.message;
  });
  const pay = orders.task("pay", { tries: 1, onFailure }, () => Promise.reject(error));
  const buy = orders.method("buy", (order) => pay.start(order));
  const cluster = new TestShards(undefined, 1, { kinds: [orders] });
  try {
    await cluster.assignAll();
    await buy.call("a");
    await cluster.deliver();
    return await orders.at("a").read();
  } finally {
    await cluster.shards.leave();
  }
}

test("V5: a task's failure has its causes, also through an AggregateError", async () => {
  const cause = new AggregateError([new Error("refused", { cause: 7 })]);
  assert.equal(await messageOf(new TypeError("fetch failed", { cause })), "fetch failed: AggregateError: refused: 7");
});

test("V5: a long cycle of causes is bounded, and keeps its root", async () => {
  const root = new Error("root");
  const error = [..."jihgfedcba"].reduce((cause, text) => new Error(text, { cause }), root);
  root.cause = error;
  assert.equal(await messageOf(error), "a: b: c: d: e: f: g: h: root");
});
