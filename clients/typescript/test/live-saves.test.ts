/** The gate and the saves of live objects, where the shared contract cannot say what happens. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { setImmediate as nextIteration, setTimeout as sleep } from "node:timers/promises";
import { Kind, type Live, type LiveInput } from "leasehold";
import { BackOff } from "#internal/objects/live/back-off";
import { occupy, running } from "./chat.js";
import { defineRoom, edit, interceptCommits, notesIn, type Options, refuseCommit, room, roundTrip } from "./live.js";
import { scripted } from "./scripted-runs.js";
import { turns } from "./serving.js";
import { gate, until } from "./support.js";

test("N2: nothing leaves once the lease has run out", async () => {
  const { cluster, enter } = await room();
  const ann = await enter();
  ann.send("echo");
  cluster.freeze();
  assert.equal(await ann.closed(), 1012);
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

test("N3: a save that gives a promise closes with 4422, and is logged by key", async () => {
  const { enter, logs } = await room({ save: () => sleep(0) });
  const ann = await enter();
  ann.send("+1");
  assert.equal(await ann.closed(), 4422);
  assert.match(logs.join(), /^error leasehold: room "a": save failed: .*must be synchronous/);
});

test("N3: a message is the author of a change that is reported in a later microtask", async () => {
  const { enter } = await room({
    save: () => assert.fail("no"),
    message: (_, connection, data) => (data === "echo" ? connection.send(data) : acknowledge(connection.live)),
  });
  const [ann, bob] = [await enter("ann"), await enter("bob")];
  ann.send("edit");
  assert.deepEqual([await ann.closed(), await bob.closed()], [4422, 1012]);
});

test("N3: a turn's events do not wait for the save that probes its change of the state, and later output does", async () => {
  const { kind, rooms, enter } = await room({ save: (turn) => Object.assign(turn.state, { topic: "" }) });
  const ann = await enter();
  const live = await rooms.use("a", (_, live) => live);

  await kind.open("a", (turn) => {
    turn.state.topic = "theirs";
    turn.publish("renamed");
  });
  live.broadcast("stale");
  assert.deepEqual([await ann.receive(), await ann.closed()], ['"renamed"', 1012]);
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

test("N1, case 110: an operator's delete closes with 4410", async (t) => {
  const { kind, send, expect } = await scripted(t);
  const [rooms, codes] = [kind.live(), [] as number[]];
  rooms.accept("a", { send() {}, close: (code) => codes.push(code) });
  await rooms.use("a", () => {});
  send({ type: "operation", run: 1, kind: "counter", key: "a", epoch: 7, deletes: true });
  await expect("operate", { type: "object", version: 0 });
  assert.equal(await until(() => codes[0]), 4410);
});

for (const deletes of [true, undefined]) {
  const what = deletes ? "delete closes with 4410" : "other command closes nobody";
  test(`N1, case 110: on an object that was never stored, an operator's ${what}`, async (t) => {
    const { kind, send, expect } = await scripted(t);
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

test("N3: an event excuses no other method that shares its commit", async (t) => {
  const { kind, rooms } = defineRoom({ event() {} });
  const comment = kind.method("comment", (turn, isAnnounced: boolean) => {
    turn.log("notes").append("comment");
    if (isAnnounced) turn.publish("commented");
  });
  const { cluster } = await running([kind]);
  const { commits } = interceptCommits(t);
  // A batch ends after 10 ms, which a busy machine must not decide.
  const now = performance.now();
  t.mock.method(performance, "now", () => now);
  const ann = cluster.connect(rooms, "a", "ann");
  await roundTrip(ann);

  const shareCommit = async (...announced: boolean[]) => {
    const { finish } = await occupy(kind, "a");
    const calls = announced.map((isAnnounced) => comment.call("a", isAnnounced));
    await turns();
    finish();
    await Promise.all(calls);
    assert.equal(commits.at(-1)?.runs?.length, announced.length);
  };

  await shareCommit(true, true);
  await roundTrip(ann);

  await shareCommit(true, false, true);
  ann.send("echo");
  await assert.rejects(ann.receive());
  assert.equal(await ann.closed(), 1012);
});
