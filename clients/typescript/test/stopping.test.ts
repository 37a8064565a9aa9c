import assert from "node:assert/strict";
import { test } from "node:test";
import { gate, kit, until } from "./support.js";

test("on SIGTERM the server stays open until every shard is handed over, and is then closed", async () => {
  const { cluster, shards, events } = kit();
  const lease = await cluster.assign(0);
  const { opened, open } = gate();
  const call = shards.enter("a", () => opened);
  const close = (closed: () => void): void => {
    events.push("server closed");
    closed();
  };
  const running = shards.runUntilSignal({ close });
  process.emit("SIGTERM");
  await until(() => lease.ending.aborted);
  open();
  await Promise.all([call, running]);
  assert.deepEqual(events, ["assigned 0@1", "flushed state 0@1", "server closed"]);
  assert.equal(process.listenerCount("SIGTERM"), 0);
});
