/** The objects of the chat example, on the testkit. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { TestShards } from "leasehold/testkit";
import { post, present, rooms, users, visit } from "../examples/chat-kinds.js";

async function start(t: TestContext) {
  const cluster = new TestShards(undefined, 1, { kinds: [rooms, users], strict: true });
  t.after(() => cluster.shards.leave());
  await cluster.assignAll();
  return cluster;
}

const lines = async (room: string) =>
  (await rooms.at(room).log("lines").page()).map(([, { user, text }]) => `${user}: ${text}`);
const here = () => present("lobby");

test("a line that is posted twice, or whose commit gets no answer, reaches the room once", async (t) => {
  const cluster = await start(t);
  cluster.failNextCommit({ stored: true });
  for (const id of ["1", "1", "2"]) await post.with({ idempotencyKey: id }).call("ann", "lobby", `<b>${id}`);
  await cluster.deliver();
  assert.deepEqual(await lines("lobby"), ["ann: <b>1", "ann: <b>2"]);
});

test("a user may post 30 lines in 10 s, in all rooms together", async (t) => {
  const cluster = await start(t);
  for (let room = 0; room < 30; room++) await post.call("ann", `room-${room}`, "hi");
  await cluster.advance(9999);
  await assert.rejects(post.call("ann", "lobby", "too soon"), { name: "Rejected", code: "TOO_FAST" });
  await post.call("bob", "lobby", "hi");
  await cluster.advance(1);
  await post.call("ann", "lobby", "again");
  await cluster.deliver();
  assert.deepEqual(await lines("lobby"), ["bob: hi", "ann: again"]);
});

test("a user is present until 15 s after the last visit, also through a move", async (t) => {
  const cluster = await start(t);
  for (const user of ["ann", "bob"]) await visit.call("lobby", user);
  await cluster.advance(14_999);
  await visit.call("lobby", "ann");
  await cluster.revoke(0).then(() => cluster.assign(0));
  assert.deepEqual(await here(), ["ann", "bob"]);
  await cluster.advance(1);
  assert.deepEqual(await here(), ["ann"]);
  await cluster.advance(15_000);
  assert.deepEqual(await here(), []);
});

test("an empty or long line and a bad name are refused", async (t) => {
  await start(t);
  const refused = { code: "INVALID_ARGUMENT" };
  for (const text of ["", "x".repeat(2001)]) await assert.rejects(post.call("ann", "lobby", text), refused);
  await assert.rejects(post.call("ann", "", "hi"), refused);
  await assert.rejects(visit.call("lobby", "x".repeat(33)), refused);
});

test("a room lists more users than one page has", async (t) => {
  await start(t);
  const names = Array.from({ length: 1001 }, (_, at) => `user-${at}`).sort();
  for (const name of names) await visit.call("lobby", name);
  assert.deepEqual(await here(), names);
});
