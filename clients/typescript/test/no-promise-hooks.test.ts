/**
 * Tasks in a runtime without promise hooks, such as Deno.
 *
 * These tests need a process of their own, because the hooks are installed only while no other task is running.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import v8 from "node:v8";
import { Kind } from "leasehold";
import { TestShards } from "leasehold/testkit";

const BROKEN_HOOKS = {
  "are missing": undefined,
  throw: {
    createHook(): never {
      throw new Error("not implemented");
    },
  },
};

for (const [how, hooks] of Object.entries(BROKEN_HOOKS)) {
  test(`J12: a task runs where promise hooks ${how}`, async () => {
    let wereAskedFor = false;
    Object.defineProperty(v8, "promiseHooks", {
      get() {
        wereAskedFor = true;
        return hooks;
      },
    });

    const kind = new Kind("job", { initial: () => "" });
    const then = kind.method("done", (turn, result: string) => {
      turn.state = result;
    });
    const work = kind.task("work", { tries: 1, then }, async (task) => nextIteration(`done for ${task.key}`));
    const cluster = new TestShards(undefined, 1, { kinds: [kind] });
    await cluster.assignAll();

    await kind.open("a", (turn) => work.start(turn));
    await cluster.deliver();
    assert.equal(await kind.read("a"), "done for a");
    assert.ok(wereAskedFor);
  });
}
