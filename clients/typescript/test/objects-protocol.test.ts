import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type JoinOptions, type KindOptions, NotMine, OutcomeUnknown } from "leasehold";
import { add, type Counter, slowTurn } from "./objects.js";
import { turns } from "./serving.js";
import { gate, LONG_MS, recorder, ScriptedHolder, until } from "./support.js";

const ROW = { type: "object", version: 4, json: '{ "count": 1.0 }' };
const failure = (code: string) => ({ type: "error", code, message: "db.invalid is away" });

async function scripted(t: TestContext, options: JoinOptions<string> = {}, kind: Partial<KindOptions<Counter>> = {}) {
  const { logger } = recorder();
  const holder = await new ScriptedHolder().listen(t);
  const shards = await holder.join({ store: "sqlite:unused", storeTimeoutMs: LONG_MS, logger, ...options });
  const objects = shards.objects<Counter>("counter", { initial: () => ({ count: 0 }), ...kind });
  await holder.answer({ own: { 0: 7 } });
  const send = (line: object) => holder.send(line, holder.objects.socket);
  /** Takes the next line of the second connection, and answers it if there is an `answer`. */
  const expect = async (type: string, answer?: object) => {
    const line = await until(() => holder.objects.lines.shift());
    assert.equal(line.type, type);
    if (answer) send({ ...answer, to: line.line });
    return line;
  };
  const greet = () => expect("hello", holder.greeting);
  const load = async () => (await Promise.all([objects.read("a"), expect("load", ROW)]))[0];
  return { holder, objects, send, expect, greet, load, hello: await greet() };
}

test("without a store there are no objects, and no second connection", async (t) => {
  const holder = await new ScriptedHolder().listen(t);
  const shards = await holder.join({ logger: recorder().logger });
  assert.throws(() => shards.objects("a", { initial: () => 0 }), { code: "INVALID_OPTION", message: /^store: / });
  await holder.answer({});
  assert.equal(holder.objects.socket, undefined);
});

test("a sidecar gets the absolute path of a SQLite file", async (t) => {
  const here = `sqlite:${process.cwd()}/a.db`;
  const stores = { "sqlite:a.db": here, "sqlite://a.db": here, "sqlite:///a.db": "sqlite:///a.db" };
  for (const [store, sent] of Object.entries(stores)) {
    const { holder } = await scripted(t, { store });
    assert.equal((await holder.line("hello")).options.store, sent);
  }
});

test("K1, K2: the holder gets the store's options, and a commit has the exact epoch, the version and JSON", async (t) => {
  const { holder, objects, expect, hello } = await scripted(t, { namespace: "n", cacheObjects: 5 });
  const { options, application } = await holder.line("hello");
  assert.deepEqual([options.namespace, options.store_timeout_ms, options.cache_objects], ["n", LONG_MS, undefined]);
  assert.equal(hello.application, application);
  await holder.answer({ own: { 0: "9007199254740993n" } });
  const calls = Promise.all([objects.read("a"), objects.open("a", () => "unchanged"), objects.open("a", add)]);
  await expect("load", ROW);
  const commit = await expect("commit", { type: "committed", version: 5 });
  assert.deepEqual(await calls, [{ count: 1 }, "unchanged", 2]);
  assert.deepEqual([commit.version, commit.json, "alarm" in commit], [4, '{"count":2}', false]);
  assert.match(holder.text, /"commit".*"epoch":9007199254740993,/);
});

test("K14: a read waits for the commit that is under way, and for no later one", async (t) => {
  const { objects, expect, send, load } = await scripted(t);
  await load();
  const opened = Promise.all([objects.open("a", add), objects.open("a", add)]);
  const first = await expect("commit");
  const reading = objects.read("a");
  await turns();

  send({ type: "committed", version: 5, to: first.line });
  const second = await expect("commit");
  assert.deepEqual(await reading, { count: 2 });
  send({ type: "committed", version: 6, to: second.line });
  await opened;
});

test("K3, K4: a commit under way is not read, holds the hand-over, and never ends as NotMine", async (t) => {
  const { holder, objects, expect, send, load } = await scripted(t);
  await load();
  const turn = objects.open("a", add);
  const { line } = await expect("commit");
  const waiting = [objects.read("a"), objects.read("b"), objects.open("b", add)];
  const refused = waiting.map((call) => assert.rejects(call, NotMine));
  await holder.answer({ leaving: { 0: LONG_MS / 4 } });
  await Promise.all([...refused, turns()]);
  assert.deepEqual((await holder.answer({ leaving: { 0: LONG_MS / 4 } })).have, { 0: 7 });
  send({ ...failure("TURN_CANCELLED"), to: line });
  await assert.rejects(turn, { code: "TURN_CANCELLED" });
  await holder.line("claim", ({ have }) => !have[0]);
});

test("K3: turns that have waited for the store's timeout fail with a commit, and later ones run", async (t) => {
  const { objects, expect, send, load } = await scripted(t, { storeTimeoutMs: 60_000 });
  await load();
  const failing = [1, 2, 3].map(() => assert.rejects(objects.open("a", add), { code: "STORE_UNAVAILABLE" }));
  const { line } = await expect("commit");
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 60_000);
  const late = objects.open("a", add);
  send({ ...failure("STORE_UNAVAILABLE"), to: line });
  await expect("commit", { type: "committed", version: 5 });
  assert.equal(await late, 2);
  await Promise.all(failing);
});

