/** W13: a process that wakes past its deadline asks its holder first. U12: our own steps do not add up to a stall. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import express from "express";
import fastify from "fastify";
import { type Lease, ShardMiddleware } from "leasehold";
import { WebSocket, WebSocketServer } from "ws";
import { assertUnknown, listening, turns } from "./serving.js";
import { gate, LONG_MS, recorder, ScriptedHolder, until } from "./support.js";

const OWN = { own: { 0: 7 } };
const [ASSIGNED, LOST] = ["assigned 0@7", "lost 0@7 LEASE_ENDED"];

async function serving(t: TestContext, { store = undefined as string | undefined } = {}) {
  const { handler, logger, events } = recorder();
  const holder = await new ScriptedHolder().listen(t);
  const shards = await holder.join({ handler, logger, ...(store && { store }) });
  await holder.answer(OWN);
  const lease = (await until(() => shards.held()[0])) as Lease;
  await holder.line("claim", ({ loading }) => loading.length === 0);
  const now = performance.now.bind(performance);
  let stalledMs = 0;
  t.mock.method(performance, "now", () => now() + stalledMs);
  // The holder has all the time for its answer, unless the test says otherwise.
  t.mock.timers.enable({ apis: ["setInterval"] });
  /** Moves the clock, as a blocked event loop does. */
  const block = (ms: number): void => {
    stalledMs += ms;
  };
  /** Blocks until the deadline has passed. */
  const stall = (): void => block(LONG_MS);
  /** Waits for the question, and gives work that wrongly does not wait the turns to run. */
  const asked = () => holder.line("claim", ({ resume }) => resume).then(turns);
  const decide = (goesOn: boolean) => holder.answer({ ...OWN, resumed: goesOn ? [0] : [] });
  return { holder, shards, events, lease, block, stall, asked, decide };
}

test("an admission waits, and the assignment goes on with its epoch and memory", async (t) => {
  const { shards, events, stall, asked, decide } = await serving(t);
  const seen: string[] = [];
  stall();
  const call = shards.enter("a", ({ state }) => seen.push(state));
  await asked();
  assert.deepEqual([seen, shards.held()], [[], []]);
  const claim = await decide(true);
  await call;
  assert.deepEqual([seen, events], [["state 0@7"], [ASSIGNED]]);
  assert.deepEqual([claim.have, claim.fenced, claim.resume], [{ 0: 7 }, {}, undefined]);
});

test("only resumed revives an assignment, and not an earlier answer or own", async (t) => {
  const { holder, shards, events, stall, asked } = await serving(t);
  stall();
  const refused = assert.rejects(shards.acquire("a"), { name: "NotMine" });
  await asked();
  const { line: to } = await holder.line("claim");
  const answer = { type: "shards", to, valid_ms: LONG_MS, shard_count: 1, writer: "w", ...OWN };
  holder.send({ ...answer, answer: ++holder.answers });
  holder.send({ ...answer, answer: ++holder.answers, resumed: [] });
  await refused;
  assert.deepEqual(events, [ASSIGNED, LOST]);
});

test("a holder that does not answer within a second costs the shard", async (t) => {
  const { events, lease, stall, asked } = await serving(t);
  stall();
  const refused = assert.rejects(
    lease.guard(() => assert.fail("it ran")),
    { name: "LeaseOver" },
  );
  await asked();
  t.mock.timers.tick(900);
  await turns();
  assert.deepEqual(events, [ASSIGNED]);
  t.mock.timers.tick(100);
  await refused;
  await until(() => events.includes(LOST));
});

/** Runs a block that takes `ms`, while a second block waits for its turn. */
async function twoBlocks(t: TestContext, ms: number) {
  const { holder, shards, block } = await serving(t, { store: "sqlite:unused.db" });
  const request = (type: string) => until(() => holder.objects.lines.find((line) => line.type === type));
  await request("hello");
  holder.send(holder.greeting, holder.objects.socket);

  const { line: earlierClaim } = await holder.line("claim");
  const counters = shards.objects("counter", { initial: () => 0 });
  const second = { hasRun: false };
  const first = counters.open("a", () => block(ms));
  void counters.open("a", () => {
    second.hasRun = true;
  });
  holder.send({ type: "object", to: (await request("load")).line, version: 0 }, holder.objects.socket);
  await first;
  return { holder, earlierClaim, second };
}

test("U12: after a slow step, the next waits for the answer to a new claim", async (t) => {
  const { holder, earlierClaim, second } = await twoBlocks(t, LONG_MS / 3);
  await holder.answer({ ...OWN, to: earlierClaim });
  assert.ok(!second.hasRun);

  await holder.answer(OWN);
  await until(() => second.hasRun);
});

test("U12: no step waits while the last renewal is recent", async (t) => {
  const { second } = await twoBlocks(t, LONG_MS / 6);
  await until(() => second.hasRun);
});

test("U12: a holder that does not answer an overdue claim only delays a step", async (t) => {
  const { second } = await twoBlocks(t, LONG_MS / 3);
  await turns();
  assert.ok(!second.hasRun);

  t.mock.timers.tick(1000);
  await until(() => second.hasRun);
});

for (const why of ["has a task", "was seen as over"]) {
  test(`an assignment that ${why} is lost at once`, async (t) => {
    const { events, lease, stall } = await serving(t);
    if (why === "has a task") lease.spawn((signal) => once(signal, "abort"));
    await turns();
    stall();
    if (why === "was seen as over") assert.equal(lease.validForMs, 0);
    await until(() => events.includes(LOST));
  });
}

