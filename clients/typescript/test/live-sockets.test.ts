/** Live objects with real sockets behind the middleware, and with sockets that the application makes. */

import assert from "node:assert/strict";
import { once } from "node:events";
import type { IncomingMessage, Server } from "node:http";
import type { AddressInfo, Socket } from "node:net";
import { finished } from "node:stream";
import { type TestContext, test } from "node:test";
import { createAdaptorServer, upgradeWebSocket } from "@hono/node-server";
import { Hono } from "hono";
import { WSContext } from "hono/ws";
import { keyFromQuery, type LiveData, type LiveInput, type MiddlewareOptions, ShardMiddleware } from "leasehold";
import { WebSocket, WebSocketServer } from "ws";
import { defineRoom, edit, interceptCommits, type Options, room, roundTrip } from "./live.js";
import { listening, read, turns } from "./serving.js";
import { gate, LONG_MS, mockIntervals, recorder, ScriptedHolder, until } from "./support.js";

const WITH_KEY = { key: keyFromQuery("key") };
const MIB = 2 ** 20;

/** `route.check` stands for the route's check of its user. `route.onSocket` replaces the route of WebSockets. */
async function served(t: TestContext, middleware: MiddlewareOptions = {}, options: Options = {}) {
  const kit = await room(options);
  const http = await listening(t);
  const route = {
    check: undefined as Promise<unknown> | undefined,
    onSocket: undefined as ((socket: WebSocket) => unknown) | undefined,
    accepted: [] as WebSocket[],
    streams: 0,
  };
  new ShardMiddleware(kit.shards, middleware).attach(http.server);

  new WebSocketServer({ server: http.server, perMessageDeflate: true }).on("connection", async (socket) => {
    if (route.onSocket) return void route.onSocket(socket);
    if (route.check !== undefined) {
      socket.pause();
      await route.check;
    }
    kit.rooms.accept("a", socket, "ann");
    route.accepted.push(socket);
  });

  http.server.on("request", async (request: IncomingMessage, response) => {
    if (request.method === "GET") response.writeHead(200, { "content-type": "text/event-stream" }).flushHeaders();
    await route.check;
    if (request.method !== "GET") {
      const key = request.method === "PUT" ? kit.shards.newKey() : "a";
      await kit.rooms.use(key, (notes, live) => edit(notes, live, "+posted"));
      response.end();
      return;
    }
    const send = (data: LiveData) => response.write(`data: ${data}\n\n`);
    const input = kit.rooms.accept("a", { send, close: (code) => response.end(`: ${code}\n\n`) }, "stream");
    finished(response, input.closed);
    route.streams++;
  });

  async function open(settings: WebSocket.ClientOptions = {}) {
    const socket = new WebSocket(`${http.url}/?key=a`, { perMessageDeflate: false, ...settings });
    const heard: unknown[] = [];
    socket.on("message", (data: Buffer, isBinary) => heard.push(isBinary ? [...data] : String(data)));
    const closed = once(socket, "close").then(([code, reason]) => ({ code, reason: String(reason) }));
    const [[response]] = await Promise.all([once(socket, "upgrade"), once(socket, "open")]);
    const echo = async (text = "echo"): Promise<void> => {
      socket.send(text);
      assert.equal(await until(() => heard.shift()), text);
    };
    return { socket, heard, closed, echo, member: String(response.headers["leasehold-member"]) };
  }
  return { ...kit, ...http, route, open };
}

