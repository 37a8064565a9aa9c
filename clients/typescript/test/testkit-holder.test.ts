/** How the testkit starts, shares and ends its holder. Each program runs in a process of its own. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { EXECUTOR } from "./support.js";

const PACKAGE = fileURLToPath(new URL("../..", import.meta.url));
const PRELUDE = `
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { Kind } from "leasehold";
import { TestShards } from "leasehold/testkit";

async function counter() {
  const kind = new Kind("count", { initial: () => 0 });
  const add = kind.method("add", (count) => ++count.state);
  const test = new TestShards(undefined, 1, { kinds: [kind], logger: { warn() {}, error() {} } });
  await test.assignAll();
  return { test, kind, add };
}
`;

function newFolder(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), "testkit-"));
  t.after(() => rmSync(folder, { recursive: true }));
  return folder;
}

/** A shell script that takes the holder's place. */
function executor(t: TestContext, script: string): string {
  const path = join(newFolder(t), "shard-executor");
  writeFileSync(path, `#!/bin/sh\n${script}\n`, { mode: 0o700 });
  return path;
}

/** Returns when the program has succeeded, and its holder, which shares its standard error, has ended too. */
async function run(program: string, variables: Record<string, string> = {}): Promise<void> {
  const args = ["--expose-gc", "--no-warnings", "--input-type=module", "--eval", PRELUDE + program];
  await promisify(execFile)(process.execPath, args, { cwd: PACKAGE, env: { ...process.env, ...variables } });
}

test("without a binary a handler can be tested, and objects say what is missing", async () => {
  const program = `
    const test = new TestShards();
    await test.assignAll();
    assert.equal(await test.revoke(0), "HANDED_OVER");

    const missing = { code: "NO_EXECUTOR", message: /cannot start .missing.*LEASEHOLD_EXECUTOR/ };
    await assert.rejects(counter(), missing);
    await assert.rejects(test.shards.objects("count", { initial: () => 0 }).open("a", () => {}), missing);
    await test.shards.leave();
  `;
  await run(program, { LEASEHOLD_EXECUTOR: "/missing" });
});

test("a binary without the command is named as one of another release", async (t) => {
  const program = `await assert.rejects(counter(), { code: "UNSUPPORTED_VERSION", message: /same release/ });`;
  await run(program, { LEASEHOLD_EXECUTOR: executor(t, "exit 2") });
});

test("testkits share one holder; if it dies their calls and steps fail, and the next one gets another", async (t) => {
  const program = `
    const holders = () => readFileSync(process.env.LEASEHOLD_EXECUTOR + ".pids", "utf8").trim().split("\\n");
    const first = await counter();
    const second = await counter();
    assert.deepEqual([await first.add.call("a"), await second.add.call("a"), holders().length], [1, 1, 1]);

    process.kill(Number(holders()[0]), "SIGKILL");
    const ended = { code: "FAILED", message: /the testkit's holder, has ended/ };
    await assert.rejects(first.add.call("a"));
    await assert.rejects(first.test.deliver(), ended);
    await assert.rejects(second.test.shards.leave(), ended);

    const third = await counter();
    assert.deepEqual([await third.add.call("a"), holders().length], [1, 2]);
  `;
  await run(program, { LEASEHOLD_EXECUTOR: executor(t, `echo $$ >>"$0.pids"; exec "${EXECUTOR}" "$@"`) });
});

test("a holder that does not answer is killed, also behind a wrapper, and while a request is written", async (t) => {
  const program = `
    const { HolderProcess } = await import("#internal/testkit/process");
    for (const size of [0, 10_000_000]) {
      const holder = new HolderProcess({}, 100);
      const killed = { code: "FAILED", message: /has not answered for 100 ms, and was killed/ };
      assert.throws(() => holder.ask({ cluster: 1, uptime_ms: 0, lines: " ".repeat(size) }), killed);
    }
  `;
  await run(program, { LEASEHOLD_EXECUTOR: executor(t, "sleep 600; exit") });
});

