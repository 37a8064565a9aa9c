/** Reading all entries without paging by hand, and following a log by pages. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type AppendedPage, Kind } from "leasehold";
import { running } from "./chat.js";
import { scripted } from "./scripted-runs.js";
import { collect } from "./support.js";

/** The most entries that the holder gives a follower at once. */
const FOLLOWED_PAGE = 256;

const upTo = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);
const keyOf = (number: number): string => String(number).padStart(4, "0");
const positions = <P>(entries: [P, unknown][]): P[] => entries.map(([position]) => position);
const summary = (page: AppendedPage<unknown> | undefined) => [page?.entries.length, page?.caughtUp];

/** An object whose log and map each have the values 1 to `count`. */
async function filled(count: number) {
  const kind = new Kind<number, { log: number; map: number }>("shelf", { initial: () => 0 });
  const kit = await running([kind]);
  await kind.open("a", (turn) => {
    for (const number of upTo(count)) turn.map("map").put(keyOf(number), turn.log("log").append(number));
  });
  const append = () => kind.open("a", (turn) => turn.log("log").append(0));
  return { ...kit, kind, append, log: kind.at("a").log("log"), map: kind.at("a").map("map") };
}

test("M7: entries and all read a range of several pages, in both directions, in a turn and from anywhere", async () => {
  const { kind, log, map } = await filled(2500);
  const pairs = upTo(2500).map((number) => [keyOf(number), number]);
  assert.deepEqual(await map.all(), pairs);
  assert.deepEqual(await collect(map.entries({ reverse: true })), pairs.toReversed());
  assert.deepEqual(await kind.open("a", (turn) => turn.map("map").all()), pairs);
  assert.deepEqual(await kind.at("nobody").map("map").all(), []);

  for (const reverse of [false, true]) {
    const options = { after: 10, before: 2400, reverse };
    const inRange = upTo(2399).slice(10);
    if (reverse) inRange.reverse();
    assert.deepEqual(positions(await log.all(options)), inRange);
    assert.deepEqual(positions(await kind.open("a", (turn) => turn.log("log").all(options))), inRange);
  }
});

test("M7: all goes on after a page that is short because of its bytes", async () => {
  const kind = new Kind("file", { initial: () => 0 });
  await running([kind]);
  for (const _ of upTo(7)) await kind.open("a", (turn) => turn.log("parts").append("x".repeat(1_000_000)));
  const parts = kind.at("a").log("parts");
  assert.deepEqual([(await parts.page()).length, (await parts.all()).length], [4, 7]);
});

test("M7: a turn may delete each entry as it iterates", async () => {
  const { kind, map } = await filled(2500);
  await kind.open("a", async (turn) => {
    for await (const [key] of turn.map("map").entries()) turn.map("map").delete(key);
  });
  assert.deepEqual(await map.all(), []);
});

test("M7: an iterating turn sees its own changes, also those to entries that it has not reached", async () => {
  const { kind } = await filled(3);
  const seen: number[] = [];
  await kind.open("a", async (turn) => {
    const map = turn.map("map");
    map.put(keyOf(4), 4);
    for await (const [, value] of map.entries()) {
      seen.push(value);
      map.delete(keyOf(2));
      map.put(keyOf(3), 30);
    }
  });
  assert.deepEqual(seen, [1, 30, 4]);
});

test("M7: a loop that appends to the log that it iterates ends", async () => {
  const { kind, log } = await filled(3);
  await kind.open("a", async (turn) => {
    for await (const [, value] of turn.log("log").entries()) turn.log("log").append(value);
  });
  assert.deepEqual(positions(await log.all()), upTo(6));
});

test("M7: entries and all refuse a limit, a bad bound, and a method that is not async", async () => {
  const { kind, log } = await filled(1);
  await assert.rejects(log.all({ limit: 5 } as never), TypeError);
  await assert.rejects(log.entries({ after: 1.5 }).next(), { name: "NotRun", code: "INVALID_FIELD" });
  const plain = kind.method("plain", (turn) => void turn.map("map").all());
  await assert.rejects(plain.call("a"), /only an async method can read entries/);
});

