import assert from "node:assert/strict";
import { Socket } from "node:net";
import { test } from "node:test";
import { Channel } from "#internal/objects/channel";
import type { Write } from "#internal/objects/store";
import { LONG_MS, ScriptedHolder, until } from "./support.js";

test("a report of used time is sent even when so much is unsent that requests are refused", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  holder.ignored.clear();
  let connected: Write | undefined;
  const connect = (write: Write): void => {
    connected = write;
  };
  const channel = new Channel(holder.path, { channel: "objects" }, LONG_MS, { connect, receive() {} });
  t.after(() => channel.close());
  await until(() => holder.objects.lines.shift());
  holder.send(holder.greeting, holder.objects.socket);
  const write = await until(() => connected);

  Object.defineProperty(Socket.prototype, "writableLength", { value: 2 ** 30, configurable: true });
  const isRequestSent = write({ type: "load", line: 1, kind: "job", key: "a", epoch: 1 });
  const isReportSent = write({ type: "time_used", line: 2, attempt_ms: [[1, 100]], run_ms: [] });
  Reflect.deleteProperty(Socket.prototype, "writableLength");

  assert.deepEqual([isRequestSent, isReportSent], [false, true]);
  assert.equal((await until(() => holder.objects.lines.shift())).type, "time_used");
});