test("a waiting call keeps the process alive, a watcher does not, and no file is left", async (t) => {
  const program = `
    const { test, kind, add } = await counter();
    const watcher = kind.at("a").watch()[Symbol.asyncIterator]();
    await watcher.next();
    void watcher.next();
    await test.revoke(0);
    await assert.rejects(add.with({ timeoutMs: 300 }).call("a"), { code: "UNREACHABLE" });
  `;
  const folder = newFolder(t);
  await run(program, { TMPDIR: folder });
  assert.deepEqual(readdirSync(folder), []);
});

test("the cluster of a testkit that has left, or is garbage, is closed", async () => {
  await run(`
    const { HolderProcess } = await import("#internal/testkit/process");
    const { test } = await counter();
    const holder = HolderProcess.shared();
    const isOpen = (cluster) => !holder.ask({ cluster, uptime_ms: 0 }).error;

    await counter().then(() => {});
    while (isOpen(2)) {
      await new Promise((resolve) => setTimeout(resolve, 10));
      gc();
    }

    assert.ok(isOpen(1));
    await test.shards.leave();
    assert.deepEqual([isOpen(1), test.keptMessages()], [false, []]);
  `);
});

test("calls and steps work while the timers and the date are faked", async () => {
  await run(`
    const { mock } = await import("node:test");
    const { test, add } = await counter();
    mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
    const tomorrow = Date.now() + 86_400_000;
    Date.now = () => tomorrow;
    performance.now = () => 0;

    assert.equal(await add.call("a"), 1);
    await test.advance(3_600_000);
    test.failNextCommit({ stored: false });
    assert.equal(await add.call("a"), 2);
  `);
});

test("jobs go on after their pause, and a step that waits in vain gives up, while the timers are faked", async () => {
  await run(`
    const { mock } = await import("node:test");
    mock.timers.enable({ apis: ["setTimeout", "setInterval"] });
    const kind = new Kind("busy", { initial: () => 0 });
    const block = kind.method("block", () => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30));
    const spread = kind.method("spread", (busy) => {
      for (const key of ["a", "b", "c", "d"]) busy.send(block, key);
    });
    const test = new TestShards(undefined, 1, { kinds: [kind] });
    await test.assignAll();

    await spread.call("a");
    await Promise.all([test.deliver(), block.call("e")]);
    await test.shards.leave();

    const handler = { onAssigned: () => new Promise(() => {}), onLost() {} };
    const stuck = new TestShards(handler, 1, { graceMs: 100, timeoutMs: 100 });
    await assert.rejects(stuck.assign(0), /gave up waiting for shard 0 to load/);
  `);
});

test("a fake with which the testkit would hang fails each call and step at once, and is named", async () => {
  await run(`
    const { mock } = await import("node:test");
    const { test, kind, add } = await counter();
    const live = kind.live({});
    const faked = (name) => ({ code: "FAILED", message: new RegExp(name + " is faked.* Fake only setTimeout") });

    mock.timers.enable();
    assert.throws(() => new TestShards(), faked("setImmediate"));
    assert.throws(() => test.connect(live, "a"), faked("setImmediate"));
    await assert.rejects(add.call("a"), faked("setImmediate"));
    await assert.rejects(test.advance(1), faked("setImmediate"));
    mock.timers.reset();

    // This is how Jest, Vitest and Sinon mark their fakes.
    for (const [name, fake] of Object.entries({ nextTick: process.nextTick, queueMicrotask, performance })) {
      fake.clock = {};
      await assert.rejects(test.deliver(), faked(name));
      delete fake.clock;
    }
    assert.equal(await add.call("a"), 1);

    mock.timers.enable();
    await assert.rejects(test.revoke(0), faked("setImmediate"));
    await assert.rejects(test.shards.leave(), faked("setImmediate"));
  `);
});
