/** The life of a live instance, and of its connections, where the shared contract cannot say what happens. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Kind, Rejected } from "leasehold";
import { currentScope, Scope } from "#internal/core/scope";
import { BackOff } from "#internal/objects/live/back-off";
import { running } from "./chat.js";
import { type Notes, type Options, onMessage, room, roundTrip } from "./live.js";
import { turns } from "./serving.js";
import { gate, mockIntervals, until } from "./support.js";

const empty = (): Notes => ({ all: [], unsaved: [] });

test("N1: a kind needs no handler, and may become live after joining", async () => {
  const kind = new Kind("room", { initial: () => null });
  const { cluster } = await running([kind]);
  const rooms = kind.live();
  const client = cluster.connect(rooms, "a");
  assert.equal(await rooms.use("a", (model) => model), undefined);

  await kind.open("a", (turn) => turn.publish({ text: "hi" }));
  assert.equal(await client.receive(), '{"text":"hi"}');
  await assert.rejects(
    rooms.use("a", (_, live) => live.changed()),
    { name: "TypeError", message: /has no save/ },
  );
  assert.throws(() => kind.live(), { code: "INVALID_OPTION", message: /defined already/ });
});

test("N1: bad options and arguments are refused by name", async () => {
  const save = (): void => {};
  const bad = [{ onMessage: save }, { load: 1 }, { save: async () => {} }, { event: async () => {} }, { idleMs: -1 }];
  for (const options of [...bad, { saveDelayMs: 1 }, { mustExist: 1 }, { maxMessageBytes: 0 }, { retryMs: 0.5 }]) {
    const message = new RegExp(Object.keys(options).join());
    assert.throws(() => new Kind("a", { initial: () => 0 }).live(options as never), {
      code: "INVALID_OPTION",
      message,
    });
  }

  const { kind, rooms, enter } = await room();
  assert.throws(() => rooms.accept("a", {} as never, "ann"), /^TypeError: socket:/);
  await assert.rejects(rooms.use("", save), { code: "INVALID_FIELD" });
  await assert.rejects(
    kind.open("a", () => rooms.use("a", save)),
    { code: "NESTED_TURN" },
  );

  await enter();
  await rooms.use("a", (_, live) => {
    assert.throws(() => live.broadcast({} as never), /^TypeError: data:/);
    assert.throws(() => live.broadcast("", live.connections[0] as never), /^TypeError: options:/);
    assert.throws(() => live.connections[0]?.close(1006), /^RangeError: code:/);
  });
});

test("N1: a load's change of the state is ignored, even if it could not be stored", async () => {
  const { kind, enter } = await room({
    load(turn) {
      Object.assign(turn.state, { topic: "new", itself: turn.state });
      return empty();
    },
  });
  await enter();
  assert.deepEqual([await kind.read("a"), await kind.keys()], [{ topic: "" }, []]);
});

test("N1: a load that cancels a timer fails, and tells the client no internals", async () => {
  const { connect, logs } = await room({
    load(turn) {
      turn.cancel("timer");
      return empty();
    },
  });
  const ann = connect();
  assert.deepEqual([await ann.closed(), ann.closeReason], [1011, "the service has failed"]);
  assert.match(logs.join(), /^error leasehold: room "a": load failed: .*must only read/);
});

test("N1, case 111: the failures of at most 10,000 keys are remembered", (t) => {
  t.mock.method(performance, "now", () => 0);
  const backOff = new BackOff();
  for (let key = 0; key <= 10_000; key++) backOff.noteFailure(String(key));
  assert.deepEqual([backOff.pauseFor("0"), backOff.pauseFor("1")], [0, 250]);
});

test("N1: clean-ups run latest first, despite an error, and one that comes after the end runs at once", async () => {
  const { cluster, rooms, logs } = await room();
  const cleanUps: string[] = [];
  const live = await rooms.use("a", (_, live) => live);
  live.onEnd(() => cleanUps.push("first"));
  live.onEnd(() => cleanUps.push("second") && Promise.reject(new Error("broken")));

  await cluster.revoke(0);
  live.onEnd(() => cleanUps.push("late"));
  assert.deepEqual([cleanUps, live.signal.aborted], [["second", "first", "late"], true]);
  assert.match(logs.join(), /^error leasehold: room "a": a clean-up failed: Error: broken/);
});

/** A room whose clean-up marks `cleaning`, and then `cleaned` once `finish` is called. */
async function roomWithSlowCleanUp(options: Options = {}) {
  const { opened, open } = gate();
  const made = await room({
    ...options,
    load(_, live) {
      marks.push("load");
      live.onEnd(async () => {
        marks.push("cleaning");
        await opened;
        marks.push("cleaned");
      });
      return empty();
    },
  });
  const marks: string[] = made.marks;
  return { ...made, finish: open };
}

