/** What a process reports of the code that ends it, and how it refuses held work (C10). */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { recorder, ScriptedHolder, until } from "./support.js";
import { named, ROOM, watched } from "./watched.js";

const MARKS = [
  ["method", "room a edit method"],
  ["open", "room a open open"],
  ...["load", "reload", "save", "connect", "message", "disconnect", "event", "use"].map((it) => [
    it,
    `room a ${it} live`,
  ]),
  ["clean-up", "room a a clean-up live"],
  ["abort", "room a a clean-up live"],
  ...["stored message", "background call", "alarm", "task", "listener"].map((it) => [it, undefined]),
] as [string, string | undefined][];

for (const [place, expected] of MARKS) {
  test(`C10: an exit in ${place} leaves ${expected ? "its" : "no"} mark`, async (t) => {
    const { begin, mark, exited } = await watched(t, "exit");
    begin(place);
    assert.deepEqual([(await exited)[0], named(mark())], [3, expected]);
  });
}

for (const [fault, place, expected] of [
  ["throwInTimer", "use", "room a use live"],
  ["throwInTimer", "open", undefined],
  ["throwInTimer", "top", undefined],
  ["rejectInTimer", "use", undefined],
] as const) {
  test(`C10: ${fault} after ${place} leaves ${expected ? "its" : "no"} mark`, async (t) => {
    const { begin, mark, exited } = await watched(t, fault);
    begin(place);
    assert.deepEqual([(await exited)[0], named(mark())], [1, expected]);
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
