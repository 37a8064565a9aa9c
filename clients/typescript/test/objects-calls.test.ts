import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, join, Kind, MethodError, NotRun, type Objects, Rejected, type Turn } from "leasehold";
import { TestShards, withoutManager } from "leasehold/testkit";
import { z } from "zod";
import { chat, DAY_MS, defineChat, occupy, running } from "./chat.js";
import { turns } from "./serving.js";
import { gate, recorder, until } from "./support.js";

test("M1: a method is one turn, and its types come from its function", async () => {
  const { rooms, say, tidy } = await chat();
  const number: number = await say.call("lobby", "ann", "hi");
  const nothing: null = await tidy.call("lobby");
  assert.deepEqual([number, nothing, await rooms.at("lobby").call("say", "bob", "ho")], [1, null, 2]);
  const asReleased: Objects<{ topic: string }> = rooms;
  assert.equal(await asReleased.open("lobby", (room: Turn<{ topic: string }>) => room.log("chat").last), 2);
  void (() => {
    // @ts-expect-error An argument is missing.
    void say.call("lobby", "ann");
    // @ts-expect-error The argument has another type.
    void rooms.open("lobby", (room) => room.send(say, "lobby", "ann", 1));
    // @ts-expect-error The kind has no such log.
    void rooms.at("lobby").log("chta");
    // @ts-expect-error The entry has another type.
    void rooms.open("lobby", (room) => room.log("chat").append(1));
  });
});

test("M1: a local call is encoded, and what is not JSON is refused", async () => {
  const kind = new Kind("kind", { initial: () => 0 });
  const echo = kind.method("echo", (_, ...values: unknown[]) => values);
  const today = kind.method("today", (turn) => new Date(++turn.state));
  await running([kind]);
  const sent = { a: [1] };
  const got = await echo.call("a", sent, undefined);
  assert.deepEqual(got, [sent]);
  assert.notEqual(got[0], sent);
  const refused = (message: RegExp) => ({ name: "NotRun", code: "INVALID_ARGUMENT", message });
  await assert.rejects(
    echo.call("a", 1, { at: new Date() }),
    refused(/^kind.echo: argument 2.at is an instance of Date/),
  );
  await assert.rejects(echo.call("a", "x".repeat(2 ** 20)), refused(/at most 1048576/));
  await assert.rejects(echo.call(""), { code: "INVALID_FIELD", message: /^key: / });
  await assert.rejects(today.call("a"), { name: "NotRun", code: "INVALID_STATE", message: /^result: / });
  assert.equal(await kind.read("a"), 0);
});

test("M1: schemas check and convert arguments before the turn, and results before the commit", async () => {
  const kind = new Kind("kind", { initial: () => 0 });
  const day = z.iso.date().transform((text) => new Date(text));
  const schemas = { args: [z.object({ day }), z.number().default(1)], result: day } as const;
  const later = kind.method("later", schemas, (turn, { day }, days) => {
    turn.state++;
    return days < 0 ? "never" : new Date(day.getTime() + days * DAY_MS).toISOString().slice(0, 10);
  });
  const length = kind.method("length", { args: [z.string()] }, (_, text) => text.length);
  const slow = kind.method("slow", { args: [z.string().refine(async () => true)] }, () => {});
  await running([kind]);
  const result: Date = await later.call("a", { day: "2030-01-01" });
  assert.deepEqual([result, (await length.call("a", "four")).toFixed()], [new Date("2030-01-02"), "4"]);
  const refused = (message: RegExp) => ({ code: "INVALID_ARGUMENT", message });
  await assert.rejects(later.call("a", { day: "soon" }), refused(/^kind.later: argument 1 at day: /));
  // @ts-expect-error It is missing.
  await assert.rejects(length.call("a"), refused(/argument 1: /));
  await assert.rejects(kind.at("a").call("length", "a", "b"), refused(/got 2 arguments; expected 1/));
  await assert.rejects(slow.call("a", "x"), refused(/asynchronous/));
  await assert.rejects(later.call("a", { day: "2030-01-01" }, -1), { code: "INVALID_STATE", message: /result: / });
  await assert.rejects(
    kind.open("a", (turn) => turn.send(later, "a", { day: "soon" })),
    refused(/argument 1/),
  );
  assert.equal(await kind.read("a"), 1);
});