test("N1: the next instance loads only after an async clean-up", async () => {
  const { rooms, enter, marks, finish } = await roomWithSlowCleanUp({ idleMs: 0 });
  await rooms.use("a", () => {});
  await until(() => marks.includes("cleaning"));

  const entering = enter();
  await turns();
  finish();
  await entering;
  assert.deepEqual(marks, ["load", "cleaning", "cleaned", "load", "connect ann"]);
});

test("N1: a hand-over releases the shard only after an async clean-up", async () => {
  const { cluster, enter, marks, finish } = await roomWithSlowCleanUp();
  await enter();
  const moving = cluster.revoke(0).then((outcome) => marks.push(outcome));
  await until(() => marks.includes("cleaning"));

  await turns();
  finish();
  await moving;
  assert.deepEqual(marks.slice(-2), ["cleaned", "HANDED_OVER"]);
});

test("N1: a clean-up that hangs stops neither a hand-over nor the next instance", async () => {
  const { cluster, enter, marks } = await roomWithSlowCleanUp();
  await enter();
  assert.equal(await cluster.revoke(0), "HANDED_OVER");
  await cluster.assign(0);
  await enter();
  assert.deepEqual(marks.slice(-3), ["cleaning", "load", "connect ann"]);
});

test("N1: handlers run outside the request that began the instance", async () => {
  const scopes: unknown[] = [];
  const note = () => void scopes.push(currentScope());
  const { kind, connect } = await room({
    load: () => note() ?? empty(),
    connect: note,
    message: (_, { live }) => note() ?? live.changed(),
    save: note,
    event: note,
    disconnect: note,
  });
  await new Scope().run(async () => {
    const ann = connect();
    ann.send("edit");
    await until(() => scopes.length === 4);
    await kind.open("a", (turn) => turn.publish(1));
    ann.close();
  });
  await until(() => scopes.length === 6);
  assert.deepEqual(scopes, Array(6).fill(undefined));
});

test("N4: an event is checked like a result, and keeps its bytes", async () => {
  const events: unknown[] = [];
  const { kind, enter } = await room({ event: (_, event) => events.push(event) });
  const publish = (event: unknown) => kind.open("a", (turn) => turn.publish(event));
  await enter();

  await assert.rejects(publish(new Date()), { code: "INVALID_STATE", message: /^event: / });
  await assert.rejects(publish("x".repeat(2 ** 20)), { tooLarge: true });
  await publish(Uint8Array.of(3));
  assert.deepEqual(events, [Uint8Array.of(3)]);
});

test("N5: a message keeps the bytes that it was given", async () => {
  const { enter } = await room({
    message(_, connection, data) {
      connection.send(data);
      if (typeof data !== "string") data.fill(0);
    },
  });
  const ann = await enter();
  ann.send(Uint8Array.of(1, 2));
  assert.deepEqual(await ann.receive(), Uint8Array.of(1, 2));
});

test("N5: with a promise of its value, a connection causes no load until that is fulfilled, and loses no message", async () => {
  const { cluster, rooms, marks } = await room();
  const checked = gate();
  const ann = cluster.connect(
    rooms,
    "a",
    checked.opened.then(() => "ann"),
  );
  ann.send("early");
  await turns();
  assert.deepEqual(marks, []);

  checked.open();
  assert.deepEqual([await ann.receive(), marks], ["early", ["load", "connect ann"]]);
});