for (const [how, middleware] of Object.entries({ with: WITH_KEY, without: {} })) {
  for (const when of ["at once", "after a check"]) {
    test(`N5, case 108: a ws socket that is accepted ${when} hears the last save, ${how} the option key`, async (t) => {
      const database = interceptCommits(t);
      const { cluster, route, open, logs } = await served(t, middleware);
      if (when === "after a check") route.check = once(process, "checked");
      const { socket, heard, closed } = await open();
      socket.send(Uint8Array.of(1, 2));
      socket.send("zoë");
      process.emit("checked" as never);
      await until(() => heard.length === 2);

      const release = database.hold();
      socket.send("+last");
      await until(() => database.commits.length > 0);
      const revoked = cluster.revoke(0);
      await turns();
      // A client that does not answer the close must not hold up the hand-over.
      socket.pause();
      release();
      assert.equal(await revoked, "HANDED_OVER");
      socket.resume();
      assert.deepEqual([(await closed).code, heard, logs], [1012, [[1, 2], "zoë", "+last"], []]);
    });
  }

  test(`N5: an event stream hears the last save before it ends, ${how} the option key`, async (t) => {
    const database = interceptCommits(t);
    const { cluster, call, connect, marks, logs } = await served(t, middleware);
    const stream = call("/?key=a");
    await until(() => marks.includes("connect stream"));

    const release = database.hold();
    connect().send("+last");
    await until(() => database.commits.length > 0);
    const revoked = cluster.revoke(0);
    await turns();
    release();
    assert.deepEqual([(await stream).body, await revoked, logs], ["data: +last\n\n: 1012\n\n", "HANDED_OVER", []]);
  });

  test(`N1: a loss closes a socket with 1012, and ends a stream, ${how} the option key`, async (t) => {
    const { cluster, call, open, marks } = await served(t, middleware);
    const [client, stream] = [await open(), call("/?key=a")];
    await client.echo();
    await until(() => marks.includes("connect stream"));
    await cluster.lose(0);
    assert.deepEqual([(await client.closed).code, (await stream).status], [1012, 200]);
    await until(() => marks.includes("end"));
  });

  test(`N5: a request that no gateway has routed by key is refused, even at the owner, ${how} key`, async (t) => {
    const { call, open, logs } = await served(t, middleware);
    const unrouted = { "leasehold-member": (await open()).member };
    const { code, reason } = await (await open({ headers: unrouted })).closed;
    assert.deepEqual([code, reason.includes("--key")], [4421, true]);

    const { status, body } = await call("/?key=a", { method: "POST", headers: unrouted });
    assert.deepEqual([status, JSON.parse(body).reason, body.includes("--key")], [400, "INVALID_FIELD", true]);
    assert.equal(logs.length, 1);
    assert.match(logs.join(), /^error leasehold: room: .*--key/);

    await (await open({ headers: { ...unrouted, "leasehold-key": "a" } })).echo();
    assert.equal((await call("/", { method: "PUT", headers: unrouted })).status, 200);
  });
}

test("N5, case 114: a request that has entered the shard can use an instance during the hand-over", async (t) => {
  const { cluster, server, begin, route, stored } = await served(t, WITH_KEY);
  const checked = gate();
  route.check = checked.opened;
  const { request, head } = begin("/?key=a", { method: "POST" });
  request.end();
  await once(server, "request");

  const revoked = cluster.revoke(0);
  checked.open();
  assert.deepEqual([(await read(head)).status, await revoked], [200, "HANDED_OVER"]);
  await cluster.assign(0);
  assert.deepEqual(await stored(), ["+posted"]);
});

test("N5, case 113: a socket or a stream that closes during the user's check is never listed", async (t) => {
  const { begin, open, sockets, route, who, marks } = await served(t);
  const checked = gate();
  route.check = checked.opened;
  await open();
  const { request, head } = begin("/");
  request.end();
  (await head).on("error", () => "the test cuts it");

  await Promise.all(sockets.map((socket) => once(socket.destroy(), "close")));
  await turns();
  checked.open();
  await until(() => route.accepted.length === 1 && route.streams === 1);
  assert.deepEqual([await who(), marks], [[], ["load"]]);
});

