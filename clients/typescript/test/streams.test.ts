import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { assertUnknown, FLUSHED, read, SHORT_GRACE, serving, turns } from "./serving.js";
import { gate, until } from "./support.js";

const EVENTS = { "Content-Type": "text/event-stream; charset=utf-8" };
const POST = { method: "POST" };

for (const how of ["revoke", "lose"] as const) {
  test(`${how}: a GET's event stream ends cleanly at once, and later writes do no harm`, async (t) => {
    const { server, call, cluster, path } = await serving(t);
    server.on("request", () => gate().opened);
    const answer = call(path);
    const [, response] = await once(server, "request");
    response.writeHead(200, EVENTS).write("a");
    const moved = cluster[how](0);
    response.write("b");
    await moved;
    assert.equal((await answer).body, "a");
  });
}

test("an event stream that begins during a hand-over ends at once", async (t) => {
  const { server, call, lease, path } = await serving(t);
  server.on("request", (_, response) => {
    lease.giveBack("a test");
    response.writeHead(200, EVENTS).flushHeaders();
  });
  assert.equal((await call(path)).status, 200);
});

test("a POST's event stream and the save behind it run on through a hand-over", async (t) => {
  const { server, call, cluster, lease, path, events } = await serving(t);
  server.on("request", async (_, response) => {
    response.writeHead(200, EVENTS).write("a");
    lease.giveBack("a test");
    await turns();
    response.end("b");
    await turns();
    events.push("saved");
  });
  assert.equal((await call(path, POST)).body, "ab");
  await cluster.revoke(0);
  assert.deepEqual(events, ["saved", FLUSHED]);
});

test("the last bytes are withheld after the lease", async (t) => {
  const { server, begin, cluster, path } = await serving(t);
  const { head } = begin(path);
  const [, response] = await once(server, "request");
  response.writeHead(200, { "content-length": 2 }).write("a");
  await head;
  cluster.freeze();
  response.write("b");
  await assert.rejects(read(head), { code: "ECONNRESET" });
});

test("a download whose caller has gone holds up no move", async (t) => {
  const { server, begin, cluster, path } = await serving(t);
  server.on("request", (_, response) => response.write("a"));
  (await begin(path).head).destroy();
  assert.equal(await cluster.revoke(0), "HANDED_OVER");
});

describe("limits in time", { concurrency: true }, () => {
  test("answers that outlast their part of the grace are broken visibly, and the shard is flushed", async (t) => {
    const { server, call, cluster, path, events } = await serving(t, SHORT_GRACE);
    server.on("request", ({ method }, response) => method === "POST" && response.writeHead(200, EVENTS).write("a"));
    const answers = [call(path).then(assertUnknown), assert.rejects(call(path, POST), { code: "ECONNRESET" })];
    await until(() => cluster.loadOf(0) === 2);
    const began = performance.now();
    await Promise.all([cluster.revoke(0), ...answers]);
    assert.ok(performance.now() - began > SHORT_GRACE.graceMs * 0.7);
    assert.deepEqual(events, [FLUSHED]);
  });

  test("an upload is not cut while nobody waits for it, nor while it makes progress", async (t) => {
    const { server, begin, lease, path } = await serving(t);
    const { request, head } = begin(path, POST);
    const [incoming, response] = await once(server, "request");
    lease.giveBack("a test");
    await sleep(1500);
    incoming.pipe(response);
    for (let part = 0; part < 15; part++) await sleep(100, request.write("a"));
    request.end();
    assert.equal((await read(head)).body.length, 15);
  });

  test("a stop ends event streams and long polls without a key, and waits for other requests", async (t) => {
    const { server, call, shards, events } = await serving(t, { isLongPoll: ({ url }) => url === "/poll" });
    const { opened, open } = gate();
    server.on("request", ({ url }, response) => {
      events.push("began");
      if (url === "/events") response.writeHead(200, EVENTS).write("a");
      if (url === "/slow") void opened.then(() => response.end("done"));
    });
    const [stream, poll, slow] = [call("/events"), call("/poll"), call("/slow")];
    await until(() => events.length === 3);
    const running = shards.runUntilSignal(server);
    process.emit("SIGTERM");
    assertUnknown(await poll);
    assert.equal((await stream).body, "a");
    await sleep(2200).then(open); // longer than a server without middleware waits
    assert.deepEqual([(await slow).body, (await slow).headers.connection], ["done", "close"]);
    await running;
  });
});
