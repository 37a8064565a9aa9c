import assert from "node:assert/strict";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { continueOnRead, join, keyFromHeader, keyFromPath, keyFromQuery, ShardMiddleware } from "leasehold";
import { TestShards } from "leasehold/testkit";
import { assertFailed, assertRefused, listening, read, serving, turns } from "./serving.js";
import { gate, LONG_MS, recorder, ScriptedHolder, until } from "./support.js";

const PROBE = "/.well-known/leasehold-member";
const UPLOAD = { method: "POST", headers: { expect: "100-continue" } };
const meantFor = (id: string) => ({ headers: { "Leasehold-Member": id } });

test("only requests for this member are admitted, without the header, and answers are marked", async (t) => {
  const { server, call, lease, path } = await serving(t);
  server.on("request", ({ headers, rawHeaders, headersDistinct }, response) => {
    response.writeHead(200, ["Leasehold-Member", "relayed", "set-cookie", "a", "set-cookie", "b"]);
    response.end(JSON.stringify([headers, rawHeaders, headersDistinct]));
  });
  const { body, headers } = await call(path, meantFor(lease.writer));
  assert.doesNotMatch(body, /member/i);
  assert.deepEqual([headers["leasehold-member"], headers["set-cookie"]], [lease.writer, ["a", "b"]]);
  const refused = await call(path, meantFor("another"));
  assertRefused(refused, "WRONG_MEMBER", undefined);
  assert.equal(refused.headers["leasehold-member"], lease.writer);
});

test("the probe is answered before a key is read, and its connection stays open", async (t) => {
  const { call, sockets, lease } = await serving(t, { key: () => assert.fail("a key was read") });
  const { status, headers } = await call(PROBE, meantFor(lease.writer));
  assertRefused(await call(PROBE, meantFor("another")), "WRONG_MEMBER", undefined);
  assert.deepEqual([status, headers["leasehold-member"], sockets.length], [204, lease.writer, 1]);
});

test("the member id is none before joining, and then follows the holder", async (t) => {
  const [holder, { server, call }] = [await new ScriptedHolder().listen(t), await listening(t)];
  const { handler, logger } = recorder();
  const joining = join("m:1", { name: "a", socket: holder.path, handler, logger });
  new ShardMiddleware(joining, { key: keyFromQuery("key") }).attach(server).on("request", (_, out) => out.end());
  const ask = () => call("/", meantFor("a")).then(({ status, headers }) => [status, headers["leasehold-member"]]);
  assert.deepEqual(await ask(), [421, "none"]);
  assertRefused(await call("/?key=k"), "SHARDING_NOT_READY", "none");
  for (const member of ["a", "b"]) {
    await holder.answer({ member });
    assert.deepEqual(await ask(), [member === "b" ? 421 : 200, member]);
  }
});

test("a relayed refusal becomes a 500 once the request has entered, but not for the connection's next", async (t) => {
  const { server, sockets, call, path } = await serving(t);
  const headers = { "Leasehold-Shard": 0, "Retry-After": 1, "Access-Control-Allow-Origin": "*" };
  server.on("request", (_, response) => response.writeHead(503, "Moving", headers).end("relayed"));
  const failed = await call(path);
  assertFailed(failed);
  assert.equal(failed.headers["access-control-allow-origin"], "*");
  assert.deepEqual([(await call("/")).body, sockets.length], ["relayed", 1]);
});

test("an entry made in a listener of the body counts", async (t) => {
  const { server, begin, shards, mine, theirs } = await serving(t);
  server.on("request", (request, response) => {
    request.on("data", () =>
      shards.enter(mine, () => shards.acquire(theirs)).catch((error) => error.respond(response)),
    );
  });
  const { request, head } = begin("/", UPLOAD);
  request.on("continue", () => request.end("a"));
  assertFailed(await read(head));
});

test("work that is still under way does not enter after its request was refused", async (t) => {
  const { server, call, shards, mine, theirs, events } = await serving(t);
  const { opened, open } = gate();
  const debit = () => shards.enter(mine, () => events.push("debited"));
  server.on("request", () => Promise.all([opened.then(debit), shards.acquire(theirs)]));
  assertRefused(await call("/"), "WRONG_OWNER", "1");
  open();
  await turns();
  assert.deepEqual(events, []);
});

test("in a hand-over only a request that still holds an entry enters again, and not after the lease", async (t) => {
  const { server, call, cluster, shards, lease, mine, events } = await serving(t);
  const attempt = (who: string) => shards.enter(mine, () => events.push(who)).catch(() => events.push(`no ${who}`));
  const { opened, open } = gate();
  server.on("request", async ({ url }, response) => {
    if (url === "/released") await shards.enter(mine, () => opened).then(() => attempt("released"));
    else {
      using _ = await shards.acquire(mine);
      lease.ending.addEventListener("abort", () => attempt("listener"));
      lease.giveBack("a test");
      lease.spawn(() => attempt("task"));
      await attempt("holder").then(open).then(turns);
      cluster.freeze();
      await attempt("late");
    }
    response.end();
  });
  await Promise.all([call("/released"), once(server, "request").then(() => call("/"))]);
  const expected = ["holder", "lost 0@1 GRACE_OVER", "no late", "no listener", "no released", "no task"];
  assert.deepEqual(events.sort(), expected);
});

test("what a callback enters does not count for the request that caused it", async (t) => {
  const { server, call, cluster, shards, handler, lease, mine, theirs } = await serving(t);
  await cluster.assign(1);
  handler.onLost = () => shards.enter(theirs, () => {});
  server.on("request", async () => {
    lease.fenced(9);
    await cluster.revoke(0);
    await shards.acquire(mine);
  });
  assertRefused(await call("/"), "WRONG_OWNER", "0");
});

