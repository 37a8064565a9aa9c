import assert from "node:assert/strict";
import { test } from "node:test";
import { type Appended, CursorLost, type FollowOptions } from "leasehold";
import { chat } from "./chat.js";
import { turns } from "./serving.js";

async function lobby() {
  const kit = await chat();
  const follow = (options?: FollowOptions) => kit.rooms.at("lobby").log("chat").follow(options);
  const post = async (count: number) => {
    for (let at = 0; at < count; at++) await kit.say.call("lobby", "ann", "hi");
  };
  return { ...kit, follow, post };
}

async function take<V>(entries: AsyncIterator<Appended<V>>, count: number): Promise<Appended<V>[]> {
  const taken: Appended<V>[] = [];
  while (taken.length < count) taken.push((await entries.next()).value);
  return taken;
}

const numbers = (entries: Appended<unknown>[]): number[] => entries.map(({ number }) => number);

test("M7: a follower gets each append once and in order through a move, and no edits", async () => {
  const { rooms, follow, post, cluster } = await lobby();
  const taking = take(follow(), 4);
  await post(2);
  await turns();
  await rooms.open("lobby", (room) => room.log("chat").put(1, { user: "ann", text: "edited" }));
  assert.equal(await cluster.revoke(0), "HANDED_OVER");
  await cluster.assign(0);
  await post(2);
  const entries = await taking;
  assert.deepEqual([numbers(entries), entries[0]?.value.text], [[1, 2, 3, 4], "hi"]);
});

test("M7: a follower begins after its cursor, with the last entries, or with new ones", async () => {
  const { follow, post } = await lobby();
  await post(3);
  const [first] = await take(follow({ after: null }), 1);
  const starts = [{ after: first?.cursor, last: 0 }, { last: 1 }, { last: 0 }, { last: 9 }];
  const taking = starts.map((options) => take(follow(options), 1));
  await turns();
  await post(1);
  assert.deepEqual(numbers((await Promise.all(taking)).flat()), [2, 3, 4, 1]);
});

test("M7: startFollowing fails before the loop for a bad or lost cursor, and waits for no entry", async () => {
  const { rooms, post } = await lobby();
  const log = rooms.at("lobby").log("chat");
  await post(1);
  const [all, news] = [await log.startFollowing(), await log.startFollowing({ last: 0 })];
  await post(2);
  const entries = await take(all, 3);
  assert.deepEqual(
    [numbers(entries), numbers(await take(news, 2))],
    [
      [1, 2, 3],
      [2, 3],
    ],
  );
  await assert.rejects(log.startFollowing({ after: "nonsense" }), { code: "INVALID_FIELD" });
  await rooms.open("lobby", (room) => room.delete());
  await assert.rejects(log.startFollowing({ after: entries[0]?.cursor }), { code: "OBJECT_DELETED" });
});

test("M7: a signal ends startFollowing while the owner is away, without an error", async () => {
  const { rooms, cluster } = await lobby();
  await cluster.revoke(0);
  const stop = new AbortController();
  const starting = rooms.at("lobby").log("chat").startFollowing({ signal: stop.signal });
  await turns();
  stop.abort();
  assert.equal((await (await starting).next()).done, true);
});

test("M7: followers share decoded entries, and a slow one catches up and holds up nobody", async () => {
  const { follow, post } = await lobby();
  const [slow, quick, other] = [follow(), follow(), follow()];
  const taking = Promise.all([take(slow, 1), take(quick, 50), take(other, 50)]);
  await post(50);
  const [, a, b] = await taking;
  assert.ok(a.every((entry, at) => entry === b[at]));
  assert.deepEqual(numbers(await take(slow, 49)), numbers(a.slice(1)));
});

test("M7: a follower is told when what it missed was trimmed, or its object deleted", async () => {
  const { rooms, follow, post } = await lobby();
  await post(5);
  const cursors = (await take(follow(), 5)).map(({ cursor }) => cursor);
  await rooms.open("lobby", (room) => room.log("chat").deleteRange({ before: 3 }));
  await assert.rejects(follow({ after: cursors[0] }).next(), { code: "LOG_TRIMMED", status: 410 });
  assert.deepEqual(numbers(await take(follow({ after: cursors[1] }), 1)), [3]);
  await assert.rejects(follow({ after: "nonsense" }).next(), { code: "INVALID_FIELD" });
  const waiting = assert.rejects(follow({ after: cursors[4] }).next(), CursorLost);
  await turns();
  await rooms.open("lobby", (room) => room.delete());
  await waiting;
  await post(6);
  await assert.rejects(follow({ after: cursors[4] }).next(), { code: "OBJECT_DELETED" });
});