test("N6: one save's messages are one write to each socket", async (t) => {
  const { rooms, sockets, open } = await served(t);
  const client = await open();
  await client.echo();
  const writes = (["_write", "_writev"] as const).map((name) => t.mock.method(sockets[0] as Required<Socket>, name));
  await rooms.use("a", (notes, live) => {
    edit(notes, live, "+1");
    for (let count = 0; count < 10; count++) live.broadcast("+1");
  });
  await until(() => client.heard.length === 10);
  assert.deepEqual(
    writes.map(({ mock }) => mock.callCount()),
    [0, 1],
  );
});

test("N6: a ws message beyond the limit, or a broken one, closes only its socket", async (t) => {
  const { open } = await served(t, {}, { maxMessageBytes: 4 });
  const [large, broken, other] = [await open(), await open(), await open()];
  large.socket.send("1234");
  large.socket.send("123é");
  broken.socket.send(Uint8Array.of(0xff), { binary: false });
  assert.deepEqual([(await large.closed).code, large.heard, (await broken.closed).code], [1009, ["1234"], 1007]);
  await other.echo();
});

for (const [how, perMessageDeflate] of Object.entries({ plain: false, compressed: true })) {
  test(`N6: a ${how} ws message far beyond the limit is not collected, and its close follows earlier answers`, async (t) => {
    const database = interceptCommits(t);
    const { open, route, logs } = await served(t, {}, { maxMessageBytes: 100, closeCode: (code) => code + 3000 });
    const { socket, heard, closed } = await open({ perMessageDeflate });
    const collected: unknown[] = [];
    route.accepted[0]?.on("message", (data: Buffer) => collected.push(data.length)).on("error", assert.fail);

    const release = database.hold();
    socket.send("+1");
    socket.send("x".repeat(8 * MIB));
    await until(() => logs.length > 0);
    release();
    assert.deepEqual([(await closed).code, heard, collected], [4009, ["+1"], [2]]);
    assert.match(logs.join(), /^warn leasehold: room "a": .*1009.*maxMessageBytes/);
  });
}

test("N6: if the limit of a ws socket cannot be lowered, one warning names maxPayload", async (t) => {
  const { rooms, open, route, logs } = await served(t);
  route.onSocket = (socket) => {
    delete Reflect.get(socket, "_receiver")._maxPayload;
    rooms.accept("a", socket, "ann");
  };
  for (const client of [await open(), await open()]) await client.echo();
  assert.deepEqual(
    logs.map((line) => line.includes("maxPayload")),
    [true],
  );
});

test("N6, case 124: a history of 24 MB in parts reaches a ws reader, and drain waits for that reader", async (t) => {
  const history = {
    async message(_, connection) {
      for (let part = 0; part < 240; part++) connection.send("x".repeat(100_000));
      await connection.drain();
      connection.close(4000);
    },
  } satisfies Options;
  const { open, route, who } = await served(t, {}, history);
  const { socket, heard, closed } = await open();
  socket.pause();
  socket.send("history");
  await until(() => route.accepted[0]?.bufferedAmount);
  assert.deepEqual(await who(), ["ann"]);

  socket.resume();
  assert.deepEqual([(await closed).code, heard.length], [4000, 240]);
});

test("N5: the close of a ws socket follows its last message by 100 ms", async (t) => {
  const times: number[] = [];
  const { rooms, open, route } = await served(t, {}, { connect: (_, { send, close }) => [send("bye"), close()] });
  route.onSocket = (socket) => {
    for (const name of ["send", "close"] as const) {
      const call = socket[name].bind(socket) as (...args: unknown[]) => void;
      socket[name] = (...args: unknown[]) => times.push(performance.now()) && call(...args);
    }
    rooms.accept("a", socket, "ann");
  };

  await (await open()).closed;
  const [sentAt = 0, closedAt = 0] = times;
  assert.ok(closedAt - sentAt >= 100, `${closedAt - sentAt} ms`);
});

