/** Thrown values that cannot even be read. The shared contract has `throw undefined`. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { Kind } from "leasehold";
import { running } from "./chat.js";
import { room } from "./live.js";
import { turns } from "./serving.js";
import { until } from "./support.js";

function revokedProxy(): object {
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  return proxy;
}

const UNREADABLE: Record<string, () => unknown> = {
  "an object whose inspection throws": () => ({ [inspect.custom]: () => assert.fail("inspected") }),
  "an error whose message throws": () => Object.defineProperty(new Error(), "message", { get: assert.fail }),
  "a revoked proxy": revokedProxy,
};
const CODES = { load: 1011, reload: 1011, connect: 1011, message: 1011, event: 1011, save: 4422 };

for (const [what, make] of Object.entries(UNREADABLE)) {
  const fail = (): never => {
    throw make();
  };

  for (const [step, code] of Object.entries(CODES)) {
    test(`N5: ${what} in ${step} closes with ${code}, and is logged`, async () => {
      const { kind, connect, logs } = await room({ [step]: fail });
      const ann = connect();
      await turns();
      await kind.open("a", (turn) => {
        if (step === "event") turn.publish(1);
        if (step === "reload") turn.state.topic = "new";
      });
      if (step === "message" || step === "save") ann.send("+1");

      assert.equal(await ann.closed(), code);
      assert.match(logs.join(), new RegExp(`${step} failed: .*cannot be inspected`));
    });
  }

  test(`N5: ${what} in disconnect or a clean-up is logged, and the instance ends`, async () => {
    const { cluster, rooms, enter, marks, logs } = await room({ disconnect: fail });
    await enter();
    await rooms.use("a", (_, live) => live.onEnd(fail));
    assert.equal(await cluster.revoke(0), "HANDED_OVER");
    assert.deepEqual([marks.at(-1), logs.length], ["end", 2]);
  });

  test(`${what} fails its method, task or alarm, and is logged`, async () => {
    const kind = new Kind("box", { initial: () => 0, onAlarm: fail });
    const methods = [kind.method("plain", fail), kind.method("waiting", async () => fail())];
    const task = kind.task("work", { tries: 1 }, async () => fail());
    const { cluster, logs } = await running([kind]);

    for (const method of methods) await assert.rejects(method.call("a"), { code: "METHOD_ERROR" });
    await kind.open("a", (turn) => task.start(turn));
    await assert.rejects(cluster.deliver(), /failed: .*cannot be inspected/);
    await kind.open("a", (turn) => {
      turn.alarm = turn.now();
    });
    await cluster.advance(0);
    await until(() => logs.filter((line) => /^error .*cannot be inspected/s.test(line)).length === 4);
  });
}