test("M1: a definition that makes no sense is refused by name", async () => {
  const { rooms, say } = defineChat();
  const refused = (message: RegExp) => ({ code: "INVALID_OPTION", message });
  assert.throws(() => rooms.method("say", () => {}), refused(/"room.say" is defined already/));
  assert.throws(() => rooms.method("a b", () => {}), refused(/^method: /));
  assert.throws(() => rooms.method("a", { args: [String] } as never, () => {}), refused(/^args: /));
  assert.throws(() => say.with({ idempotency_key: "a" } as never), TypeError);
  assert.throws(() => say.with({ timeoutMs: 0 }), RangeError);
  await assert.rejects(say.call("a", "b", "c"), refused(/"room" is not in use/));
  await assert.rejects(running([rooms, defineChat().rooms]), refused(/listed twice/));
  await assert.rejects(join("m:1", { name: "a", kinds: [rooms] }), refused(/^store: /));
});

test("M1: the error for a kind that has not joined says if another copy of it has", async () => {
  const define = () => new Kind("copied", { initial: () => 0 });
  const copy = define();
  await assert.rejects(copy.keys(), { code: "INVALID_OPTION", message: /is not in use; list it/ });

  const test = new TestShards(undefined, 1, { kinds: [define()] });
  await test.assignAll();
  await assert.rejects(copy.keys(), { code: "INVALID_OPTION", message: /another copy of it has joined.*globalThis/ });
  await test.shards.leave();
});

test("M2, case 92: a method that throws has run once, stores nothing, and its caller gets the error", async (t) => {
  const { rooms, say, logs } = await chat();
  const body = t.mock.fn((room: Turn<{ topic: string }>) => {
    room.state.topic = "lost";
    throw new RangeError("x".repeat(3000));
  });
  const error = await rooms
    .method("fail", body)
    .call("a")
    .catch((error) => error);
  assert.ok(error instanceof MethodError);
  assert.deepEqual([error.errorName, error.message.length, error.status], ["RangeError", 2000, 500]);
  assert.deepEqual([body.mock.callCount(), await rooms.read("a")], [1, { topic: "" }]);
  await assert.rejects(say.call("a", "ann", ""), new Rejected("say something", { code: "EMPTY" }));
  assert.equal(logs.length, 1);
  assert.match(logs[0] ?? "", /^error leasehold: room.fail of "a" failed: RangeError: x+\n +at /);
});

test("M2: a call that waits for its turn during a move goes to the next owner", async () => {
  const { users, award, cluster } = await chat();
  const { finish } = await occupy(users, "ann");
  const waiting = award.call("ann", 1);
  await turns();
  const revoked = cluster.revoke(0);
  finish();
  await revoked;
  await cluster.assign(0);
  assert.equal(await waiting, 1);
});

test("case 94: a method that the owner lacks is refused as not run", async () => {
  const error = await (await chat()).rooms
    .at("a")
    .call("shout")
    .catch((error) => error);
  assert.ok(error instanceof NotRun);
  assert.deepEqual([error.code, error.status], ["UNKNOWN_METHOD", 501]);
  assert.match(error.message, /^room.shout: /);
});

test("M3: a call inside a turn fails at once and points to send, and a read does not", async () => {
  const { rooms, users, award } = await chat();
  await assert.rejects(
    rooms.open("a", () => award.call("ann", 1)),
    { code: "NESTED_TURN", message: /send/ },
  );
  const nested = rooms.method("nested", async () => award.call("ann", 1));
  await assert.rejects(nested.call("a"), { name: "MethodError", message: /send/ });
  assert.deepEqual(await users.method("peek", async (user) => users.at(user.key).read()).call("ann"), { points: 0 });
});