test("a refused commit keeps the cached state, a conflict drops it, and a load after the lease is NotMine", async (t) => {
  const { objects, expect, load } = await scripted(t);
  await load();
  for (const code of ["STORE_UNAVAILABLE", "VERSION_CONFLICT"]) {
    await Promise.all([assert.rejects(objects.open("a", add), { code }), expect("commit", failure(code))]);
  }
  await Promise.all([assert.rejects(objects.open("a", add), NotMine), expect("load", failure("TURN_CANCELLED"))]);
});

test("K5: a broken connection makes a commit unknown, and a watcher loads until the store is back", async (t) => {
  const { holder, objects, expect, greet, load } = await scripted(t);
  await load();
  const states = objects.watch("a");
  await states.next();
  const [next, turn] = [states.next(), objects.open("a", add)];
  await expect("commit");
  holder.objects.socket?.destroy();
  await assert.rejects(turn, OutcomeUnknown);
  await greet();
  await expect("load", failure("STORE_UNAVAILABLE"));
  await expect("load", { ...ROW, json: '{"count":2}' });
  assert.deepEqual((await next).value, { count: 2 });
});

test("K5: a commit without an answer is unknown, and one that could not be sent is not", async (t) => {
  const { holder, objects, expect, greet, load } = await scripted(t, { storeTimeoutMs: 100 }, { onAlarm() {} });
  await expect("alarms");
  await load();
  holder.objects.socket?.destroy();
  await until(() => holder.objects.lines.length);
  await assert.rejects(objects.open("a", add), { code: "STORE_UNAVAILABLE" });
  await greet();
  await expect("alarms");
  await Promise.all([assert.rejects(objects.open("a", add), OutcomeUnknown), expect("commit")]);
  await load();
});

test("K7: an alarm that differs from the cache is loaded again, and a new connection does not double it", async (t) => {
  const { opened, open } = gate();
  const onAlarm = t.mock.fn(() => opened);
  const { holder, expect, send, greet, load } = await scripted(t, {}, { onAlarm });
  const due = { type: "alarm", kind: "counter", key: "a", epoch: 7, alarm: 9 };
  assert.equal((await expect("alarms")).max, 256);
  await load();
  send(due);
  await expect("load", { ...ROW, alarm: 9 });
  await until(() => onAlarm.mock.callCount());
  holder.objects.socket?.destroy();
  await greet();
  await expect("alarms");
  send(due);
  send({ ...due, epoch: 5 });
  const stale = await expect("alarm_done");
  assert.deepEqual([stale.epoch, stale.finished], [5, false]);
  open();
  const { alarm, json } = await expect("commit", failure("STORE_UNAVAILABLE"));
  const { failed, finished, error } = await expect("alarm_done");
  assert.equal(error, "ObjectError: db.invalid is away");
  assert.deepEqual([alarm, json, failed, finished, onAlarm.mock.callCount()], [null, undefined, true, true, 1]);
});

test("K10: a row with too long an integer, or bytes without a codec, is refused until it is repaired", async (t) => {
  const { objects, expect, load } = await scripted(t);
  for (const [key, state] of Object.entries({ a: { json: '{"count":9007199254740993}' }, b: { bytes: "AA==" } })) {
    const refused = assert.rejects(objects.read(key), { code: "INVALID_STATE" });
    await Promise.all([refused, expect("load", { type: "object", version: 1, ...state })]);
  }
  assert.deepEqual(await load(), { count: 1 });
});

test("K10: the largest state is read, also if it is all escapes and long numbers", async (t) => {
  const { objects, expect } = await scripted(t);
  const json = JSON.stringify({ count: 2 ** 60, extra: `9007199254740993${'"'.repeat(2 * 1024 * 1024 - 30)}` });
  const [state] = await Promise.all([objects.read("a"), expect("load", { ...ROW, json })]);
  assert.ok(JSON.stringify(state) === json);
});

test("K13: a commit names the stamp of the row that its block began with", async (t) => {
  const { objects, expect, send } = await scripted(t);
  const first = objects.open("a", add);
  await expect("load", { type: "object", version: 0, stamp: "absent" });
  assert.equal((await expect("commit", { type: "committed", version: 1, stamp: "old" })).base, "absent");
  await first;
  const { done, finish } = await slowTurn(objects);
  send({ type: "drop_cache", drop: 1 });
  await expect("cache_dropped");
  await Promise.all([objects.read("a"), expect("load", { ...ROW, version: 1, stamp: "new" })]);
  finish();
  assert.equal((await expect("commit", failure("VERSION_CONFLICT"))).base, "old");
  await assert.rejects(done, { code: "VERSION_CONFLICT" });
});

test("K13: a drop in the lease's answer empties the cache once, and outdates the answers under way", async (t) => {
  const { holder, objects, expect, send, load } = await scripted(t);
  await load();
  const [read, written] = [objects.read("b"), objects.open("a", add)];
  const [loading, commit] = [await expect("load"), await expect("commit")];
  await holder.answer({ own: { 0: 7 }, drop: 1 });
  send({ ...ROW, json: '{"count":99}', to: loading.line });
  send({ type: "committed", version: 5, to: commit.line });
  await expect("load", ROW);
  assert.deepEqual([await read, await written, await load()], [{ count: 1 }, 2, { count: 1 }]);
  await holder.answer({ own: { 0: 7 }, drop: 1 });
  await objects.read("a");
  await holder.answer({ own: { 0: 7 }, drop: 2 });
  await load();
});
