/** The objects of the chat example, on the testkit. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type TestClient, TestShards } from "leasehold/testkit";
import { chats, post, rooms, users } from "../examples/chat-kinds.js";

async function start(t: TestContext) {
  const cluster = new TestShards(undefined, 1, { kinds: [rooms, users] });
  t.after(() => cluster.shards.leave());
  await cluster.assignAll();
  return cluster;
}

const ANN = { id: "1", user: "ann" };
const BOB = { id: "2", user: "bob" };

const lines = async (room: string) =>
  (await rooms.at(room).log("lines").page()).map(([, { user, text }]) => `${user}: ${text}`);

/** The value of the next message that has `field`. */
async function next(client: TestClient, field: "history" | "line" | "here" | "visitor" | "left") {
  for (;;) {
    const message = JSON.parse(String(await client.receive()) || "{}");
    if (field in message) return message[field];
  }
}

test("a line that is posted twice, or whose commit gets no answer, reaches the room once", async (t) => {
  const cluster = await start(t);
  const bob = cluster.connect(chats, "lobby", BOB);
  await next(bob, "history");
  cluster.failNextCommit({ stored: true });
  for (const id of ["1", "1", "2"]) await post.with({ idempotencyKey: id }).call("ann", "lobby", `<b>${id}`);
  await cluster.deliver();
  assert.deepEqual(await lines("lobby"), ["ann: <b>1", "ann: <b>2"]);
  assert.deepEqual([(await next(bob, "line")).text, (await next(bob, "line")).text], ["<b>1", "<b>2"]);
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

test("all see who comes, types and leaves, and nothing is stored for that", async (t) => {
  const cluster = await start(t);
  const ann = cluster.connect(chats, "lobby", ANN);
  assert.deepEqual(await next(ann, "here"), [ANN]);
  const bob = cluster.connect(chats, "lobby", { ...BOB });
  assert.deepEqual(await next(bob, "here"), [ANN, BOB]);
  assert.deepEqual(await next(ann, "visitor"), BOB);
  bob.send("typing");
  assert.deepEqual(await next(ann, "visitor"), { ...BOB, isTyping: true });
  bob.close();
  assert.equal(await next(ann, "left"), BOB.id);
  assert.deepEqual(await rooms.keys(), []);
});

test("an empty or long line and a bad room are refused", async (t) => {
  await start(t);
  const refused = { code: "INVALID_ARGUMENT" };
  for (const text of ["", "x".repeat(2001)]) await assert.rejects(post.call("ann", "lobby", text), refused);
  await assert.rejects(post.call("ann", "", "hi"), refused);
});

test("a newcomer gets the latest 100 lines, from memory and after a move", async (t) => {
  const cluster = await start(t);
  const history = () => next(cluster.connect(chats, "lobby", ANN), "history");
  assert.deepEqual(await history(), []);
  const posted = Array.from({ length: 101 }, (_, at) => ({ user: `user-${at}`, text: "hi" }));
  for (const { user, text } of posted) await post.call(user, "lobby", text).then(() => cluster.deliver());
  assert.deepEqual(await history(), posted.slice(1));
  await cluster.revoke(0).then(() => cluster.assign(0));
  assert.deepEqual(await history(), posted.slice(1));
});