test("N5: a promise of the value keeps a ws socket's early messages, pauses them at the bound, and needs routing", async (t) => {
  const { rooms, open, route, marks } = await served(t, WITH_KEY);
  const checked = gate();
  route.onSocket = (socket) =>
    route.accepted.push(socket) &&
    rooms.accept(
      "a",
      socket,
      checked.opened.then(() => "ann"),
    );
  const { socket, heard, member } = await open();
  for (const text of ["first", "x".repeat(5000)]) socket.send(text);
  await until(() => route.accepted[0]?.isPaused);
  assert.equal((await (await open({ headers: { "leasehold-member": member } })).closed).code, 4421);

  checked.open();
  await until(() => heard.length === 2);
  assert.deepEqual([heard[0], marks], ["first", ["load", "connect ann"]]);
});

const streamOf = (socket: WebSocket): Socket => Reflect.get(socket, "_socket");
const hasRead = (socket: WebSocket): Promise<unknown> => once(streamOf(socket), "data");

test("N5: one warning names the cure if ws has dropped messages before accept", async (t) => {
  const { rooms, open, route, logs } = await served(t);
  route.onSocket = (socket) => hasRead(socket).then(() => route.accepted.push(socket) && rooms.accept("a", socket, ""));
  for (const { socket } of [await open(), await open()]) socket.send("lost");

  await until(() => route.accepted.length === 2);
  assert.deepEqual(
    logs.map((line) => /^warn .*a promise of the value.*pause/.test(line)),
    [true],
  );
});

type Check = (socket: WebSocket, accept: () => void) => unknown;
const HEALTHY_CHECKS: Record<string, [Check, (client: WebSocket) => void]> = {
  "takes a token in its listener": [(socket, accept) => socket.once("message", accept), (it) => it.send("token")],
  "takes a token, and pauses": [
    (socket, accept) => socket.once("message", () => socket.pause()).once("message", () => setImmediate(accept)),
    (it) => it.send("token"),
  ],
  "keeps listening": [(socket, accept) => hasRead(socket.on("message", () => {})).then(accept), (it) => it.send("own")],
  "has got only a ping": [(socket, accept) => hasRead(socket).then(accept), (it) => it.ping()],
  "has got only a part of a message": [
    (socket, accept) => hasRead(socket).then(accept),
    (it) => it.send("a", { fin: false }),
  ],
};
for (const [what, [check, speak]] of Object.entries(HEALTHY_CHECKS)) {
  test(`N5: a route that ${what} before accept gets no warning`, async (t) => {
    const { rooms, open, route, marks, logs } = await served(t);
    route.onSocket = (socket) => check(socket, () => rooms.accept("a", socket, "ann"));
    speak((await open()).socket);
    await until(() => marks.includes("connect ann"));
    assert.deepEqual(logs, []);
  });
}

test("N5: a socket of ws 7, which cannot pause and gives text as a string, works and is bounded", async (t) => {
  const database = interceptCommits(t);
  const { rooms, open, route } = await served(t);
  route.onSocket = (socket) => {
    const emit = socket.emit.bind(socket);
    socket.emit = (event, data, isBinary) => emit(event, isBinary === false ? String(data) : data);
    rooms.accept("a", Object.assign(socket, { pause: undefined, resume: undefined }), "ann");
    route.accepted.push(socket);
  };
  const { socket, heard } = await open();
  const release = database.hold();
  socket.send(Uint8Array.of(1));
  for (let count = 0; count < 10; count++) socket.send("+".repeat(300_000));

  const stream = streamOf(await until(() => route.accepted[0]));
  await until(() => database.commits.length > 0 && stream.bytesRead > 900_000 && stream.isPaused());
  // The parser of `ws` does this when it has caught up.
  await once(stream.resume(), "resume");
  assert.ok(stream.isPaused());

  release();
  await until(() => heard.length === 11);
  assert.deepEqual([heard[0], typeof heard[1]], [[1], "string"]);
});

