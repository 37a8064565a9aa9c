/** The lines about tables, between the package and a holder that the test scripts. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { ConstraintViolated, Kind, Table, TableUnavailable } from "leasehold";
import { occupy } from "./chat.js";
import { COMMITTED, failure } from "./scripted-runs.js";
import { turns } from "./serving.js";
import { LONG_MS, recorder, ScriptedHolder, until } from "./support.js";

interface Person {
  email: string;
  tags?: string[];
}

const VIOLATION = { table: "public.members", constraint: "one_email", sort: "unique" };
const REFUSED = { ...failure("CONSTRAINT_VIOLATED"), violation: VIOLATION };
const MIB = 1024 * 1024;

const worklog = new Table<{ spentMinutes: number; note?: string }>("worklog", {
  columns: { spentMinutes: "spent_minutes", note: { optional: true } },
});

/** An executor with the person "a" in memory, whose stored row still needs `migrate`. */
async function scripted(t: TestContext) {
  // A batch and a slice end after some milliseconds, which a busy machine must not decide.
  const clock = { now: performance.now(), rowMs: 0, rows: 0 };
  t.mock.method(performance, "now", () => clock.now);

  const people = new Kind<Person>("person", {
    initial: () => ({ email: "" }),
    migrate: ({ mail, ...person }) => ({ email: mail, ...person }),
    inserts: [worklog],
    onAlarm() {},
  });
  people.table("public.members", { key: "person", version: 3, columns: { email: true } }, (key, person) => {
    clock.now += clock.rowMs;
    clock.rows++;
    if (person.email === "broken") throw new RangeError(`no row for ${key}`);
    // Neither the stored state nor the next table's may change by this.
    person.tags?.push("leaked");
    return person.email ? { email: person.email } : null;
  });
  people.table("tags", { key: "person", columns: { tag: true } }, (_, { tags = [] }) => tags.map((tag) => ({ tag })));
  const edit = people.method("edit", (turn, email: string | null, note?: string) => {
    if (email !== null) turn.state.email = email;
    if (note !== undefined) turn.insert(worklog, { spentMinutes: 1, note });
  });

  const holder = await new ScriptedHolder().listen(t);
  holder.greeting.features = ["tables"];
  const { logger } = recorder();
  const shards = await holder.join({ store: "sqlite:unused", storeTimeoutMs: LONG_MS, logger, kinds: [people] });
  await holder.answer({ own: { 0: 7 } });

  const send = (...lines: object[]) => {
    holder.objects.socket?.write(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  };
  const expect = async (type: string, answer?: object) => {
    const line = await until(() => holder.objects.lines.shift());
    assert.equal(line.type, type, JSON.stringify(line).slice(0, 500));
    if (answer) send({ ...answer, to: line.line });
    return line;
  };
  const greet = async () => {
    await expect("hello", holder.greeting);
    const tables = await expect("tables");
    await expect("alarms");
    return tables;
  };

  const declared = await greet();
  await Promise.all([people.read("a"), expect("load", { type: "object", version: 4, json: '{"mail":"ann"}' })]);
  return { people, edit, holder, shards, clock, declared, send, expect, greet };
}

function run(run: number, method: string, ...args: unknown[]): object {
  return { type: "run", run, kind: "person", key: "a", epoch: 7, method, args: JSON.stringify(args) };
}

function derive(states: object[], table = "public.members") {
  const objects: object[] = states.map((state, at) => ({ key: `k${at}`, json: JSON.stringify(state) }));
  return { type: "derive", run: 9, kind: "person", table, objects };
}

/** The step of a turn that stores a state without tags. */
const stepFor = (email: string) => ({ "public.members": JSON.stringify([[email]]), tags: "[]" });

test("the tables of a kind are its first line on each connection", async (t) => {
  const { declared, holder, greet } = await scripted(t);
  const tables = [
    { name: "worklog", columns: ["spent_minutes", "note"] },
    { name: "public.members", columns: ["email"], key: "person", version: 3 },
    { name: "tags", columns: ["tag"], key: "person", version: 1 },
  ];
  assert.deepEqual(declared, { type: "tables", kind: "person", tables });

  holder.objects.socket?.destroy();
  assert.deepEqual(await greet(), declared);
});

test("a kind that is declared later sends its tables at once, and one without tables sends nothing of them", async (t) => {
  const { shards, expect } = await scripted(t);
  shards.objects("late", { initial: () => 0, inserts: [worklog], onAlarm() {} });
  assert.equal((await expect("tables")).kind, "late");
  await expect("alarms");

  const plain = shards.objects("plain", { initial: () => 0 });
  const opened = plain.open("a", (turn) => turn.state++);
  await expect("load", { type: "object", version: 0 });
  assert.equal("rows" in (await expect("commit", COMMITTED)), false);
  await opened;
});

test("X2: each table's function gets a state of its own, and cannot change the stored one", async (t) => {
  const { people, expect } = await scripted(t);
  const opened = people.open("a", (turn) => {
    turn.state.tags = ["x"];
    return turn.state;
  });
  const commit = await expect("commit", COMMITTED);
  assert.deepEqual(commit.rows, [{ "public.members": '[["ann"]]', tags: '[["x"]]' }]);
  const states = [JSON.parse(commit.json), await opened, await people.read("a")];
  for (const state of states) assert.deepEqual(state.tags, ["x"]);
});

test("X2: a turn that leaves the state as it is has no derived rows, unless it creates the object", async (t) => {
  const { people, expect } = await scripted(t);
  const setAlarm = (key: string) =>
    people.open(key, (turn) => {
      turn.alarm = new Date(5);
    });
  const [, stored] = await Promise.all([setAlarm("a"), expect("commit", COMMITTED)]);
  assert.equal(stored.rows, undefined);

  const creating = setAlarm("new");
  await expect("load", { type: "object", version: 0 });
  assert.deepEqual((await expect("commit", COMMITTED)).rows, [{ "public.members": "[]", tags: "[]" }]);
  await creating;
});

test("X3: methods that share a commit give one step each, and one whose function fails gives none", async (t) => {
  const { send, expect } = await scripted(t);
  const edits = [[null, "first"], ["one"], [null], ["broken", "lost"], ["two", "last"]];
  send(...edits.map((args, at) => run(at + 1, "edit", ...args)));
  const commit = await expect("commit", COMMITTED);
  const steps = [{ worklog: '[[1,"first"]]' }, stepFor("one"), { ...stepFor("two"), worklog: '[[1,"last"]]' }];
  assert.deepEqual(commit.rows, steps);
  assert.deepEqual(
    commit.runs.map((ended: { run: number }) => ended.run),
    [1, 2, 5],
  );
});

test("X2: a migration stores the derived rows with the state, and only if it changes that", async (t) => {
  const { send, expect } = await scripted(t);
  send(run(1, "#migrate"));
  assert.deepEqual((await expect("commit", COMMITTED)).rows, [stepFor("ann")]);
  send(run(2, "#migrate"));
  assert.equal((await expect("ran")).outcome, '{"result":false}');
});

test("rows count towards the bytes of a turn, and of a shared commit", async (t) => {
  const { people, send, expect } = await scripted(t);
  const tooLarge = { code: "INVALID_STATE", tooLarge: true };
  const inserting = people.open("a", (turn) => turn.insert(worklog, { spentMinutes: 1, note: "x".repeat(4 * MIB) }));
  await assert.rejects(inserting, tooLarge);
  const deriving = people.open("a", (turn) => {
    turn.insert(worklog, { spentMinutes: 1, note: "x".repeat(2 * MIB) });
    turn.state.email = "x".repeat(2 * MIB);
  });
  await assert.rejects(deriving, tooLarge);

  // Keep the key's turn until all runs have arrived, which the answer to the last line shows.
  const occupied = await occupy(people, "a");
  send(...[1, 2, 3, 4, 5].map((number) => run(number, "edit", null, "x".repeat(MIB - 100))), derive([]));
  await expect("derived");
  occupied.finish();
  assert.equal((await expect("commit", COMMITTED)).rows.length, 4);
  assert.equal((await expect("commit", COMMITTED)).rows.length, 1);
});

test("X3: a refused shared commit is repeated one by one, and the refused run's line has the violation", async (t) => {
  const { send, expect } = await scripted(t);
  send(run(1, "edit", "taken"), run(2, "edit", "free"));
  await expect("commit", REFUSED);
  assert.deepEqual((await expect("commit", REFUSED)).rows, [stepFor("taken")]);
  const { run: number, code, message, violation } = await expect("ran");
  assert.deepEqual([number, code, message, violation], [1, "CONSTRAINT_VIOLATED", "as scripted", VIOLATION]);
  assert.deepEqual((await expect("commit", COMMITTED)).rows, [stepFor("free")]);
});

test("X3, X4: a caller gets both refusals as their classes", async (t) => {
  const { edit, expect } = await scripted(t);
  const outcome = JSON.stringify({ rejected: { code: "LEASEHOLD_CONSTRAINT", message: "no", data: VIOLATION } });
  const [violated] = await Promise.all([
    edit.call("a", "b").catch((it) => it),
    expect("call", { type: "outcome", outcome }),
  ]);
  assert.ok(violated instanceof ConstraintViolated);
  assert.deepEqual([violated.table, violated.constraint, violated.sort], Object.values(VIOLATION));

  await Promise.all([
    assert.rejects(edit.call("a", "b"), TableUnavailable),
    expect("call", failure("TABLE_UNAVAILABLE")),
  ]);
});

test("X4: turns that have waited out a table fail with it, and later turns and other objects go on", async (t) => {
  const { people, clock, send, expect } = await scripted(t);
  send(run(1, "edit", "one"), run(2, "edit", "two"));
  const commit = await expect("commit");
  const other = people.open("b", (turn) => turn.state.email);
  const load = await expect("load");

  clock.now += LONG_MS * 0.95;
  send({ ...failure("TABLE_UNAVAILABLE"), to: commit.line });
  for (const number of [1, 2]) {
    const ran = await expect("ran");
    assert.deepEqual([ran.run, ran.code], [number, "TABLE_UNAVAILABLE"]);
    assert.match(ran.message, /as scripted/);
  }

  send({ type: "object", version: 0, to: load.line }, run(3, "edit", "three"));
  assert.equal(await other, "");
  assert.deepEqual((await expect("commit", COMMITTED)).rows, [stepFor("three")]);
});

test("X5: derive gives the rows of each state as a load reads it, or its error", async (t) => {
  const { send, expect } = await scripted(t);
  const line = derive([{ mail: "old" }, { email: "" }, { email: "broken" }, { email: "\ud800" }]);
  line.objects.push({ key: "binary", bytes: "AA==" }, { key: "last", json: '{"email":"new"}' });
  send(line);

  const { run, results } = await expect("derived");
  const [old, none, broken, surrogate, binary, last] = results;
  assert.deepEqual([run, old, none, last], [9, { rows: '[["old"]]' }, { rows: "[]" }, { rows: '[["new"]]' }]);
  assert.deepEqual(broken, { error: "RangeError: no row for k2" });
  assert.match(surrogate.error, /public\.members.*email.*lone surrogate/);
  assert.match(binary.error, /cannot be decoded/);
});

test("X5: derive for a table that is not derived here gives an error for each object", async (t) => {
  const { send, expect } = await scripted(t);
  send(derive([{}, {}], "worklog"));
  const error = 'the owner\'s kind "person" derives no table worklog';
  assert.deepEqual((await expect("derived")).results, [{ error }, { error }]);
});

test("X5: derive is answered while a commit of that object is awaited, and leaves its memory alone", async (t) => {
  const { people, send, expect } = await scripted(t);
  send(run(1, "edit", "new"));
  const commit = await expect("commit");
  send({ ...derive([]), objects: [{ key: "a", json: '{"email":"stored"}' }] });
  assert.deepEqual((await expect("derived")).results, [{ rows: '[["stored"]]' }]);

  send({ ...COMMITTED, to: commit.line });
  assert.deepEqual(await people.read("a"), { email: "new" });
});

test("X5: an answer to derive ends once it has more than 4 MiB", async (t) => {
  const { send, expect } = await scripted(t);
  send(derive(Array(4).fill({ email: "x".repeat(1.5 * MIB) })));
  assert.equal((await expect("derived")).results.length, 3);
});

test("X5, M15: a slow function lets the event loop turn between objects", async (t) => {
  const { clock, send, expect } = await scripted(t);
  clock.rowMs = 60;
  const seen = new Set<number>();
  send(derive(Array(4).fill({ email: "e" })));
  while (clock.rows < 4) {
    seen.add(clock.rows);
    // The scheduler's pauses end only if time passes.
    clock.now += 0.01;
    await new Promise(setImmediate);
  }

  assert.deepEqual([...seen], [0, 1, 2, 3]);
  assert.equal((await expect("derived")).results.length, 4);
});

test("X5: a derive of a broken connection is given up, and not answered on the next", async (t) => {
  const { people, holder, clock, send, expect, greet } = await scripted(t);
  // The clock stands still, so the scheduler pauses after the first object, in favour of this caller.
  clock.rowMs = 60;
  await people.read("a");
  send(derive(Array(100).fill({ email: "e" })));
  await until(() => clock.rows > 0);

  holder.objects.socket?.destroy();
  await greet();
  const rows = clock.rows;
  clock.rowMs = 0;
  clock.now += 1000;
  send({ ...derive([{ email: "f" }]), run: 10 });
  assert.equal((await expect("derived")).run, 10);
  await turns();
  assert.deepEqual([holder.objects.lines, clock.rows], [[], rows + 1]);
});
