/** What a process reports of the code that blocks it (C9). */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { buildSync } from "esbuild";
import { WebSocket } from "ws";
import { until } from "./support.js";
import { named, SERVICE, watched } from "./watched.js";

const SAMPLES = [
  ["loop", "method", "spin", "room a edit method"],
  ["afterAwait", "method", "spin", "room a edit method"],
  ["regex", "method", "match", "room a edit method"],
  ["wasm", "method", "wasm://", "room a edit method"],
  ["afterAwait", "open", "spin", "room a open open"],
  ["afterAwait", "message", "spin", "room a message live"],
  ["inTimer", "load", "spin", "room a load live"],
  ["inTimer", "method", "spin", "room a edit"],
  ["inTimer", "open", "spin", "room a open"],
  ["inSocket", "use", "spin", "room a use"],
  ["loop", "stored message", "spin", "room a edit"],
  ["loop", "background call", "spin", "room a edit"],
  ["afterAwait", "alarm", "spin", "room a onAlarm"],
  ["afterAwait", "task", "spin", "room a render"],
  ["open", "task", "spin", "room a open"],
  ["loop", "derive", "spin", "room a seats method"],
  ["loop", "block's rows", "spin", "room a open open"],
  ["loop", "save's rows", "spin", "room a save live"],
  ["loop", "top", "spin", undefined],
] as const;

for (const [fault, place, frame, expected] of SAMPLES) {
  test(`C9: the samples of the fault ${fault} in ${place} name ${expected ?? "no key"}, and the line`, async (t) => {
    const { begin, sample } = await watched(t, fault);
    begin(place);
    const [first, second] = [await sample(frame), await sample(frame)];
    assert.equal(named(first.running), expected);
    assert.deepEqual(second.running, first.running);
    assert.match(first.stack ?? "", fault === "wasm" ? /^wasm:/ : /^\S+ .*watched-service\.js:\d+/);
  });
}

test("C9: a sample names the key of a request", async (t) => {
  const { begin, sample } = await watched(t, "afterAwait");
  begin("request");
  const { request, running } = await sample("spin");
  assert.deepEqual([request, running], ["asked", undefined]);
});

test("C10: a crowd of one instance's timers is no single step", async (t) => {
  const { begin, sample } = await watched(t, "crowd");
  begin("load");
  assert.notEqual((await sample("listOnTimeout")).running?.run, (await sample("listOnTimeout")).running?.run);
});

test("C9: a bundle needs no further file", async (t) => {
  const folder = mkdtempSync(`${tmpdir()}/bundle-`);
  t.after(() => rmSync(folder, { recursive: true }));
  const program = `${folder}/service.cjs`;
  const options = { bundle: true, minify: true, keepNames: true, platform: "node", logLevel: "error" } as const;
  buildSync({ ...options, entryPoints: [SERVICE], outfile: program });

  const { begin, sample } = await watched(t, "afterAwait", { program });
  begin("method");
  assert.equal(named((await sample("spin")).running), "room a edit method");
});

test("C9: under the permission model, a long step is marked, and the process lives on", async (t) => {
  const isKnown = (flag: string): boolean => process.allowedNodeEnvironmentFlags.has(flag);
  const model = isKnown("--permission") ? "--permission" : "--experimental-permission";
  const flags = [
    model,
    "--allow-fs-read=*",
    "--allow-fs-write=*",
    "--allow-worker",
    ...["--allow-net"].filter(isKnown),
  ];

  const { ask, mark, exited } = await watched(t, "slow", { flags });
  const outcome = Promise.race([ask("open"), exited]);
  assert.equal(named(await until(mark)), "room a open open");
  assert.equal(await outcome, "timed-out");
});

test("C10: code that loops is blamed while a debugger could connect", async (t) => {
  const { begin, sample } = await watched(t, "loop", { flags: ["--inspect=127.0.0.1:0"] });
  begin("method");
  for (let left = 100; !(await sample("spin")).running?.work; left--) assert.ok(left > 0);
});

test("C10: code that a debugger holds is named, but not blamed", async (t) => {
  const { begin, sample, errors } = await watched(t, "breakpoint", { flags: ["--inspect=127.0.0.1:0"] });
  const session = new WebSocket(await until(() => /ws:\S+/.exec(errors.join(" "))?.[0]));
  await once(session, "open");
  session.send(JSON.stringify({ id: 1, method: "Debugger.enable" }));
  await new Promise((enabled) => session.on("message", (data) => JSON.parse(`${data}`).id && enabled(data)));

  begin("method");
  // The first samples also count the time before the breakpoint.
  for (let left = 20; named((await sample("breakpoint")).running) !== "room a edit"; left--) assert.ok(left > 0);
  session.terminate();
});