test("M3: an alarm's call is admitted by its own leaving shard, and another caller's waits for the next owner", async () => {
  const { opened, open } = gate();
  let alarm = "not begun";
  const kind: Kind<number> = new Kind("kind", {
    initial: () => 0,
    async onAlarm(key) {
      alarm = "begun";
      await opened;
      alarm = `got ${await add.call(key)}`;
    },
  });
  const add = kind.method("add", (turn) => ++turn.state);
  const { cluster } = await running([kind]);
  await kind.open("a", (turn) => (turn.alarm = turn.now()));
  const advanced = cluster.advance(0);
  await until(() => alarm === "begun");
  const [revoked, other] = [cluster.revoke(0), add.call("a")];
  await turns();
  open();
  assert.deepEqual([await revoked, alarm], ["HANDED_OVER", "got 1"]);
  await advanced;
  await cluster.assign(0);
  assert.equal(await other, 2);
});

test("K3: a method that outlasts half the grace is cancelled, and the next owner runs it", async () => {
  const { users, cluster } = await chat({ graceMs: 400 });
  let attempts = 0;
  const slow = users.method("slow", async (user) => {
    user.state.points++;
    if (++attempts === 1) await new Promise((resolve) => user.signal.addEventListener("abort", resolve));
    return user.state.points;
  });
  const call = slow.call("ann");
  await until(() => attempts);
  await cluster.revoke(0);
  await cluster.assign(0);
  assert.deepEqual([await call, attempts], [1, 2]);
});

test("K3: calls and turns of open share one bounded queue, in order", async () => {
  const { users, award } = await chat();
  const { finish } = await occupy(users, "ann");
  const first = award.call("ann", 1);
  await turns();
  const second = users.open("ann", (user) => ++user.state.points);
  const others = Array.from({ length: 1022 }, () => award.call("ann", 1));
  await assert.rejects(award.call("ann", 1), { name: "NotRun", code: "OVERLOADED" });
  finish();
  const expected = Array.from({ length: 1024 }, (_, at) => at + 1);
  assert.deepEqual(await Promise.all([first, second, ...others]), expected);
});

test("M13: withoutManager runs an application unchanged, and a process that has left makes no calls", async () => {
  const { rooms, users, say } = defineChat();
  const options = { name: "a", store: "sqlite:unused", kinds: [rooms, users], logger: recorder().logger };
  const { test, app } = await withoutManager(() => join("m.invalid:1", { ...options, shardCount: 4 }));
  assert.deepEqual([app === test.shards, app.held().length, await say.call("a", "ann", "hi")], [true, 4, 1]);
  await app.leave();
  await assert.rejects(say.call("a", "ann", "hi"), { code: "UNREACHABLE", message: /has left/ });
  await assert.rejects(
    withoutManager(() => {}),
    /has not called join/,
  );
});

test("M1: a worker's options are checked before its holder starts", async () => {
  const { rooms, users, say } = defineChat();
  const kinds = [rooms, users];
  const cases: [RegExp, object][] = [
    [/^store: expected either/, { kinds }],
    [/^store: expected either/, { kinds, store: "sqlite:a", secretFile: "a" }],
    [/^kinds: /, { secretFile: "a" }],
    [/^kinds: /, { kinds: [say], secretFile: "a" }],
    [/^address: there is no such option/, { kinds, secretFile: "a", address: "a:1" }],
    [/did you mean secretFile/, { kinds, secret_file: "a" }],
  ];
  for (const [message, options] of cases) {
    await assert.rejects(connect("m.invalid:1", options as never), { code: "INVALID_OPTION", message });
  }
  const { app } = await withoutManager(() => connect("m.invalid:1", { kinds, secretFile: "unused" }));
  assert.equal(await say.call("a", "ann", "hi"), 1);
  await app.close();
});

test("M3: a call from within enter does not block its own shard's move", async () => {
  const { award, shards, cluster } = await chat({ graceMs: 4000 });
  const { opened, open } = gate();
  const entered = shards.enter("ann", () => opened.then(() => award.with({ timeoutMs: 2000 }).call("ann", 1)));
  const revoked = cluster.revoke(0);
  open();
  assert.deepEqual([await entered, await revoked], [1, "HANDED_OVER"]);
});