test("M7: a follower has caught up once it has what was committed before it began, and stays so", async () => {
  const { log, append, move } = await filled(600);
  const pages = log.followPages();
  const next = async () => (await pages.next()).value ?? undefined;
  const [first, second, third] = [await next(), await next(), await next()];
  assert.deepEqual([first?.caughtUp, second?.caughtUp, third?.caughtUp], [false, false, true]);
  const entries = [first, second, third].flatMap((page) => page?.entries);
  assert.deepEqual(entries, await collect(log.follow(), 600));

  await move();
  await append();
  assert.deepEqual(summary(await next()), [1, true]);
  await pages.return();

  const [resumed] = await collect(log.followPages({ after: second?.cursor }), 1);
  assert.deepEqual([resumed?.entries[0]?.number, resumed?.caughtUp], [third?.entries[0]?.number, true]);
});

test("M7: the first page comes at once even if it is empty, and its cursor misses nothing", async () => {
  const { kind, log, append } = await filled(3);
  const [ofNobody] = await collect(kind.at("nobody").log("log").followPages(), 1);
  const [first] = await collect(log.followPages({ last: 0 }), 1);
  assert.deepEqual([ofNobody, first].flatMap(summary), [0, true, 0, true]);

  await append();
  const [entry] = await collect(log.follow({ after: first?.cursor }), 1);
  assert.equal(entry?.number, 4);
});

test("M7: a follower catches up with a log whose last entries were deleted", async () => {
  const { kind, log } = await filled(3);
  await kind.open("a", (turn) => turn.log("log").delete(3));
  assert.deepEqual((await collect(log.followPages(), 1)).flatMap(summary), [2, true]);
});

test("M7: a follower whose goal was deleted catches up, and then waits for appends", async () => {
  const { kind, log, append } = await filled(FOLLOWED_PAGE + 1);
  const pages = log.followPages();
  const next = async () => summary((await pages.next()).value ?? undefined);
  assert.deepEqual(await next(), [FOLLOWED_PAGE, false]);
  await kind.open("a", (turn) => turn.log("log").delete(FOLLOWED_PAGE + 1));
  assert.deepEqual(await next(), [0, true]);

  const coming = next();
  await append();
  assert.deepEqual(await coming, [1, true]);
  await pages.return();
});

test("M7: followPages ends with its signal or its process, and throws for a lost cursor", async () => {
  const { log, shards } = await filled(1);
  await assert.rejects(log.followPages({ after: 9 }).next(), { name: "CursorLost", code: "LOG_REWOUND" });

  const closed = new AbortController();
  const [aborted, stopped] = [log.followPages({ signal: closed.signal }), log.followPages({ throwOnStop: true })];
  await Promise.all([aborted.next(), stopped.next()]);
  const ending = aborted.next();
  closed.abort();
  assert.equal((await ending).done, true);
  await Promise.all([assert.rejects(stopped.next(), { code: "UNREACHABLE" }), shards.leave()]);
});

test("M7: followers that begin together ask once for the newest entry, and do not catch up by one empty answer", async (t) => {
  const { kind, expect, now } = await scripted(t);
  now.mock.restore();
  const taking = [1, 2].map(() => collect(kind.at("b").log("sums").followPages(), 2));
  await expect("follow", { type: "appended", cursor: "1-5-5", entries: [["1-5-5", 1, "1"]] });
  const { reverse, limit } = await expect("page", { type: "entries", entries: [[2, "2"]] });
  assert.deepEqual([reverse, limit], [true, 1]);
  await expect("follow", { type: "appended", cursor: "1-5-5", entries: [] });
  await expect("follow", { type: "appended", cursor: "2-5-6", entries: [["2-5-6", 2, "2"]] });
  for (const pages of await Promise.all(taking)) assert.deepEqual(pages.flatMap(summary), [1, false, 1, true]);
});
