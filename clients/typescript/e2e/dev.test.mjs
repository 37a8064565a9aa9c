// Applications and a worker under `shard-manager dev` and `up`. BIN names the folder of the binaries.
import assert from "node:assert/strict";
import { once } from "node:events";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { WebSocket } from "ws";
import { BIN, freePorts, Processes } from "./processes.mjs";

const MANAGER = join(BIN, "shard-manager");
const inPackage = (path) => resolve("clients/typescript", path);

async function dev(t, script, ...flags) {
  const processes = new Processes(t, {});
  const args = ["dev", "--shards", 8, ...flags, "--", process.execPath, inPackage(script)];
  // The executors have sessions of their own, so only dev can end them.
  const { child, managers, gateway } = await processes.dev(MANAGER, args, { signal: "SIGTERM" });
  return { processes, child, managers, gateway, ask: asking(processes, gateway) };
}

async function up(t, script, ...flags) {
  const processes = new Processes(t, {});
  const [store, port] = [await processes.postgres(), await freePorts(6)];
  const where = ["--store", store, "--address", "127.0.0.1", "--port", port, "--cluster-port", port + 1];
  const args = ["up", "--name", "e2e", ...where, "--copies", 2, ...flags, "--", process.execPath, inPackage(script)];
  processes.start(MANAGER, args, { signal: "SIGTERM" });
  const gateway = `http://127.0.0.1:${port}`;
  await processes.until("the unit", async () => (await fetch(`${gateway}/readyz`).catch(() => undefined))?.ok);
  return { gateway, ask: asking(processes, gateway) };
}

function asking(processes, gateway) {
  return async (path, options) => {
    const response = await fetch(new URL(path, gateway), { ...options, signal: AbortSignal.timeout(60_000) });
    const text = await response.text();
    assert.equal(response.status, 200, `${text}${processes.logs()}`);
    return JSON.parse(text || "null");
  };
}

for (const start of [dev, up]) {
  test(`U1: the bank runs under ${start.name} with no arguments`, async (t) => {
    const { ask } = await start(t, "build/examples/bank.js");
    const request = { method: "POST", headers: { "content-type": "application/json" }, body: '{"to":"b","amount":5}' };
    assert.deepEqual(await ask("/accounts/a/transfers", request), { number: 1 });
  });

  test(`U1: the room runs under ${start.name} with no arguments`, { timeout: 120_000 }, async (t) => {
    const { gateway } = await start(t, "build/examples/room.js", "--key", "path:/rooms/{key}");
    for (const room of "abcdefgh") {
      const client = new WebSocket(`ws://${new URL(gateway).host}/rooms/${room}`);
      await once(client, "message");
      client.send(room);
      assert.deepEqual(JSON.parse((await once(client, "message"))[0]), [room]);
      client.close();
    }
  });
}

// Enters the chat's lobby as ann. `heard` collects the messages.
function enterLobby(t, gateway) {
  const socket = new WebSocket(`ws://${new URL(gateway).host}/rooms/lobby/socket?user=ann`);
  const heard = [];
  socket.on("message", (data) => heard.push(String(data)));
  t.after(() => socket.terminate());
  return { socket, heard };
}

test("U1: the chat runs under up with no arguments", { timeout: 120_000 }, async (t) => {
  const { gateway } = await up(t, "build/examples/chat.js", "--key", "path:/rooms/{key}");
  const [first] = await once(enterLobby(t, gateway).socket, "message");
  const { history, here } = JSON.parse(first);
  assert.deepEqual(history, []);
  assert.deepEqual(
    here.map(({ user }) => user),
    ["ann"],
  );
});

test("N5: without --key, the chat's socket is closed with 4421, which names the flag", {
  timeout: 120_000,
}, async (t) => {
  const { processes, child, gateway } = await dev(t, "build/examples/chat.js");
  const [code, reason] = await once(enterLobby(t, gateway).socket, "close");
  assert.deepEqual([code, reason.includes("--key")], [4421, true]);
  await processes.until("the advice", () => /leasehold: room: .*--key/.test(child.log));
});

test("U1: the chat and a worker run under dev with no arguments", async (t) => {
  const { processes, managers, gateway } = await dev(t, "build/examples/chat.js", "--key", "path:/rooms/{key}");
  const { heard } = enterLobby(t, gateway);
  await processes.until("the history", () => heard.length > 0);
  const worker = `
    import { connect } from "${inPackage("dist/index.js")}";
    import { post, rooms, users } from "${inPackage("build/examples/chat-kinds.js")}";
    const client = await connect({ kinds: [rooms, users] });
    await post.call("bob", "lobby", "hi");
    await client.close();`;
  processes.run(
    MANAGER,
    "dev",
    "run",
    "--manager",
    managers,
    "--",
    process.execPath,
    "--input-type=module",
    "-e",
    worker,
  );
  await processes.until("the line", () => heard.includes('{"line":{"user":"bob","text":"hi"}}'));
});

test("U8: a breakpoint beyond the lease and the stall timeout costs neither the turn nor a shard", async (t) => {
  const { child, ask } = await dev(t, "e2e/breakpoint-service.mjs", "--key", "path:/{key}");
  const before = await ask("/ann");
  assert.equal(before.leases.length, 4);
  assert.deepEqual(await ask("/ann?pause=8000"), { ...before, count: 2 });
  assert.deepEqual(await ask("/ann"), { ...before, count: 3 });
  assert.doesNotMatch(child.log, /lost shard|leasehold: (shard|no holder|replacing|the event loop)/);
});
