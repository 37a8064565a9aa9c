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

test("M13: leaving throws a failure that no step has thrown", async () => {
  const { note, broken, from, shards } = await inboxes();
  broken.add("1");
  await from("a", (turn) => turn.send(note, "b", "1"));
  await turns();
  await assert.rejects(shards.leave(), /has failed: inbox "b" .*: note: Error: it is broken/);
});

test("M9: a rejection consumes its message, and is logged", async () => {
  const { kind, note, from, cluster, logs } = await inboxes();
  await from("a", (turn) => [turn.send(note, "b", ""), turn.send(note, "b", "next")]);
  await cluster.deliver();
  assert.deepEqual(await kind.read("b"), ["next"]);
  assert.match(logs.join(), /has rejected a message .*why="it is empty"/);
});

test("M10: a timer needs exactly one valid time", async () => {
  const { note, from } = await inboxes();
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

test("M13: the chat's calls, messages and timers run on the movable clock, across shards", async () => {
  const { rooms, users, say, cluster } = await chat({}, 16);
  for (const text of "abcdefg") await say.call("lobby", "ann", text);
  await cluster.advance(30 * DAY_MS);
  const numbers = (await rooms.at("lobby").log("chat").page()).map(([number]) => number);
  assert.deepEqual([numbers, await users.at("ann").read()], [[6, 7], { points: 7 }]);
});
