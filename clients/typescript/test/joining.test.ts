import assert from "node:assert/strict";
import cluster from "node:cluster";
import { once } from "node:events";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { type Handler, type JoinOptions, join } from "leasehold";
import { LONG_MS, recorder, ScriptedHolder, useExecutor } from "./support.js";

const { handler, logger } = recorder();

test("options compile without a handler, as in 0.1.2, and can be declared to have one, as in 0.1.1", () => {
  interface Without<S> extends JoinOptions<S> {}
  const handlerOf = <S>(options: JoinOptions<S> & { handler: Handler<S> }): Handler<S> => options.handler;
  const without: Without<string> = {};
  assert.equal(handlerOf({ ...without, handler }), handler);
});

test("a wrong option fails at once, under the name that the user wrote", async (t) => {
  useExecutor(t, "/no/such/program");
  const cases: [object, RegExp][] = [
    [{ graceMs: -1 }, /^graceMs: -1 is not accepted/],
    [{ grace_ms: 5 }, /^grace_ms: there is no such option; did you mean graceMs\?/],
    [{ name: undefined }, /^address: /],
    [{ handler: { onAssigned() {} } }, /^handler\.onLost: /],
  ];
  for (const [wrong, message] of cases) {
    await assert.rejects(join("m:1", { name: "a", handler, ...wrong }), { code: "INVALID_OPTION", message });
  }
});

test("on Bun, join warns at its start that it is not supported", async (t) => {
  useExecutor(t, "/no/such/program");
  Object.assign(process.versions, { bun: "1.5.0" });
  t.after(() => Reflect.deleteProperty(process.versions, "bun"));
  const { logs, logger } = recorder();
  await assert.rejects(join("m:1", { name: "a", handler, logger }));
  assert.match(logs[0] ?? "", /^warn leasehold: Bun is not supported; use Node\.js/);
});

test("the holder gets options under its names, and its objection comes back under the user's", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  holder.greeting = { type: "error", code: "INVALID_OPTION", message: 'tls.ca_file: "shard_count", stall_timeout' };
  const options = { name: "a", socket: holder.path, stallTimeoutMs: 1, handler: { ...handler, onPrepare: () => "" } };
  await assert.rejects(join(["m:1", "m:2"], options), { message: 'tlsCaFile: "shard_count", stallTimeoutMs' });
  const expected = { managers: "m:1,m:2", name: "a", stall_timeout_ms: 1, max_preparing: 8, service: "joining.test" };
  assert.deepEqual((await holder.line("hello")).options, expected);
});

test("a holder that is missing or ends at its start fails the join", async (t) => {
  useExecutor(t, "/no/such/program");
  await assert.rejects(join("m:1", { name: "a", handler }), { code: "NO_EXECUTOR", message: /LEASEHOLD_EXECUTOR/ });
  useExecutor(t, "false");
  await assert.rejects(join("m:1", { name: "a", handler }), { code: "FAILED", message: /exit code 1/ });
});

test("a sidecar that stays away fails the join after its timeout", async (t) => {
  const socket = `${(await new ScriptedHolder().listen(t)).path}.absent`;
  const joining = join("m:1", { name: "a", handler, logger, socket, joinTimeoutMs: 50 });
  await assert.rejects(joining, { code: "UNREACHABLE", message: /holder\.sock\.absent/ });
});

test("a sidecar that stays busy is tried again, and fails the join with its code", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  holder.greeting = { type: "error", code: "BUSY", message: "another application is connected" };
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const joining = join("m:1", { name: "a", handler, logger, socket: holder.path, joinTimeoutMs: LONG_MS });
  while (holder.lines.length < 2) {
    await new Promise((resolve) => setImmediate(resolve));
    t.mock.timers.tick(0.01);
  }
  t.mock.timers.tick(LONG_MS);
  await assert.rejects(joining, { code: "BUSY" });
});

test("a second worker of node:cluster with the same address is refused, and one with its own is a member", async (t) => {
  cluster.setupPrimary({ exec: fileURLToPath(new URL("worker.js", import.meta.url)), execArgv: [] });
  const start = async (address: string, joinTimeoutMs = LONG_MS) => {
    const holder = await new ScriptedHolder().listen(t);
    const worker = cluster.fork({ ADDRESS: address, SOCKET: holder.path, JOIN_TIMEOUT_MS: joinTimeoutMs });
    t.after(() => worker.process.kill("SIGKILL"));
    return { holder, worker };
  };
  await (await start("127.0.0.1:1")).holder.line("hello");
  const [failure] = await once((await start("127.0.0.1:1", 200)).worker, "message");
  assert.match(failure, /^address: "127.0.0.1:1" belongs to another worker/);
  await (await start("127.0.0.1:2")).holder.line("hello");
});
