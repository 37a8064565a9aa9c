// Applications and a worker under `shard-manager dev -- COMMAND`. BIN names the folder of the binaries.
import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { BIN, Processes } from "./processes.mjs";

const MANAGER = join(BIN, "shard-manager");
const inPackage = (path) => resolve("clients/typescript", path);

async function dev(t, script, ...flags) {
  const processes = new Processes(t, {});
  const args = ["dev", "--shards", 8, ...flags, "--", process.execPath, inPackage(script)];
  // The executors have sessions of their own, so only dev can end them.
  const { child, managers, gateway } = await processes.dev(MANAGER, args, { signal: "SIGTERM" });
  const ask = async (path, options) => {
    const response = await fetch(new URL(path, gateway), { ...options, signal: AbortSignal.timeout(60_000) });
    const text = await response.text();
    assert.equal(response.status, 200, `${text}${processes.logs()}`);
    return JSON.parse(text || "null");
  };
  return { processes, child, managers, ask };
}

test("U1: the chat and a worker run under dev with no arguments", async (t) => {
  const { processes, managers, ask } = await dev(t, "build/examples/chat.js");
  assert.deepEqual(await ask("/rooms/lobby/visits?user=ann", { method: "POST" }), ["ann"]);
  const worker = `
    import { connect } from "${inPackage("dist/index.js")}";
    import { rooms, visit } from "${inPackage("build/examples/chat-kinds.js")}";
    const client = await connect({ kinds: [rooms] });
    await visit.call("hall", "bob");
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
  assert.deepEqual(await ask("/rooms/hall/visits?user=ann", { method: "POST" }), ["ann", "bob"]);
});

test("U8: a breakpoint beyond the lease and the stall timeout costs neither the turn nor a shard", async (t) => {
  const { child, ask } = await dev(t, "e2e/breakpoint-service.mjs", "--key", "path:/{key}");
  const before = await ask("/ann");
  assert.equal(before.leases.length, 4);
  assert.deepEqual(await ask("/ann?pause=8000"), { ...before, count: 2 });
  assert.deepEqual(await ask("/ann"), { ...before, count: 3 });
  assert.doesNotMatch(child.log, /lost shard|leasehold: (shard|no holder|replacing|the event loop)/);
});
