/** The gate and the saves of live objects, beyond the shared contract. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { Kind, type Live, type LiveInput } from "leasehold";
import { BackOff } from "#internal/objects/live/back-off";
import { occupy, running } from "./chat.js";
import { edit, interceptCommits, notesIn, type Options, refuseCommit, room, roundTrip } from "./live.js";
import { scripted } from "./scripted-runs.js";
import { turns } from "./serving.js";
import { gate, LONG_MS, until } from "./support.js";

const savesIn = (marks: string[]): number => marks.filter((mark) => mark === "save").length;

test("N2: edits that arrive together or during a save share one", async (t) => {
  const database = interceptCommits(t);
  const { enter } = await room();
  const ann = await enter();
  const release = database.hold();
  for (const note of ["+1", "+2"]) ann.send(note);
  await until(() => database.commits.length > 0);
  for (const note of ["+3", "+4"]) await nextIteration(ann.send(note));
  release();

  for (const note of ["+1", "+2", "+3", "+4"]) assert.equal(await ann.receive(), note);
  assert.equal(database.commits.map(notesIn).join(" "), "+1,+2 +3,+4");
});

test("N2: with saveDelayMs a send leaves at once, and the save follows after the delay", async () => {
  const { enter, marks, stored } = await room({ saveDelayMs: 100 });
  const ann = await enter();
  for (const note of ["+1", "+2"]) await roundTrip(ann, note);
  assert.equal(savesIn(marks), 0);
  await until(() => savesIn(marks) === 1);
  await turns();
  assert.deepEqual(await stored(), ["+1", "+2"]);
});

test("N2: with saveDelayMs, input at its bound and a hand-over save early, and a loss does not", async () => {
  const { cluster, enter, move, stored } = await room({ saveDelayMs: LONG_MS });
  const large = "+".repeat(200_000);
  const ann = await enter();
  for (const note of [large, large, "+small"]) await roundTrip(ann, note);
  await turns();
  assert.equal((await stored()).length, 1);
  await move();
  assert.equal((await stored()).length, 3);

  await roundTrip(await enter(), "+lost");
  await cluster.lose(0);
  await cluster.assign(0);
  assert.equal((await stored()).length, 3);
});

test("N2: with saveDelayMs, a hand-over saves each change at once, though a use outlasts half the grace", async () => {
  const { cluster, rooms, enter, marks, stored } = await room({ saveDelayMs: LONG_MS }, { graceMs: 3000 });
  const ann = await enter();
  await roundTrip(ann, "+before");
  const hanging = gate();
  const using = rooms.use("a", async (notes, live) => {
    await until(() => savesIn(marks) === 1 || live.signal.aborted);
    edit(notes, live, "+during");
    await hanging.opened;
  });

  await cluster.revoke(0);
  hanging.open();
  await assert.rejects(using, { code: "OUTCOME_UNKNOWN" });
  await cluster.assign(0);
  assert.deepEqual(await stored(), ["+before", "+during"]);
});

test("N2: nothing leaves once the lease has run out", async () => {
  const { cluster, enter } = await room();
  const ann = await enter();
  ann.send("echo");
  cluster.freeze();
  assert.equal(await ann.closed(), 1012);
});

test("N2: a save that changes nothing writes nothing, and releases the output", async (t) => {
  const database = interceptCommits(t);
  const { enter } = await room({ save() {} });
  await roundTrip(await enter(), "+1");
  assert.deepEqual(database.commits, []);
});

test("N3: a refused commit is sent again, keeps the turn, and save does not run again", async (t) => {
  const database = interceptCommits(t);
  const { kind, enter, marks, stored } = await room();
  const ann = await enter();
  const refusals = ["STORE_UNAVAILABLE", "OVERLOADED"] as const;
  database.before = () => database.commits.length <= 2 && refuseCommit(refusals[database.commits.length - 1]);

  ann.send("+1");
  await until(() => database.commits.length > 0);
  assert.equal(await kind.open("a", (turn) => turn.log("notes").last), 1);
  assert.deepEqual([await ann.receive(), await stored(), savesIn(marks)], ["+1", ["+1"], 1]);
  assert.deepEqual(database.commits, Array(3).fill(database.commits[0]));
});

test("N3: after retryMs the output is dropped with 1013, and the key backs off", async (t) => {
  const database = interceptCommits(t);
  const failures = t.mock.method(BackOff.prototype, "noteFailure");
  const { enter, logs } = await room({ retryMs: 100 });
  const ann = await enter();
  database.before = () => refuseCommit();
  ann.send("+1");
  assert.equal(await ann.closed(), 1013);
  assert.doesNotMatch(ann.closeReason, /db\.invalid/);
  assert.match(logs.join(), /^warn leasehold: room "a": save failed: .*db\.invalid is away$/);
  assert.equal(failures.mock.callCount(), 1);
});

test("N3: a save that cannot get the turn tries again", async () => {
  const { kind, enter } = await room();
  const ann = await enter();
  const { finish } = await occupy(kind, "a");
  const queued = Array.from({ length: 1024 }, () => kind.open("a", () => {}));
  ann.send("+1");
  await turns();
  finish();
  await Promise.all(queued);
  assert.equal(await ann.receive(), "+1");
});

test("N3: a former owner's save does not commit, even if the shard has come back", async (t) => {
  const database = interceptCommits(t);
  const { cluster, enter, stored } = await room();
  const ann = await enter();
  database.before = (commit) => notesIn(commit).includes("+stale") && refuseCommit();
  ann.send("+stale");
  await until(() => database.commits.length > 0);

  await cluster.lose(0);
  database.before = () => {};
  await cluster.assign(0);
  await roundTrip(await enter("bob"), "+fresh");
  assert.deepEqual([await ann.closed(), await stored()], [1012, ["+fresh"]]);
});

for (const [what, save] of Object.entries({ throws: () => assert.fail("no"), "gives a promise": () => sleep(0) })) {
  test(`N3: a save that ${what} closes with 4422, and is logged by key`, async () => {
    const { enter, logs } = await room({ save });
    const ann = await enter();
    ann.send("+1");
    assert.equal(await ann.closed(), 4422);
    assert.match(logs.join(), /^error leasehold: room "a": save failed: /);
  });
}

test("N3: a save may publish, and may delete its object", async () => {
  const { enter } = await room({
    save(turn) {
      turn.publish("over");
      turn.delete();
    },
  });
  const ann = await enter();
  await roundTrip(ann, "+1");
  assert.deepEqual([await ann.receive(), await ann.closed()], ['"over"', 4410]);
});

test("N3: reload runs after another turn's change and before the next save, and nobody is disconnected", async () => {
  const { kind, enter, marks, stored } = await room({
    async reload(turn, notes) {
      marks.push("reload");
      const all = await turn.log("notes").all();
      notes.all.splice(0, notes.all.length, ...all.map(([, note]) => note), ...notes.unsaved);
    },
  });
  const ann = await enter();
  await kind.open("a", (turn) => turn.publish(0));
  assert.equal(await ann.receive(), "0");

  await kind.open("a", (turn) => {
    turn.log("notes").append("+theirs");
    ann.send("+ours");
  });
  assert.equal(await ann.receive(), "+ours");
  ann.send("?");
  assert.deepEqual([await ann.receive(), await stored()], ["+theirs+ours", ["+theirs", "+ours"]]);
  assert.deepEqual(marks.slice(2), ["reload", "save"]);

  await kind.open("a", (turn) => Object.assign(turn.state, { topic: "new" }));
  await until(() => marks.at(-1) === "reload");
});

test("N3: a model may keep a turn's state, and change it during a reload or later, but only a save stores that", async () => {
  const kind = new Kind("list", { initial: (): string[] => [] });
  const reloading = gate();
  const mayReturn = gate();
  const lists = kind.live({
    load: (turn) => ({ items: turn.state }),
    save(turn, list) {
      turn.state = list.items;
    },
    async reload(turn, list) {
      list.items = turn.state;
      reloading.open();
      await mayReturn.opened;
    },
  });
  await running([kind]);
  await lists.use("a", (list) => list.items.push("unreported"));
  await kind.open("a", (turn) => turn.state.push("theirs"));

  await reloading.opened;
  await lists.use("a", (list, live) => {
    list.items.push("ours");
    live.changed();
    mayReturn.open();
  });

  await lists.use("a", (list) => list.items.push("unreported"));
  assert.deepEqual(await kind.read("a"), ["theirs", "ours"]);
  assert.deepEqual(await kind.open("a", (turn) => turn.state), ["theirs", "ours"]);
});

test("N3: a reload that writes ends the instance with 1011", async () => {
  const { kind, enter } = await room({ reload: (turn) => turn.log("notes").append("+no") });
  const ann = await enter();
  await kind.open("a", (turn) => turn.map("other").put("k", ""));
  assert.equal(await ann.closed(), 1011);
});

test("N3: a save that would overwrite another turn's map is not committed", async () => {
  const { kind, enter } = await room({
    save: (turn, notes) => turn.map(notes.unsaved.includes("+clash") ? "theirs" : "ours").put("k", "save"),
  });
  const ann = await enter();
  await kind.open("a", (turn) => turn.map("theirs").put("k", "turn"));
  await roundTrip(ann, "+1");
  ann.send("+clash");
  assert.deepEqual([await ann.closed(), await kind.at("a").map("theirs").get("k")], [1012, "turn"]);
});

test("N3: a change of the state ends an instance whose first save would write it", async () => {
  const { kind, enter } = await room({ save: (turn) => Object.assign(turn.state, { topic: "" }) });
  const ann = await enter();
  await kind.open("a", (turn) => turn.map("creates").put("k", ""));
  await roundTrip(ann);
  await kind.open("a", (turn) => Object.assign(turn.state, { topic: "theirs" }));
  assert.deepEqual([await ann.closed(), await kind.read("a")], [1012, { topic: "theirs" }]);
});

test("N3: an instance remembers at most 256 parts that other turns have changed", async () => {
  const { kind, enter } = await room();
  const ann = await enter();
  const change = (name: number) => kind.open("a", (turn) => turn.map(`m${name}`).put("k", ""));
  for (let name = 0; name < 256; name++) await change(name);
  await roundTrip(ann);
  await change(256);
  assert.equal(await ann.closed(), 1012);
});

const ENDS = [
  ["an operator's delete", 4410, { type: "operation", run: 1, kind: "counter", key: "a", epoch: 7 }],
  ["a restore of the database", 1012, { type: "drop_cache", drop: 1 }],
] as const;
for (const [what, code, line] of ENDS) {
  test(`N1, case 110: ${what} closes with ${code}`, async (t) => {
    const { kind, send, expect } = await scripted(t, ["entries", "operations"]);
    const [rooms, codes] = [kind.live(), [] as number[]];
    rooms.accept("a", { send() {}, close: (code) => codes.push(code) });
    await rooms.use("a", () => {});
    send(line);
    if (line.type === "operation") await expect("operate", { type: "object", version: 0 });
    assert.equal(await until(() => codes[0]), code);
  });
}

for (const deletes of [true, undefined]) {
  const what = deletes ? "delete closes with 4410" : "other command closes nobody";
  test(`N1, case 110: on an object that was never stored, an operator's ${what}`, async (t) => {
    const { kind, send, expect } = await scripted(t, ["entries", "operations"]);
    const rooms = kind.live();
    const codes: number[] = [];
    rooms.accept("new", { send() {}, close: (code) => codes.push(code) });
    await Promise.all([rooms.use("new", () => {}), expect("load", { type: "object", version: 0 })]);

    send({ type: "operation", run: 1, kind: "counter", key: "new", epoch: 7, deletes });
    await expect("operate", { type: "object", version: 0 });
    await expect("ran");
    assert.deepEqual(codes, deletes ? [4410] : []);
  });
}

test("N5: the error of a route's function waits for the save, as its result does", async (t) => {
  const database = interceptCommits(t);
  const { rooms } = await room();
  const [release, errors] = [database.hold(), [] as unknown[]];
  const used = rooms.use("a", async (notes, live) => {
    edit(notes, live, await nextIteration("+1"));
    throw "after the edit";
  });
  used.catch((error) => errors.push(error));

  await until(() => database.commits.length > 0);
  await turns();
  assert.deepEqual(errors, []);
  release();
  assert.equal(await until(() => errors[0]), "after the edit");
});

test("N6: two large edits do not share a save that neither would exceed alone", async (t) => {
  const database = interceptCommits(t);
  const { enter } = await room({
    maxMessageBytes: 4_000_000,
    message(notes, connection, data) {
      for (let at = 0; at < data.length; at += 1e6) edit(notes, connection.live, String(data.slice(at, at + 1e6)));
      connection.send(data.slice(0, 4));
    },
  });
  const clients = [await enter("ann"), await enter("bob"), await enter("cat")];
  database.commits.length = 0;
  for (const [at, client] of clients.entries()) client.send(at < 2 ? "x".repeat(3e6) : "xxxx");

  for (const client of clients) assert.equal(await client.receive(), "xxxx");
  assert.deepEqual(
    database.commits.map((commit) => notesIn(commit).length),
    [3, 3, 1],
  );
});

test("N6: one save covers at most 1,024 small messages", async (t) => {
  const database = interceptCommits(t);
  const { enter } = await room();
  const ann = await enter();
  for (let note = 0; note < 11_000; note++) ann.send(`+${note}`);
  for (let note = 0; note < 11_000; note++) assert.equal(await ann.receive(), `+${note}`);
  assert.equal(Math.max(...database.commits.map((commit) => notesIn(commit).length)), 1024);
});

test("N6: input waits while 8 MiB of output are held", async (t) => {
  const database = interceptCommits(t);
  let handled = 0;
  const { connect } = await room({
    message(notes, connection) {
      edit(notes, connection.live, `+${++handled}`);
      connection.send(new Uint8Array(3 * 2 ** 20));
    },
  });
  const release = database.hold();
  const ann = connect();
  for (let count = 0; count < 5; count++) ann.send("more");
  await until(() => database.commits.length > 0);
  await turns();
  assert.equal(handled, 3);
  release();
  for (let count = 0; count < 5; count++) await ann.receive();
});

/** Gives numbers from 0 to 1. */
function seeded(seed: number): () => number {
  let state = seed;
  return () => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return state / 2 ** 32;
  };
}

