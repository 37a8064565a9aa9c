/** The life of a live instance, and of its connections, beyond the shared contract. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Kind, type Live, NotMine, Rejected } from "leasehold";
import { currentScope, Scope } from "#internal/core/scope";
import { BackOff } from "#internal/objects/live/back-off";
import { running } from "./chat.js";
import { edit, interceptCommits, type Notes, type Options, onMessage, room, roundTrip } from "./live.js";
import { turns } from "./serving.js";
import { gate, LONG_MS, mockIntervals, until } from "./support.js";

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

test("N1: an invalid key closes with 4404, and the reason names it", async () => {
  const { connect } = await room();
  const keyless = connect("ann", "");
  assert.deepEqual([await keyless.closed(), keyless.closeReason.split(":")[0]], [4404, "key"]);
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

test("N1: a load that writes fails, stores nothing, and tells the client no internals", async () => {
  const { kind, connect, logs } = await room({
    load(turn) {
      if (turn.key === "cancel") turn.cancel("timer");
      if (turn.key === "entry") turn.log("notes").append("new");
      if (turn.key === "event") turn.publish(1);
      if (turn.key === "alarm") turn.alarm = null;
      if (turn.key === "delete") turn.delete();
      return empty();
    },
  });
  for (const key of ["cancel", "entry", "event", "alarm", "delete"]) {
    const client = connect("ann", key);
    assert.deepEqual([await client.closed(), client.closeReason], [1011, "the server failed"]);
    assert.match(logs.pop() ?? "", new RegExp(`^error leasehold: room "${key}": load failed: .*must only read`));
  }
  assert.deepEqual(await kind.keys(), []);
});

test("N1: a load may report a change, which is stored before anybody hears of it", async () => {
  const { enter, stored } = await room({
    load(_, live) {
      const notes = empty();
      edit(notes, live, "+first");
      return notes;
    },
  });
  await enter();
  assert.deepEqual(await stored(), ["+first"]);
});

test("N1: a refusal's reason is cut to 123 bytes, and use gets the refusal itself", async () => {
  const refusal = new Rejected("é".repeat(100));
  const { rooms, connect, logs } = await room({ load: () => Promise.reject(refusal) });
  const client = connect();
  await assert.rejects(rooms.use("a", assert.fail as never), refusal);
  assert.deepEqual([await client.closed(), client.closeReason, logs], [4403, "é".repeat(61), []]);
});

test("N1, case 108: a hand-over handles and saves what was received, and what disconnect changes", async () => {
  const slow = gate();
  const { cluster, kind, rooms, connect, enter, stored } = await room({
    async message(notes, connection, data) {
      if (data === "+slow") await slow.opened.then(() => count.call("b"));
      onMessage(notes, connection, data);
    },
    disconnect: (notes, { live }) => edit(notes, live, "+left"),
  });
  const count = kind.method("count", () => 1);
  const ann = await enter();
  ann.send("+slow");
  ann.send("+queued");

  const revoked = cluster.revoke(0);
  ann.send("+late");
  assert.equal(await connect("bob").closed(), 1012);
  await assert.rejects(rooms.use("a", assert.fail as never), NotMine);
  slow.open();

  assert.deepEqual([await ann.receive(), await ann.receive(), await ann.closed()], ["+slow", "+queued", 1012]);
  assert.equal(await revoked, "HANDED_OVER");
  await cluster.assign(0);
  assert.deepEqual(await stored(), ["+slow", "+queued", "+left"]);
});

test("N1, case 109: a user who reconnects before the old socket has closed is present throughout", async () => {
  const { enter, who } = await room();
  const [old, renewed] = [await enter("ann"), await enter("ann")];
  old.close();
  assert.deepEqual(await who(), ["ann"]);
  await roundTrip(renewed);
  renewed.close();
  assert.deepEqual(await who(), []);
});

test("N1, case 110: with mustExist a deleted room stays deleted, despite an unsaved edit and a tab's copy", async () => {
  const { kind, rooms, connect, enter } = await room({ mustExist: true });
  await kind.open("a", (turn) => turn.log("notes").append("+old"));
  const ann = await enter();

  await kind.open("a", (turn) => {
    ann.send("+unsaved");
    turn.publish("bye");
    turn.delete();
  });
  assert.deepEqual([await ann.receive(), await ann.closed()], ['"bye"', 4410]);

  const returned = connect();
  returned.send("+copy");
  assert.equal(await returned.closed(), 4404);
  await assert.rejects(rooms.use("a", assert.fail as never), { name: "NotFound" });
  assert.deepEqual(await kind.keys(), []);
});

test("N1, case 111: failed loads slow down under clients that return at once, and all recover", async () => {
  const loads: number[] = [];
  const { connect } = await room({
    load() {
      if (loads.push(performance.now()) <= 3) throw new Error("broken");
      return empty();
    },
  });
  async function stockClient(): Promise<void> {
    for (;;) {
      const client = connect();
      client.send("echo");
      if (await client.receive().catch(() => assert.equal(client.closeCode, 1011))) return;
    }
  }

  await Promise.all(Array.from({ length: 200 }, stockClient));
  const pauses = loads.slice(1).map((time, at) => time - (loads[at] ?? 0));
  assert.equal(pauses.length, 3);
  // A timer counts from the start of the event loop's iteration, so it may seem early.
  for (const [at, least] of [250, 500, 1000].entries()) assert.ok(Number(pauses[at]) > least * 0.6, `${pauses}`);
});

test("N1, case 111: the pause is at most 10 s, failures are forgotten after 30 s, and keys are bounded", (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const backOff = new BackOff();
  const pauses = Array.from({ length: 8 }, () => backOff.noteFailure("a") ?? backOff.pauseFor("a"));
  assert.deepEqual(pauses, [250, 500, 1000, 2000, 4000, 8000, 10_000, 10_000]);

  now = 30_000;
  backOff.noteFailure("a");
  assert.equal(backOff.pauseFor("a"), 250);
  for (let key = 0; key < 10_000; key++) backOff.noteFailure(String(key));
  assert.deepEqual([backOff.pauseFor("a"), backOff.pauseFor("0")], [0, 250]);
});

for (const how of ["is emptied", "moves", "is lost"]) {
  test(`N1, case 112: a room that changes all the time stops when it ${how}`, async () => {
    let instance: Live<string> | undefined;
    const cleanUps: string[] = [];
    const { cluster, enter, metric, logs } = await room({
      idleMs: 1,
      load(_, live) {
        const notes = empty();
        const tick = (): void => {
          edit(notes, live, "+tick");
          next = setImmediate(tick);
        };
        let next = setImmediate(tick);
        live.onEnd(() => cleanUps.push("first") && clearImmediate(next));
        live.onEnd(() => cleanUps.push("second") && Promise.reject(new Error("broken")));
        instance = live;
        return notes;
      },
    });

    const ann = await enter();
    assert.equal(instance?.signal.aborted, false);
    if (how === "is emptied") ann.close();
    else await (how === "moves" ? cluster.revoke(0) : cluster.lose(0));

    await until(() => logs.length > 0);
    assert.deepEqual([cleanUps, instance?.signal.aborted], [["second", "first"], true]);
    assert.match(logs.join(), /^error leasehold: room "a": a clean-up failed: Error: broken/);
    assert.equal(await metric('live_instances{kind="room"}'), 0);
    instance?.onEnd(() => cleanUps.push("late"));
    assert.equal(cleanUps.at(-1), "late");
  });
}

test("N1: who arrives while an instance stops gets the next one, after the last save and the clean-ups", async (t) => {
  const database = interceptCommits(t);
  const { rooms, connect, marks } = await room({ idleMs: 0, saveDelayMs: 600_000 });
  const release = database.hold();
  await rooms.use("a", (notes, live) => edit(notes, live, "+1"));
  await until(() => database.commits.length > 0);

  const ann = connect();
  ann.send("?");
  await turns();
  release();
  assert.equal(await ann.receive(), "+1");
  assert.deepEqual(marks, ["load", "save", "end", "load", "connect ann"]);
});

test("N1: a handler that hangs costs a hand-over half the grace, and the clean-ups do not wait for it", async () => {
  const hanging = gate();
  const { cluster, connect, marks } = await room({ message: () => hanging.opened }, { graceMs: 3000 });
  const ann = connect();
  ann.send("hang");
  await until(() => marks.includes("connect ann"));

  assert.deepEqual([await cluster.revoke(0), await ann.closed()], ["HANDED_OVER", 1012]);
  await until(() => marks.includes("end"));
  hanging.open();
  await until(() => marks.includes("disconnect ann"));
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

test("N4: a connection gets the events after its connect began, behind what a slow connect sent", async () => {
  const slow = gate();
  const { kind, connect, enter } = await room({
    connect: (_, connection) => connection.value === "bob" && slow.opened.then(() => connection.send("history")),
  });
  const ann = await enter();
  await kind.open("a", (turn) => turn.publish(1));
  const bob = connect("bob");
  await kind.open("a", (turn) => turn.publish(2));
  assert.deepEqual([await ann.receive(), await ann.receive()], ["1", "2"]);

  slow.open();
  await kind.open("a", (turn) => turn.publish(3));
  assert.deepEqual([await bob.receive(), await bob.receive(), await bob.receive()], ["history", "2", "3"]);
});

test("N4: an instance gets exactly the events after its load, also of calls that share a commit", async (t) => {
  const database = interceptCommits(t);
  const events: unknown[] = [];
  const { kind, connect } = await room({ event: (_, event) => events.push(event) });
  const say = kind.method("say", (turn, event: unknown) => turn.publish(event));

  const release = database.hold();
  const before = say.call("a", "before");
  await until(() => database.commits.length > 0);
  connect();
  await turns();
  const after = [1, 2, Uint8Array.of(3)].map((event) => say.call("a", event));
  await turns();
  release();

  await Promise.all([before, ...after]);
  assert.deepEqual(events, [1, 2, Uint8Array.of(3)]);
  assert.ok(database.commits.length < 4);
  assert.doesNotMatch(JSON.stringify(database.commits), /before/);
});

test("N4: an event is checked like a result, counts towards the limits, and alone causes no write", async (t) => {
  const database = interceptCommits(t);
  const { kind } = await room();
  const publish = (event: unknown, times = 1) =>
    kind.open("a", (turn) => {
      for (let count = 0; count < times; count++) turn.publish(event);
    });

  await assert.rejects(publish(new Date()), { code: "INVALID_STATE", message: /^event: / });
  await assert.rejects(publish("x".repeat(2 ** 20)), { tooLarge: true });
  await assert.rejects(publish("x".repeat(2 ** 19), 8), { tooLarge: true });
  await assert.rejects(publish(1, 1001), { tooLarge: true });
  await publish(1, 1000);
  assert.deepEqual(database.commits, []);
});

test("N4: after a failed event the instance saves, passes on no later event, closes with 1011, and backs off", async (t) => {
  const failures = t.mock.method(BackOff.prototype, "noteFailure");
  const { kind, enter, logs, stored } = await room({
    saveDelayMs: LONG_MS,
    event: (_, event, live) => (event === "bad" ? assert.fail("broken") : live.broadcast(String(event))),
  });
  const ann = await enter();
  await roundTrip(ann, "+delayed");
  await kind.open("a", (turn) => {
    for (const event of ["before", "bad", "after", "bad"]) turn.publish(event);
  });

  assert.deepEqual([await ann.receive(), await ann.closed()], ["before", 1011]);
  await assert.rejects(ann.receive());
  assert.deepEqual([await stored(), failures.mock.callCount()], [["+delayed"], 1]);
  assert.match(logs.join(), /event failed: .*broken/);
});

test("N4: an event handler's view of unsaved changes does not leave when the object is deleted", async () => {
  const { kind, enter } = await room({ event: (notes, _, live) => live.broadcast(notes.all.join()) });
  const ann = await enter();
  await kind.open("a", async (turn) => {
    ann.send("+unsaved");
    await turns();
    turn.publish("bye");
    turn.delete();
  });

  assert.equal(await ann.closed(), 4410);
  await assert.rejects(ann.receive());
});

test("N4, case 114: a timer edits the model through an event, and nobody is disconnected", async () => {
  const { cluster, kind, enter, stored } = await room({
    event(notes, event, live) {
      edit(notes, live, String(event));
      live.broadcast(String(event));
    },
  });
  const ring = kind.method("ring", (turn) => turn.publish("+rang"));
  const ann = await enter();
  await kind.open("a", (turn) => turn.schedule({ afterMs: 500 }, ring, "a"));
  await cluster.advance(500);
  assert.deepEqual([await ann.receive(), await stored()], ["+rang", ["+rang"]]);
  await roundTrip(ann);
});

test("N5, case 113: a client that leaves during load or connect has one join and one leave, or neither", async () => {
  const [loading, connecting] = [gate(), gate()];
  const { connect, marks, who, stored } = await room({
    load: () => loading.opened.then(empty),
    async connect(_, { value }) {
      if (value === "slow") await connecting.opened;
      marks.push(`connect ${value}`);
    },
  });
  const [silent, talking, slow] = [connect("silent"), connect("talking"), connect("slow")];
  silent.close();
  talking.send("+early");
  talking.close();
  loading.open();
  assert.deepEqual(await who(), ["slow"]);

  slow.close();
  assert.deepEqual(await who(), []);
  connecting.open();
  await until(() => marks.includes("disconnect slow"));
  const joins = marks.filter((mark) => mark !== "save");
  assert.deepEqual(joins, ["connect talking", "disconnect talking", "connect slow", "disconnect slow"]);
  assert.deepEqual(await stored(), ["+early"]);
});

test("N5: a connection's async handlers run in order, and hold up no other connection", async () => {
  const slow = gate();
  const { enter } = await room({
    async message(_, connection, data) {
      if (data === "slow") await slow.opened;
      connection.send(data);
    },
  });
  const [ann, bob] = [await enter("ann"), await enter("bob")];
  ann.send("slow");
  ann.send("next");
  await roundTrip(bob);
  slow.open();
  assert.deepEqual([await ann.receive(), await ann.receive()], ["slow", "next"]);
});

test("N5: a broadcast skips except and later connections, and keeps the bytes that it was given", async (t) => {
  const database = interceptCommits(t);
  const { connect, enter } = await room({
    message(notes, connection, data) {
      if (typeof data === "string") return onMessage(notes, connection, data);
      edit(notes, connection.live, "+bytes");
      connection.live.broadcast(data, { except: connection });
      data.fill(0);
    },
  });
  const [ann, bob] = [await enter("ann"), await enter("bob")];
  const release = database.hold();
  ann.send(Uint8Array.of(1, 2));
  const cat = connect("cat");
  release();
  assert.deepEqual(await bob.receive(), Uint8Array.of(1, 2));
  for (const client of [ann, cat]) await roundTrip(client);
});

test("N5: a handler or a load that takes over 30 s fails with 1011, and frees its share of the input", async (t) => {
  const pass = mockIntervals(t);
  const never = gate().opened;
  const { connect, enter, marks, logs } = await room({
    load: (turn) => (turn.key === "stuck" ? never.then(empty) : empty()),
    message: (_, connection, data) => (data.length > 100 ? never : connection.send(data)),
  });
  const [ann, bob, cat] = [await enter("ann"), await enter("bob"), connect("cat", "stuck")];
  ann.send("x".repeat(300_000));
  bob.send("waits");
  await turns();

  pass(30_000);
  await turns();
  assert.deepEqual([ann.closeCode, cat.closeCode], [undefined, undefined]);
  pass(1000);
  assert.deepEqual([await ann.closed(), await bob.receive(), await cat.closed()], [1011, "waits", 1011]);
  assert.ok(marks.includes("disconnect ann"));
  assert.equal(logs.filter((line) => /(message|load) failed: .*within 30 s/.test(line)).length, 2);
});

test("N6: instances, connections, saves and messages are counted", async () => {
  const { cluster, enter, metric } = await room({ idleMs: 0 });
  const gauges = () => Promise.all(["instances", "connections"].map((name) => metric(`live_${name}{kind="room"}`)));
  assert.deepEqual(await gauges(), [0, 0]);
  const clients = [await enter("ann"), await enter("bob"), await enter("cat", "b")] as const;
  assert.deepEqual(await gauges(), [2, 3]);

  const load = cluster.loadOf(0);
  await roundTrip(clients[2], "+1");
  assert.deepEqual([cluster.loadOf(0) - load, await metric('turns_total{kind="room",outcome="committed"}')], [1, 1]);
  await cluster.revoke(0);
  assert.deepEqual(await gauges(), [0, 0]);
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
