/** What a process reports of the code that blocks or ends it (C9), and how it refuses held work (C10). */

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { buildSync } from "esbuild";
import { WebSocket } from "ws";
import { recorder, ScriptedHolder, until } from "./support.js";
import { ROOM, type Sample, SERVICE, watched } from "./watched.js";

/** Such as `room a edit method`. Code that must not be blamed lacks the last word. */
function named(running: Sample["running"]): string | undefined {
  return running && [running.kind, running.key, running.name, running.work].join(" ").trim();
}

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

const MARKS = [
  ["method", "room a edit method"],
  ["open", "room a open open"],
  ...["load", "reload", "save", "connect", "message", "disconnect", "event", "use"].map((it) => [
    it,
    `room a ${it} live`,
  ]),
  ...["stored message", "background call", "alarm", "task", "listener"].map((it) => [it, undefined]),
] as [string, string | undefined][];

for (const [place, expected] of MARKS) {
  test(`C10: an exit in ${place} leaves ${expected ? "its" : "no"} mark`, async (t) => {
    const { begin, mark, exited } = await watched(t, "exit");
    begin(place);
    assert.deepEqual([(await exited)[0], named(mark())], [3, expected]);
  });
}

test("C10: the mark of the outer step is back after a nested one", async (t) => {
  const { begin, mark, exited } = await watched(t, "nestedExit");
  begin("use");
  await exited;
  assert.equal(named(mark()), "room a use live");
});

test("C10: no mark stays after a block, the messages of a socket, or the methods of a shared commit", async (t) => {
  const { ask, send, line, mark } = await watched(t, "none");
  await ask("open");
  assert.equal(mark(), undefined);

  send(...[1, 2, 3].map((run) => ({ type: "run", run, ...ROOM, method: "count", args: "[]" })));
  await line("commit");
  await until(() => !mark());

  await ask("message");
  await until(() => !mark());
});

test("C10: a slow leak is flagged before it ends the process", async (t) => {
  const { ask, exited, isShortOfMemory } = await watched(t, "leak", { flags: ["--max-old-space-size=48"] });
  await ask("top");
  assert.equal(isShortOfMemory(), false);
  await exited;
  assert.equal(isShortOfMemory(), true);
});

test("C9: the file's name is removed, and the inspector's way in is not enumerable", async (t) => {
  const { ask, path } = await watched(t, "none");
  assert.deepEqual([await ask("globals"), existsSync(path)], ["false", false]);
});

test("C9: nothing is written for a holder that offers no file", async (t) => {
  const { begin, mark, exited, errors } = await watched(t, "exit", { file: "unknown" });
  begin("method");
  await exited;
  assert.deepEqual([mark(), errors], [undefined, []]);
});

test("C9: if the watch cannot start, the service runs, with one warning", async (t) => {
  const { ask, errors } = await watched(t, "none", { file: "missing" });
  assert.equal(await ask("message"), "closed 1000");
  await until(() => errors.length);
  assert.match(errors.join("\n"), /^leasehold: the log may not name what blocks or ends this process: .*ENOENT.*$/);
});

test("C10: held blocks and instances are refused until they are freed, and count as no failure", async (t) => {
  const { ask, hold, errors, holder } = await watched(t, "none");
  const refusal = (work: string) => `OVERLOADED room "a": ${work} has stopped processes, and is held; try again later`;
  await hold("live");
  assert.deepEqual([await ask("use"), await ask("held")], [refusal("its live instance"), "closed 1013"]);
  assert.equal(await ask("open"), "undefined");

  await hold("open");
  assert.deepEqual([await ask("open"), await ask("use")], [refusal("its block of open"), "undefined"]);
  await hold();
  assert.equal(await ask("open"), "undefined");

  const figures = (): string => JSON.stringify(holder.objects.lines.filter(({ type }) => type === "figures"));
  await until(() => /"open"[^}]*"rejected":1/.test(figures()));
  assert.doesNotMatch(figures(), /"failed":[1-9]|"cause":"failed"/);
  assert.deepEqual(errors, []);
});

for (const place of ["alarm", "task"]) {
  test(`C10: no hold applies to the block of the ${place}`, async (t) => {
    const { begin, hold, sample } = await watched(t, "open");
    await hold("open");
    begin(place);
    await sample("spin");
  });
}

for (const place of ["alarm", "task", "use", "top"]) {
  const background = place === "alarm" || place === "task" || undefined;
  test(`C10: a call from ${place} is ${background ? "" : "not "}in the background`, async (t) => {
    const { begin, line } = await watched(t, "call");
    begin(place);
    assert.equal((await line("call")).background, background);
  });
}

for (const holdKeys of [false, undefined]) {
  test(`C10: the holder gets the option holdKeys as ${holdKeys}`, async (t) => {
    const holder = await new ScriptedHolder().listen(t);
    await holder.join({ holdKeys, logger: recorder().logger });
    const { options, running_file } = await holder.line("hello");
    assert.deepEqual([options.hold_keys, running_file], [holdKeys, true]);
  });
}