test("N5: a promise of a value that rejects or takes over 30 s closes like a failed connect", async (t) => {
  const pass = mockIntervals(t);
  const { cluster, rooms, marks, logs } = await room();
  const late = gate();
  const slow = cluster.connect(
    rooms,
    "a",
    late.opened.then(() => "slow"),
  );
  const refused = cluster.connect(rooms, "a", Promise.reject(new Rejected("no member")));
  const broken = cluster.connect(rooms, "a", Promise.reject(new Error("broken")));
  const keyless = cluster.connect(rooms, "", Promise.reject(new Rejected("no member")));
  assert.deepEqual([await refused.closed(), await broken.closed(), await keyless.closed()], [4403, 1011, 4404]);

  slow.send("+early");
  pass(30_000);
  assert.equal(slow.closeCode, undefined);
  pass(1000);
  late.open();
  await turns();
  assert.deepEqual([await slow.closed(), marks, logs.length], [1011, [], 2]);
  assert.match(logs.join(), /room "a": accept failed: Error: broken.*accept failed: .*within 30 s/s);
});

test("N5: a connection whose shard leaves during the check of its user is told to return", async () => {
  const { cluster, rooms } = await room();
  const ann = cluster.connect(
    rooms,
    "a",
    Promise.resolve().then(() => cluster.revoke(0)),
  );
  assert.equal(await ann.closed(), 1012);
});

test("N6: a message counts towards its shard's load, and a save as a turn", async () => {
  const { cluster, enter, metric } = await room();
  const ann = await enter();
  const load = cluster.loadOf(0);
  await roundTrip(ann, "+1");
  assert.deepEqual([cluster.loadOf(0) - load, await metric('turns_total{kind="room",outcome="committed"}')], [1, 1]);
});

test("N6: the next line that is logged says how many were left out", async (t) => {
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  const { connect, logs } = await room({ connect: () => Promise.reject("broken") });
  for (let count = 0; count < 13; count++) await connect().closed();

  now += 10_001;
  for (let count = 0; count < 2; count++) await connect().closed();
  assert.deepEqual(
    logs.slice(9).map((line) => line.split("'broken'")[1]),
    ["", " (3 such lines were left out)", ""],
  );
});

test("N1: a stop outside a hand-over waits for a use for 30 s more than retryMs", async (t) => {
  const pass = mockIntervals(t);
  const { kind, rooms, enter, who, logs } = await room({ retryMs: 2000, event: () => assert.fail("no") });
  const ann = await enter();
  const hanging = gate();
  t.after(hanging.open);
  const using = rooms.use("a", () => hanging.opened);
  await kind.open("a", (turn) => turn.publish("bad"));

  pass(31_000);
  assert.doesNotMatch(logs.join(), /has not stopped/);
  pass(2000);
  assert.match(logs.join(), /has not stopped within 32 s/);
  assert.deepEqual([await ann.closed(), await who()], [1011, []]);

  hanging.open();
  await assert.rejects(using, { code: "OUTCOME_UNKNOWN" });
});

test("N5: closeCode replaces Leasehold's codes, but not the application's", async () => {
  const { connect, enter, move, logs } = await room({
    maxMessageBytes: 4,
    closeCode: (code) => (code === 1012 ? 0 : 4099),
    message: (notes, connection, data) =>
      data === "bye" ? connection.close(4001) : onMessage(notes, connection, data),
  });
  const [ann, bob, eve] = [await enter(), await enter(), await enter()];
  ann.send("too large");
  bob.send("bye");
  assert.deepEqual([await ann.closed(), await bob.closed(), await connect("ann", "").closed()], [4099, 4001, 4099]);

  await move();
  assert.equal(await eve.closed(), 1012);
  assert.match(logs.join(), /closeCode failed: RangeError/);
});

test("N5: send and close can be passed as callbacks, and isOpen follows the close", async () => {
  const { rooms, enter } = await room();
  const ann = await enter();
  const connection = await rooms.use("a", (_, live) => live.connections[0] ?? assert.fail());
  const { send, close } = connection;

  send("last");
  assert.equal(connection.isOpen, true);
  close();
  assert.deepEqual([connection.isOpen, await ann.receive(), await ann.closed()], [false, "last", 1000]);
});

test("N6: a burst of blocking messages gives the event loop turns", async () => {
  const order: string[] = [];
  const { connect } = await room({
    message(_, connection, data) {
      order.push("message");
      setImmediate(() => order.push("turn"));
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 60);
      connection.send(data);
    },
  });

  const client = connect();
  for (const text of "abc") client.send(text);
  await until(() => order.length === 6);
  assert.deepEqual(order, ["message", "turn", "message", "turn", "message", "turn"]);
});