/** Clients edit through moves, losses and slow, refused and unanswered commits. Returns what was wrongly heard. */
async function editThroughFaults(t: TestContext, seed: number, options: Options = {}): Promise<string[]> {
  const random = seeded(seed);
  const database = interceptCommits(t);
  t.mock.method(BackOff.prototype, "pauseFor", () => 0);
  const { cluster, rooms, stored } = await room(options);
  const [confirmed, heard, early] = [new Set<string>(), new Set<string>(), [] as string[]];

  let isRefused = false;
  database.after = (commit) => notesIn(commit).map((note) => confirmed.add(note));
  database.before = async () => {
    while (random() < 0.6) await nextIteration();
    isRefused = random() < 0.02;
    if (isRefused) refuseCommit();
  };

  const inputs: (LiveInput | undefined)[] = [];
  const histories: string[][] = [];
  function inputOf(client: number): LiveInput {
    const own: string[] = [];
    if (!inputs[client]) histories.push(own);
    const send = (data: unknown): void => {
      const note = String(data);
      if (!confirmed.has(note)) early.push(note);
      own.push(note);
      heard.add(note);
    };
    inputs[client] ??= rooms.accept("a", { send, close: () => delete inputs[client] }, String(client));
    return inputs[client];
  }

  for (let step = 0; step < 400; step++) {
    const [dice, client] = [random(), Math.floor(random() * 3)];
    if (dice < 0.02) await (dice < 0.01 ? cluster.revoke(0) : cluster.lose(0)).then(() => cluster.assign(0));
    else if (dice < 0.03) cluster.failNextCommit({ stored: random() < 0.5 });
    else if (dice < 0.06) inputs.splice(client, 1, undefined)[0]?.closed();
    else inputOf(client).receive(`+${step}`);
    while (random() < 0.5) await nextIteration();

    // Without a pause, all remaining steps would fall between a refused commit and its next try.
    if (!isRefused || random() < 0.8) continue;
    isRefused = false;
    await sleep(200);
  }

  await cluster.revoke(0);
  await cluster.assign(0);
  const all = await stored();
  assert.ok(heard.size > 50, `only ${heard.size} notes were heard`);
  assert.equal(new Set(all).size, all.length);
  assert.deepEqual(await rooms.use("a", (notes) => notes.all), all);
  const unlikeLog = histories.filter((notes) => !`${all},`.includes(`${notes},`));
  return [...early, ...unlikeLog.flat()];
}