for (const goesOn of [true, false]) {
  const outcome = goesOn ? "goes on" : "is lost";

  test(`guarded work neither begins nor returns before the answer; the shard ${outcome}`, async (t) => {
    const { lease, stall, asked, decide } = await serving(t);
    const steps: string[] = [];
    const work = [lease.write(stall).then(() => steps.push("returned")), lease.guard(() => steps.push("begun"))];
    const settled = Promise.allSettled(work);
    await asked();
    assert.equal(steps.length, 0);
    await decide(goesOn);
    await settled;
    assert.deepEqual(steps.sort(), goesOn ? ["begun", "returned"] : []);
  });

  test(`the commit of a turn that stalled waits; the shard ${outcome}`, async (t) => {
    const { holder, shards, stall, asked, decide } = await serving(t, { store: "sqlite:unused.db" });
    const request = (type: string) => until(() => holder.objects.lines.find((line) => line.type === type));
    const hasCommit = (): boolean => holder.objects.lines.some(({ type }) => type === "commit");
    await request("hello");
    holder.send(holder.greeting, holder.objects.socket);
    const counters = shards.objects("counter", { initial: () => ({ count: 0 }) });
    const turn = counters.open("a", async ({ state }) => {
      stall();
      return ++state.count;
    });
    const ended = turn.catch(({ code }) => code);
    holder.send({ type: "object", to: (await request("load")).line, version: 0 }, holder.objects.socket);
    await asked();
    assert.ok(!hasCommit());
    await decide(goesOn);
    if (goesOn)
      holder.send({ type: "committed", to: (await request("commit")).line, version: 1 }, holder.objects.socket);
    assert.deepEqual([await ended, hasCommit()], [goesOn ? 1 : "TURN_CANCELLED", goesOn]);
  });

  test(`the response of a request that stalled waits; the shard ${outcome}`, async (t) => {
    const { shards, stall, asked, decide } = await serving(t);
    const { server, sockets, call } = await listening(t);
    new ShardMiddleware(shards, { key: () => "a" }).attach(server).on("request", (_, response) => {
      stall();
      response.end("done");
    });
    const answer = call("/", { method: "POST" });
    let isAnswered = false;
    void answer.then(() => (isAnswered = true));
    await asked();
    assert.deepEqual([isAnswered, sockets.length], [false, 1]);
    await decide(goesOn);
    if (goesOn) assert.equal((await answer).body, "done");
    else assertUnknown(await answer);
  });

  test(`a route of Express waits after middleware that stalled; the shard ${outcome}`, async (t) => {
    const { shards, stall, asked, decide } = await serving(t);
    const { server, call } = await listening(t);
    const [app, ran] = [express(), [] as string[]];
    app.get("/first", (_, response) => void response.end());
    app.use((_request, _response, next) => next(stall()));
    app.get("/", (_, response) => void response.end(String(ran.push("route"))));
    new ShardMiddleware(shards, { key: () => "a" }).attach(server).on("request", app);
    await call("/first");
    const answer = call("/");
    await asked();
    assert.equal(ran.length, 0);
    await decide(goesOn);
    assert.deepEqual([(await answer).status, ran], goesOn ? [200, ["route"]] : [504, []]);
  });

  test(`the reply of a handler of Fastify that stalled waits; the shard ${outcome}`, async (t) => {
    const { shards, stall, asked, decide } = await serving(t);
    const { server, call } = await listening(t);
    new ShardMiddleware(shards, { key: () => "a" }).attach(server);
    const app = fastify({ serverFactory: (listener) => server.on("request", listener) });
    await app.get("/", async () => [stall()]).ready();
    const answer = call("/");
    await asked();
    await decide(goesOn);
    assert.equal((await answer).status, goesOn ? 200 : 504);
  });

  test(`the body of a request waits; the shard ${outcome}`, async (t) => {
    const { shards, stall, asked, decide } = await serving(t);
    const { server, begin } = await listening(t);
    const [begun, bodies] = [gate(), [] as string[]];
    new ShardMiddleware(shards, { key: () => "a" }).attach(server).on("request", (request, response) => {
      const chunks: Buffer[] = [];
      request.on("data", (chunk) => chunks.push(chunk) && bodies.push(String(chunk)));
      request.on("end", () => response.end(Buffer.concat(chunks))).on("error", () => {});
      begun.open();
    });
    const { request, head } = begin("/", { method: "POST" });
    await begun.opened;
    stall();
    request.end("tea");
    await asked();
    assert.equal(bodies.length, 0);
    await decide(goesOn);
    const response = await head;
    assert.deepEqual([response.statusCode, bodies], goesOn ? [200, ["tea"]] : [504, []]);
    if (goesOn) assert.equal(await text(response), "tea");
  });

  test(`the messages of a WebSocket wait in both directions; the shard ${outcome}`, async (t) => {
    const { shards, stall, asked, decide } = await serving(t);
    const { server, url } = await listening(t);
    const [read, heard]: string[][] = [[], []];
    new ShardMiddleware(shards, { key: () => "a" }).attach(server);
    const accepted = once(new WebSocketServer({ server }), "connection");
    const client = new WebSocket(url.replace("http", "ws")).on("message", (message) => heard?.push(String(message)));
    const [[socket]] = await Promise.all([accepted, once(client, "open")]);
    const closed = once(client, "close");
    socket.on("message", (message: Buffer) => read?.push(String(message)));
    stall();
    socket.send("out");
    client.send("in");
    await asked();
    assert.deepEqual([read, heard], [[], []]);
    await decide(goesOn);
    if (goesOn) await until(() => read?.length && heard?.length);
    else assert.deepEqual([(await closed)[0], read, heard], [1012, [], []]);
    client.terminate();
  });
}