test("N5: Hono's socket is heard once, also if the route reports its input, and leaves with its client", async (t) => {
  const { rooms, marks } = await room();
  let input: LiveInput | undefined;
  const route = upgradeWebSocket(() => ({
    onOpen(_, socket) {
      input = rooms.accept("a", socket, "ann");
    },
    onMessage: ({ data }) => input?.receive(`reported ${data}`),
  }));
  const websocket = { server: new WebSocketServer({ noServer: true }) };
  const server = createAdaptorServer({ fetch: new Hono().get("/", route).fetch, websocket }) as Server;
  await once(server.listen(0, "127.0.0.1"), "listening");

  const client = new WebSocket(`ws://127.0.0.1:${(server.address() as AddressInfo).port}`);
  t.after(() => server.close() && client.terminate());
  const heard: string[] = [];
  await once(
    client.on("message", (data) => heard.push(String(data))),
    "open",
  );
  for (const text of ["one", "two"]) client.send(text);
  await until(() => heard.length >= 2);
  assert.deepEqual(heard, ["one", "two"]);

  client.close();
  await until(() => marks.includes("disconnect ann"));
});

test("N5: Hono's socket without one of ws is refused with its cure, and another object with raw is accepted", async () => {
  const { rooms, who } = await room();
  const socket = { send() {}, close() {}, raw: {}, readyState: 1 as const };
  assert.throws(() => rooms.accept("a", new WSContext(socket), "ann"), /^TypeError: socket: .*@hono\/node-server/);
  rooms.accept("a", socket, "bob");
  assert.deepEqual(await who(), ["bob"]);
});

test("N6: a ws reader that falls 16 MiB behind is closed with 1013, and holds up nobody", async (t) => {
  const { rooms, open, enter, who } = await served(t);
  const [slow, bob] = [await open(), await enter("bob")];
  slow.socket.removeAllListeners("message").pause();

  let sent = 0;
  for (; (await who()).includes("ann"); sent++) {
    assert.ok(sent < 100, "it is still connected");
    await rooms.use("a", (_, live) => live.broadcast(new Uint8Array(MIB)));
    await bob.receive();
  }
  assert.ok(sent > 16);
  slow.socket.resume();
  assert.equal((await slow.closed).code, 1013);
});

test("N6: a write has 30 s plus 1 s for each 16 KiB of its own message, and follows the one before", async (t) => {
  const pass = mockIntervals(t);
  const { rooms, enter, who } = await room();
  const [writes, codes] = [[] as (() => void)[], [] as number[]];
  const send = () => new Promise<void>((written) => writes.push(written));
  const input = rooms.accept("a", { send, close: (code) => codes.push(code) }, "slow");
  const bob = await enter("bob");
  for (const size of [160 * 1024, 16 * 1024, 400 * 1024]) input.receive(new Uint8Array(size));
  await turns();

  pass(40_000);
  assert.deepEqual([writes.length, codes], [1, []]);
  writes[0]?.();
  await turns();
  pass(31_000);
  assert.deepEqual([writes.length, codes], [2, []]);
  pass(1000);
  assert.deepEqual([codes, await who()], [[1013], ["bob"]]);
  await roundTrip(bob);
});

test("N6: a socket whose send throws, or which cannot pause its flood, is closed", async () => {
  const { rooms, logs } = await room({ connect: (_, { value }) => value === "flood" && gate().opened });
  const codes: number[] = [];
  const socket = { send: () => assert.fail("broken"), close: (code: number) => codes.push(code) };
  rooms.accept("a", socket, "broken").receive("echo");
  await until(() => codes.length > 0);
  assert.match(logs.join(), /room "a": a socket failed: .*broken/);

  const flood = rooms.accept("a", socket, "flood");
  for (let count = 0; count < 40; count++) flood.receive(new Uint8Array(MIB / 2));
  await until(() => codes.length > 1);
  assert.deepEqual(codes, [1011, 1013]);
});