for (const seed of [1, 2, 3, 4, 5, 6]) {
  test(`N2, N3: whatever a client has heard is stored, once and in order (seed ${seed})`, async (t) => {
    assert.deepEqual(await editThroughFaults(t, seed), []);
  });
}

test("N2: that property fails when sends do not wait", async (t) => {
  assert.notDeepEqual(await editThroughFaults(t, 1, { saveDelayMs: 0 }), []);
});

/** Acknowledges an edit as a library does that reports its change in a later microtask. */
function acknowledge(live: Live<string>): void {
  live.broadcast("ack");
  queueMicrotask(() => queueMicrotask(live.changed));
}

for (const [when, schedule] of Object.entries({ microtask: queueMicrotask, tick: process.nextTick })) {
  test(`N2: a change that is reported in a microtask holds what was sent in a ${when} after another send`, async () => {
    const { rooms, enter } = await room({ save: () => assert.fail("no") });
    const ann = await enter();
    const live = await rooms.use("a", (_, live) => live);

    queueMicrotask(() => schedule(() => acknowledge(live)));
    live.broadcast("pong");
    await assert.rejects(ann.receive(), /4422/);
  });
}

test("N2: a save does not take output whose change is yet to be reported", async () => {
  const { rooms, enter, kind } = await room({
    reload: () => editTwice(),
    save: (_, notes) => assert.equal(notes.unsaved.length, 0),
  });
  const ann = await enter();
  const [notes, live] = await rooms.use("a", (notes, live) => [notes, live] as const);

  // The save follows the reload within a few microtasks, and the second change is reported after it.
  function editTwice(): void {
    live.changed();
    live.broadcast("ack");
    void (async () => {
      for (let hop = 0; hop < 100; hop++) await undefined;
      edit(notes, live, "+late");
    })();
  }

  await kind.open("a", (turn) => turn.log("other").append("x"));
  await assert.rejects(ann.receive(), /4422/);
});

test("N2: the end after a delete releases no output whose change is reported in a microtask", async () => {
  const { kind, enter } = await room({ event: (_notes, _event, live) => acknowledge(live) });
  const ann = await enter();
  await kind.open("a", (turn) => {
    turn.publish("edit");
    turn.delete();
  });
  await assert.rejects(ann.receive(), /4410/);
});

test("N3: the log says how to avoid a save that exceeds a limit", async () => {
  const { enter, logs } = await room({
    save(turn) {
      for (let count = 0; count < 5; count++) turn.log("notes").append("x".repeat(1_000_000));
    },
  });
  const ann = await enter();
  ann.send("+1");
  assert.equal(await ann.closed(), 4422);
  assert.match(logs.join(), /save failed: .*at most.*; refuse such a change in message, or lower maxMessageBytes$/);
  assert.doesNotMatch(logs.join(), /another turn/);
});