test("M7: a signal ends only its own follower or watcher, and leaving ends the rest", async () => {
  const { rooms, follow, post, shards } = await lobby();
  await rooms.open("lobby", (room) => room.map("here").put("ann", 1));
  const stop = new AbortController();
  const watchers = [stop.signal, undefined].map((signal) => rooms.at("lobby").watch({ signal }));
  const [stopped, staying] = [follow({ signal: stop.signal }), follow()];
  for (const watcher of watchers) await watcher.next();
  const next = [stopped.next(), watchers[0]?.next(), staying.next(), watchers[1]?.next()];
  await turns();
  stop.abort();
  await post(1);
  await next[2];
  next.push(staying.next());
  await shards.leave();
  const done = (await Promise.all(next)).map((result) => result?.done);
  assert.deepEqual(done, [true, true, false, true, true]);
});

test("M7: a remote watcher outlives a move, skips states, and gets a copy unless it shares", async () => {
  const { users, award, move } = await lobby();
  const watchers = [true, true, false].map((shared) => users.at("ann").watch({ shared }));
  const next = async () => (await Promise.all(watchers.map((watcher) => watcher.next()))).map(({ value }) => value);
  assert.deepEqual((await next())[2], { points: 0 });
  await move();
  for (const points of [1, 2]) await award.call("ann", points);
  await turns();
  const [a, b, own] = await next();
  assert.deepEqual([a, own, a === b, a === own], [{ points: 3 }, { points: 3 }, true, false]);
});

test("M7: a first request that fails is not repeated", async () => {
  const { rooms, cluster } = await lobby();
  await cluster.revoke(0);
  const room = rooms.at("lobby", { timeoutMs: 10 });
  const requests = [room.read(), room.watch().next(), room.log("chat").follow().next(), room.map("here").get("ann")];
  await Promise.all(requests.map((request) => assert.rejects(request, { code: "UNREACHABLE" })));
});

test("M7: a follower of a new object gets nothing that was kept of a deleted one", async () => {
  const { rooms, follow, say } = await lobby();
  const [earlier, later] = [follow(), follow()];
  const first = take(earlier, 1);
  await turns();
  await say.call("lobby", "ann", "old");
  const [old] = await first;
  await rooms.open("lobby", (room) => room.delete());
  const second = take(later, 1);
  await turns();
  await say.call("lobby", "ann", "new");
  assert.notDeepEqual((await second)[0]?.value, old?.value);
  await Promise.all([earlier.return?.(), later.return?.()]);
});

test("M7: a follower begins after an entry's number, and is told if that leaves a gap", async () => {
  const { rooms, post } = await lobby();
  const log = rooms.at("lobby").log("chat");
  await post(4);
  assert.deepEqual(numbers(await take(log.follow({ after: 0, last: 1 }), 2)), [1, 2]);
  assert.deepEqual(numbers(await take(await log.startFollowing({ after: 2 }), 2)), [3, 4]);
  await rooms.open("lobby", (room) => room.log("chat").deleteRange({ before: 3 }));
  await assert.rejects(log.startFollowing({ after: 1 }), { code: "LOG_TRIMMED" });
  await assert.rejects(log.startFollowing({ after: 5 }), { code: "LOG_REWOUND" });
  for (const after of [-1, 1.5, Number.NaN, 2 ** 53]) {
    await assert.rejects(log.startFollowing({ after }), { code: "INVALID_FIELD", message: /^after: / });
  }
});

test("M7: throwOnStop gives an error in place of the quiet end, only to the follower that asks", async () => {
  const { follow, shards } = await lobby();
  const told = assert.rejects(follow({ throwOnStop: true }).next(), { name: "NotRun", code: "UNREACHABLE" });
  const quiet = follow().next();
  await turns();
  await Promise.all([shards.leave(), told]);
  assert.equal((await quiet).done, true);
});