test("a request waits for a loading shard, also with Expect, but a gateway hears a refusal soon", async (t) => {
  const { server, sockets, begin, call, cluster, handler, middleware, theirs } = await serving(t, {
    patienceMs: LONG_MS,
  });
  const { opened, open } = gate();
  handler.onAssigned = () => opened.then(() => "loaded");
  server.on("request", (request, response) => response.end(middleware.entry(request).state));
  const [assigned, waiting] = [cluster.assign(1), call(`/?key=${theirs}`)];
  const upload = read(begin(`/?key=${theirs}`, UPLOAD).head);
  await until(() => sockets.length === 2 && sockets.every(({ bytesRead }) => bytesRead > 0));
  const headers = { "leasehold-member": (await call("/")).headers["leasehold-member"] };
  assertRefused(await call(`/?key=${theirs}`, { headers }), "HANDOFF_IN_PROGRESS", "1");
  open();
  await assigned;
  assert.deepEqual([(await waiting).body, (await upload).body], ["loaded", "loaded"]);
});

test("with continueOnRead as well, an upload is entered and served once", async (t) => {
  const { server, call, cluster, path } = await serving(t);
  continueOnRead(server).on("request", (request, response) => request.pipe(response));
  assert.deepEqual([(await call(path, UPLOAD, "a")).body, cluster.loadOf(0)], ["a", 1]);
});

test("newKey finds the only shard of 65,536, and refuses with none without one", async () => {
  const cluster = new TestShards(recorder().handler, 65_536);
  const { shards } = cluster;
  const none = { name: "NotMine", shard: -1, status: 503, reason: "SHARDING_NOT_READY" };
  assert.throws(() => shards.newKey(), none);
  await cluster.assign(4711);
  const key = shards.newKey();
  assert.match(key, /^\w{33,}$/);
  assert.notEqual(shards.newKey(), key);
  assert.equal(shards.shardOf(key), 4711);
  cluster.freeze();
  assert.throws(() => shards.newKey(), none);
});

test("a request whose new key has moved, or that gets none, may go to any process", async (t) => {
  const { server, call, cluster, shards } = await serving(t);
  server.on("request", async () => {
    const key = shards.newKey();
    await cluster.revoke(0);
    await shards.acquire(key);
  });
  assertRefused(await call("/"), "SHARDING_NOT_READY", "none");
  assertRefused(await call("/"), "SHARDING_NOT_READY", "none");
});

test("an Expect that the gateway added is hidden, also from checkContinue, and the body is asked for", async (t) => {
  const { server, begin, lease, path, theirs } = await serving(t);
  server.on("checkContinue", ({ headers }, response) => response.end(`the caller's ${headers.expect}`));
  server.on("request", async (request, response) => {
    const { headers, rawHeaders, headersDistinct } = request;
    response.end(JSON.stringify([headers, rawHeaders, headersDistinct, await text(request)]));
  });
  const upload = (target: string, more: object) => {
    const headers = { ...UPLOAD.headers, "Leasehold-Member": lease.writer, ...more };
    const { request, head } = begin(target, { method: "POST", headers, agent: false });
    request.on("continue", () => request.end("the body"));
    return read(head).then((answer) => ({ ...answer, wasSent: request.writableEnded }));
  };
  const added = { "Leasehold-Expect": "added" };
  for (const target of [path, "/"]) {
    const { body } = await upload(target, added);
    assert.match(body, /the body/);
    assert.doesNotMatch(body, /expect|continue|added/i);
  }
  const { status, wasSent } = await upload(`/?key=${theirs}`, added);
  assert.deepEqual([status, wasSent], [421, false]);
  assert.equal((await upload(path, {})).body, "the caller's 100-continue");
});

test("a wrong setup is named at once", async (t) => {
  const { server, shards, middleware } = await serving(t);
  assert.throws(() => new ShardMiddleware({} as never), /shards: /);
  assert.throws(() => new ShardMiddleware(shards, { patience: 2 } as never), /patience: there is no such/);
  assert.throws(() => new ShardMiddleware(shards, { key: "room" as never }), /key: 'room'/);
  assert.throws(() => new ShardMiddleware(shards, { patienceMs: -1 }), /patienceMs: -1/);
  assert.throws(() => middleware.attach((() => {}) as never), /createServer\(app\)/);
  assert.throws(() => middleware.attach(server), /already/);
  assert.throws(() => middleware.entry({} as never), /attach/);
  assert.throws(() => keyFromPath("/rooms/:id"), /pattern: /);
  assert.throws(() => keyFromHeader("a b"), /name: /);
});

test("a handler that begins late gets no entry", async (t) => {
  const { server, call, cluster, middleware, path, events } = await serving(t);
  const answer = call(path);
  const [request] = await once(server, "request");
  cluster.freeze();
  assert.throws(() => middleware.entry(request), { name: "LeaseOver" });
  await Promise.all([answer, until(() => events.length)]);
});

test("a long body without a key is refused unread while no shard is served", async (t) => {
  const { server, call, cluster } = await serving(t);
  server.on("request", (_, response) => response.end("ran"));
  const member = (await call("/")).headers["leasehold-member"];
  const headers = { ...UPLOAD.headers, "leasehold-member": member, "leasehold-expect": "added" };
  assert.equal((await call("/", { headers })).body, "ran");
  await cluster.revoke(0);
  assertRefused(await call("/", { headers }), "SHARDING_NOT_READY", "none");
});
