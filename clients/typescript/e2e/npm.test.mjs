// A new user's first minutes with the tarball that `make npm` builds, or with those in TARBALLS, separated by colons.
import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { Processes } from "./processes.mjs";

const [, version] = readFileSync("Cargo.toml", "utf8").match(/^version = "(.*)"/m);
const tarballs = process.env.TARBALLS?.split(":") ?? [resolve(`target/dist/leasehold-${version}.tgz`)];
const KEYS = [...Array.from({ length: 200 }, (_, index) => `user-${index}`), "zoë", "東京", "a/b c"];

function withoutRust() {
  const { LEASEHOLD_EXECUTOR: _, PATH, ...rest } = process.env;
  const isClean = (folder) => ["cargo", "rustc", "shard-executor"].every((name) => !existsSync(join(folder, name)));
  // npx must not fetch a package if the command is missing.
  return { ...rest, npm_config_yes: "false", PATH: PATH.split(":").filter(isClean).join(":") };
}

function assertNoticesBesideBinaries(modules) {
  const packages = readdirSync(modules).filter((name) => existsSync(join(modules, name, "libexec/shard-executor")));
  assert.notDeepEqual(packages, []);
  for (const name of packages) {
    for (const file of ["LICENSE", "THIRD-PARTY-NOTICES.txt"]) {
      assert.ok(readFileSync(join(modules, name, file)).equals(readFileSync(file)), `${name} has another ${file}`);
    }
  }
}

// Visits every key through the gateway, expects each count to be `round`, and returns the processes that answered.
async function visitAll(gateway, round) {
  const pids = new Set();
  for (const key of KEYS) {
    const response = await fetch(new URL(encodeURIComponent(key), gateway), { signal: AbortSignal.timeout(60_000) });
    const text = await response.text();
    const [, count, answered, pid] = text.match(/^visit (\d+) of (.*), in process (\d+)\n$/) ?? [];
    assert.deepEqual([response.status, answered, Number(count)], [200, key, round], text);
    pids.add(Number(pid));
  }
  return pids;
}

test("U8: one command runs the manual's service from the tarball, and every count survives dev kill", async (t) => {
  const project = new Processes(t, withoutRust());
  project.run("npm", "init", "-y");
  project.run("npm", "install", "--no-audit", "--no-fund", ...tarballs);
  assertNoticesBesideBinaries(join(project.folder, "node_modules"));
  const manual = readFileSync("docs/languages/typescript.md", "utf8");
  writeFileSync(join(project.folder, "visits.mjs"), manual.match(/```js\n(.*?)```/s)[1]);
  const [command] = manual.match(/^npx shard-manager dev .* -- node visits\.mjs$/m);
  // The executors have sessions of their own, so only dev can end them after a failure.
  const start = () => project.dev("sh", ["-c", `exec ${command}`], { signal: "SIGTERM" });

  const { child: dev, managers, gateway } = await start();
  const ask = (...args) => project.run("npx", "shard-manager", "dev", ...args, "--manager", managers);
  let round = 0;
  const both = await visitAll(gateway, ++round);
  assert.equal(both.size, 2);

  ask("kill", "executor-1");
  const [survivor, ...others] = await visitAll(gateway, ++round);
  assert.deepEqual([both.has(survivor), others], [true, []]);
  for (const path of ["/", "/%ff"]) assert.equal((await fetch(new URL(path, gateway))).status, 400);

  ask("start", "executor-1");
  await project.until("both executors to answer", async () => (await visitAll(gateway, ++round)).size === 2);

  // The executors and their holders share dev's stderr, so it is `closed` only when they have ended too.
  dev.kill("SIGTERM");
  await project.until("SIGTERM to reach dev through npx", () => dev.closed);
  assert.match(dev.log, /SIGTERM: stopping/);
  assert.doesNotMatch(dev.log, /leasehold: (shard|no holder|this process)/);

  const { child: again } = await start();
  process.kill(-again.pid, "SIGINT"); // as Ctrl-C does
  await project.until("SIGINT to reach dev", () => again.closed);
  assert.match(again.log, /SIGINT: stopping/);
  const leftBehind = readdirSync(project.folder).filter((name) => name.startsWith("leasehold-"));
  assert.deepEqual(leftBehind, []);
});
