import assert from "node:assert/strict";
import { test } from "node:test";
import { Kind, Rejected, type Turn } from "leasehold";
import { chat, DAY_MS, occupy, running } from "./chat.js";
import { turns } from "./serving.js";

async function inboxes(shardCount = 1) {
  const kind = new Kind("inbox", { initial: (): string[] => [] });
  const broken = new Set<string>();
  const note = kind.method("note", (inbox, text: string) => {
    if (broken.has(text)) throw new Error("it is broken");
    if (!text) throw new Rejected("it is empty");
    inbox.state.push(text);
  });
  const from = (key: string, block: (turn: Turn<string[]>) => unknown) => kind.open(key, block);
  return { kind, note, broken, from, ...(await running([kind], {}, shardCount)) };
}

test("M8: a message takes effect if and only if its turn commits, once and in order", async () => {
  const { kind, note, from, cluster } = await inboxes();
  await assert.rejects(from("a", (turn) => [turn.send(note, "b", "thrown"), assert.fail()]));
  cluster.failNextCommit({ stored: false });
  await assert.rejects(from("a", (turn) => turn.send(note, "b", "lost")));
  await from("a", (turn) => ["1", "2", "3"].map((text) => turn.send(note, "b", text)));
  for (const stored of [true, false]) cluster.failNextCommit({ stored });
  await cluster.deliver();
  assert.deepEqual(await kind.read("b"), ["1", "2", "3"]);
});

test("M8, case 95: messages outlive their sender, and those of its successor take effect", async () => {
  const { kind, note, from, cluster } = await inboxes();
  await from("a", (turn) => turn.state.push("exists"));
  await from("a", (turn) => [turn.send(note, "b", "old"), turn.delete()]);
  await from("a", (turn) => turn.send(note, "b", "new"));
  await cluster.deliver();
  assert.deepEqual(await kind.read("b"), ["old", "new"]);
});

test("M9, M13, case 96: a failing message fails the test, holds up only its pair, and is kept", async () => {
  const { kind, note, broken, from, cluster } = await inboxes();
  broken.add("1");
  await from("a", (turn) => [turn.send(note, "b", "1"), turn.send(note, "b", "2"), turn.send(note, "c", "3")]);
  const failure = /the message inbox.note from inbox "a" to "b" failed: Error: it is broken/;
  await assert.rejects(cluster.deliver(), failure);
  await assert.rejects(cluster.advance(DAY_MS), failure);
  broken.clear();
  await cluster.advance(1999);
  assert.deepEqual([await kind.read("b"), await kind.read("c")], [[], ["3"]]);
  await cluster.advance(1);
  assert.deepEqual(await kind.read("b"), ["1", "2"]);
});

test("M13: leaving throws a failure that no step has thrown", async () => {
  const { note, broken, from, shards } = await inboxes();
  broken.add("1");
  await from("a", (turn) => turn.send(note, "b", "1"));
  await turns();
  await assert.rejects(shards.leave(), /it is broken/);
});

test("M9: a rejection consumes its message, and is logged", async () => {
  const { kind, note, from, cluster, logs } = await inboxes();
  await from("a", (turn) => [turn.send(note, "b", ""), turn.send(note, "b", "next")]);
  await cluster.deliver();
  assert.deepEqual(await kind.read("b"), ["next"]);
  assert.match(logs.join(), /rejected: it is empty$/);
});

test("M9: a full backlog refuses a caller's turn, and not a message's", async () => {
  const { kind, note, from, cluster } = await inboxes();
  const relay = kind.method("relay", (turn) => turn.send(note, "b", "relayed"));
  const { finish } = await occupy(kind, "b");
  const many = (count: number) => from("a", (turn) => Array.from({ length: count }, () => turn.send(note, "b", "x")));
  await assert.rejects(many(1001), { code: "INVALID_STATE", message: /1000 messages/ });
  await many(1000);
  await assert.rejects(many(1), { code: "BACKLOG_FULL", status: 429 });
  await assert.rejects(relay.call("a"), { name: "NotRun", code: "BACKLOG_FULL" });
  await from("c", (turn) => turn.send(relay, "a"));
  await turns();
  finish();
  await cluster.deliver();
  assert.deepEqual((await kind.read("b")).slice(999), ["x", "relayed"]);
});

test("M10: a name replaces or cancels a timer, also within one turn", async () => {
  const { kind, note, from, cluster } = await inboxes();
  const set = (turn: Turn<string[]>, name: string, afterMs: number) =>
    turn.schedule({ name, afterMs }, note, "b", `${name} ${afterMs}`);
  await from("a", (turn) => [set(turn, "p", 1), set(turn, "q", 1), set(turn, "r", 1), turn.cancel("r")]);
  await from("a", (turn) => [
    set(turn, "p", 2),
    set(turn, "p", 30),
    turn.cancel("q"),
    turn.cancel("s"),
    set(turn, "s", 20),
  ]);
  await cluster.advance(29);
  assert.deepEqual(await kind.read("b"), ["s 20"]);
  await cluster.advance(1);
  assert.deepEqual(await kind.read("b"), ["s 20", "p 30"]);
  for (const when of [{}, { afterMs: Number.NaN }, { at: 5 }, { at: new Date(), afterMs: 1 }]) {
    const turn = from("a", (turn) => turn.schedule(when as never, note, "b", "x"));
    await assert.rejects(turn, { code: "INVALID_FIELD", message: /^when: / });
  }
});

test("M10: a timer that waits for its object does not begin once an earlier turn has cancelled it", async (t) => {
  const { kind, from, cluster } = await inboxes();
  const body = t.mock.fn();
  const [ring, stop] = [kind.method("ring", body), kind.method("stop", (turn) => turn.cancel("ring"))];
  await from("a", (turn) => turn.schedule({ afterMs: 5, name: "ring" }, ring, "a"));
  const { finish } = await occupy(kind, "a");
  const stopped = stop.call("a");
  await turns();
  const advanced = cluster.advance(5);
  await turns();
  finish();
  await Promise.all([stopped, advanced]);
  assert.equal(body.mock.callCount(), 0);
});

test("M10, case 98: a timer repeats from its due time, until its method deletes the object", async () => {
  const { kind, note, cluster } = await inboxes();
  const start = kind.now().getTime();
  const times: number[] = [];
  const tick = kind.method("tick", (turn) => {
    const due = (turn.due ?? new Date(start - 500)).getTime();
    times.push(due - start);
    turn.log("ticks").append(due);
    turn.schedule({ at: new Date(due + 400), name: "tick" }, tick, turn.key);
    turn.schedule({ afterMs: DAY_MS }, note, "b", "cancelled");
    if (due > start + 500) turn.delete();
  });
  await tick.call("a");
  await cluster.advance(2 * DAY_MS);
  assert.deepEqual(times, [-500, -100, 300, 700]);
  assert.deepEqual([await kind.at("a").log("ticks").page(), await kind.read("b")], [[], []]);
});

test("M13: the chat's calls, messages and timers run on the movable clock, across shards", async () => {
  const { rooms, users, say, cluster } = await chat({}, 16);
  for (const text of "abcdefg") await say.call("lobby", "ann", text);
  await cluster.advance(30 * DAY_MS);
  const numbers = (await rooms.at("lobby").log("chat").page()).map(([number]) => number);
  assert.deepEqual([numbers, await users.at("ann").read()], [[6, 7], { points: 7 }]);
});