test("N6, case 115: a socket that answers no ping leaves the list after 30 s, and an idle one stays", async (t) => {
  const pass = mockIntervals(t);
  const { open, route, who } = await served(t);
  const [idle, dead] = [await open(), await open({ autoPong: false })];
  assert.equal((await who()).length, 2);

  const listed: number[] = [];
  for (let round = 0; round < 4; round++) {
    const answered = once(route.accepted[0] as WebSocket, "pong");
    pass(15_000);
    await answered;
    listed.push((await who()).length);
  }
  assert.deepEqual([listed, (await dead.closed).code], [[2, 1, 1, 1], 1013]);
  await idle.echo();
});

test("N6, case 115: a ping behind much output has 1 s more for each 16 KiB", async (t) => {
  const pass = mockIntervals(t);
  const { open, who } = await served(t);
  await (await open({ autoPong: false })).echo("x".repeat(160 * 1024));
  pass(39_000);
  assert.deepEqual(await who(), ["ann"]);
  pass(1000);
  assert.deepEqual(await who(), []);
});

test("N6: a slow upload is not silence, and one that stops is", async (t) => {
  const pass = mockIntervals(t);
  const { open, route, who, logs } = await served(t);
  const { socket } = await open({ autoPong: false });
  await who();

  for (let part = 0; part < 10; part++) {
    socket.send("x", { fin: false });
    await hasRead(route.accepted[0] as WebSocket);
    pass(10_000);
    assert.deepEqual(await who(), ["ann"]);
  }
  pass(6000);
  assert.deepEqual(await who(), []);
  assert.match(logs.join(), /^warn leasehold: room "a": .*1013.*ping/);
});

test("N6: a socket whose messages wait is not read, and paused input is not silence", async (t) => {
  const pass = mockIntervals(t);
  const database = interceptCommits(t);
  const { open, route } = await served(t);
  const { socket, heard, echo } = await open();
  const release = database.hold();
  for (let count = 0; count < 4; count++) socket.send("+".repeat(300_000));
  await until(() => database.commits.length > 0 && route.accepted[0]?.isPaused);

  pass(120_000);
  release();
  await until(() => heard.length === 4);
  heard.length = 0;
  await echo();
});

for (const goesOn of [true, false]) {
  test(`N2: after a stall, output and arrivals wait for the holder; the shard ${goesOn ? "stays" : "is lost"}`, async (t) => {
    const { kind, rooms } = defineRoom({ load: () => ({ all: [], unsaved: [] }) });
    const holder = await new ScriptedHolder().listen(t);
    await holder.join({ store: "sqlite:unused", storeTimeoutMs: LONG_MS, logger: recorder().logger, kinds: [kind] });
    await holder.answer({ own: { 0: 7 } });
    await holder.line("claim", ({ loading }) => loading.length === 0);
    const take = () => until(() => holder.objects.lines.shift());
    const reply = (line: object) => holder.send(line, holder.objects.socket);
    await take().then(() => reply(holder.greeting));

    // Only each connection's own order is promised.
    const heard = { ann: [] as unknown[], bob: [] as unknown[] };
    const connect = (own: unknown[]) =>
      rooms.accept("a", { send: (data) => own.push(data), close: (code) => own.push(code) }, "");
    const ann = connect(heard.ann);
    ann.receive("+1");
    reply({ type: "object", version: 0, to: (await take()).line });
    const commit = await take();

    // The holder has all the time for its answer.
    mockIntervals(t);
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + LONG_MS);
    ann.receive("echo");
    connect(heard.bob).receive("new");
    reply({ type: "committed", version: 1, to: commit.line });
    await holder.line("claim", ({ resume }) => resume).then(turns);
    assert.deepEqual(heard, { ann: [], bob: [] });

    await holder.answer({ own: { 0: 7 }, resumed: goesOn ? [0] : [] });
    const expected = goesOn ? { ann: ["+1", "echo"], bob: ["new"] } : { ann: [1012], bob: [1012] };
    await until(() => heard.ann.length >= expected.ann.length && heard.bob.length >= expected.bob.length);
    assert.deepEqual(heard, expected);
  });
}
