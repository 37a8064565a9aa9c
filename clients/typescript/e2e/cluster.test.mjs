// The built package with real holders and a real gateway. BIN names the folder of the binaries.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { buildSync } from "esbuild";
import { MAX_SILENCE_MS } from "#internal/core/silence";
import { BIN, freePort, Processes } from "./processes.mjs";

const PACKAGE = resolve("clients/typescript");
const SHARDS = 8;
const count = (child, word) => child.log.split("\n").filter((line) => line === word).length;

// A project that has installed the package, and a cluster for it. No binary is on its PATH.
async function project(t, source) {
  const processes = new Processes(t, { PATH: "" });
  const modules = join(processes.folder, "node_modules");
  mkdirSync(join(modules, "leasehold"), { recursive: true });
  for (const name of ["dist", "package.json"]) {
    cpSync(join(PACKAGE, name), join(modules, "leasehold", name), { recursive: true });
  }
  symlinkSync(BIN, join(modules, "leasehold/libexec"));
  for (const name of ["@node-rs", "express", "express4", "fastify"]) {
    symlinkSync(join(PACKAGE, "node_modules", name), join(modules, name));
  }
  writeFileSync(join(processes.folder, "app.mjs"), source);
  const args = ["dev", "--bare", "--shards", SHARDS, "--key", "path:/carts/{key}"];
  const { managers, gateway } = await processes.dev(join(BIN, "shard-manager"), args);
  const start = async (file = "app.mjs") => processes.start(process.execPath, [file, managers, await freePort()]);
  return { processes, modules, gateway, start };
}

const PRELUDE = `
  import { createServer } from "node:http";
  import { join, keyFromPath, ShardMiddleware } from "leasehold";
  const [host, port] = ["127.0.0.1", Number(process.argv[3])];
  const onAssigned = () => (console.log("assigned"), {});
  const handler = { onAssigned, onRevoked() {}, onLost: () => console.log("lost") };
  const joining = (options) => join(process.argv[2], { address: host + ":" + port, handler, ...options });
`;

// Joins with a database, and logs each block of `open` that has been stored.
const JOIN_WITH_STORE = `
  const shards = await joining({ store: "sqlite:test.db" });
  const declare = shards.objects.bind(shards);
  shards.objects = (...definition) => {
    const objects = declare(...definition);
    return { open: (key, block) => objects.open(key, block).then(() => console.log("saved")) };
  };
`;

const MANUAL = readFileSync("docs/languages/typescript.md", "utf8");
const [, EXPRESS] = MANUAL.split("### Express")[1].match(/```js\n(.*?)```/s);
const [, FASTIFY] = readFileSync(join(PACKAGE, "examples/servers/fastify.mjs"), "utf8").split("await join();");

for (const [module, name, setup] of [
  ["express4", "express", EXPRESS],
  ["express", "express", EXPRESS],
  ["fastify", "Fastify", FASTIFY],
]) {
  test(`${module}, set up as in the manual: orderly moves fail no POST of 100 kB, and double none`, async (t) => {
    const source = `import ${name} from "${module}"; ${PRELUDE} ${JOIN_WITH_STORE} ${setup}`;
    const { processes, gateway, start } = await project(t, source);
    const copies = [await start()];
    await processes.until("the first copy", () => count(copies[0], "assigned"));
    const body = JSON.stringify(["x".repeat(100_000)]);
    const [post, failures] = [{ method: "POST", headers: { "content-type": "application/json" }, body }, []];
    let [sent, moving] = [0, true];
    const callers = Array.from({ length: 8 }, async () => {
      while (moving && !t.signal.aborted) {
        const response = await fetch(new URL(`/carts/${sent++}`, gateway), post);
        const text = await response.text();
        if (!response.ok) failures.push(text);
      }
    });
    for (let round = 0; round < 2; round++) {
      const [old, next] = [copies.at(-1), await start()];
      copies.push(next);
      await processes.until("the next copy to serve", () => count(next, "saved"));
      old.kill("SIGTERM");
      await processes.until("the old copy to end", () => old.closed);
      assert.equal(old.exitCode, 0, old.log);
    }
    moving = false;
    await Promise.all(callers);
    assert.deepEqual(failures, []);
    await processes.until(
      "one save for each POST",
      () => sent === copies.reduce((sum, it) => sum + count(it, "saved"), 0),
    );
    t.diagnostic(`${sent} POSTs`);
  });
}

test("a frozen holder is replaced, but not one that was paused with its application or ran meanwhile", async (t) => {
  const { processes, start } = await project(t, `${PRELUDE} await joining({ stallTimeoutMs: 3000 });`);
  const app = await start();
  const holder = () => Number(readFileSync(`/proc/${app.pid}/task/${app.pid}/children`, "utf8"));
  const loadsAgain = () => {
    const before = count(app, "assigned");
    return processes.until("the shards to load", () => count(app, "assigned") >= before + SHARDS);
  };
  await loadsAgain();
  const first = holder();
  for (const paused of [[app.pid], [app.pid, first]]) {
    for (const pid of paused) process.kill(pid, "SIGSTOP");
    await sleep(MAX_SILENCE_MS + 500);
    const loaded = loadsAgain();
    for (const pid of paused) await sleep(500, process.kill(pid, "SIGCONT"));
    await loaded;
    assert.equal(holder(), first);
  }
  process.kill(first, "SIGSTOP");
  await loadsAgain().finally(() => holder() === first && process.kill(first, "SIGKILL"));
  assert.notEqual(holder(), first);
  assert.match(app.log, /replacing a holder/);
});

for (const [format, file] of Object.entries({ esm: "out/app.mjs", cjs: "out/app.cjs" })) {
  test(`a bundle in ${format} runs beside node_modules, and alone once it is given the binary it asks for`, async (t) => {
    const main = `joining().then((shards) => shards.enter("a", () => console.log("entered"), { patienceMs: 60000 })
      .finally(() => shards.leave()));`;
    const { processes, modules, start } = await project(t, PRELUDE + main);
    const options = { entryPoints: ["app.mjs"], bundle: true, platform: "node", format, outfile: file };
    assert.deepEqual(buildSync({ absWorkingDir: processes.folder, ...options }).warnings, []);
    const run = async () => {
      const app = await start(file);
      await processes.until("the bundle to end", () => app.closed);
      return `${app.exitCode} ${app.log}`;
    };
    assert.match(await run(), /^0 .*entered/s);
    rmSync(modules, { recursive: true });
    assert.match(await run(), /^1 .*set LEASEHOLD_EXECUTOR.*A bundle does not contain it/s);
    processes.env.LEASEHOLD_EXECUTOR = join(BIN, "shard-executor");
    assert.match(await run(), /^0 .*entered/s);
  });
}
