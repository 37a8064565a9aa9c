import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { test } from "node:test";
import fastifyWebsocket from "@fastify/websocket";
import Fastify from "fastify";
import { Server as SocketIoServer } from "socket.io";
import { io } from "socket.io-client";
import { WebSocket, WebSocketServer } from "ws";
import { assertFailed, assertRefused, assertUnknown, FLUSHED, serving, turns } from "./serving.js";
import { gate, until } from "./support.js";

const headers = { connection: "upgrade", upgrade: "websocket" };

async function connect(url: string) {
  const client = new WebSocket(url);
  const closed = new Promise((resolve) => client.on("close", resolve));
  const [[response]] = await Promise.all([once(client, "upgrade"), once(client, "open")]);
  return { client, closed, member: response.headers["leasehold-member"] };
}

test("a handshake for another owner or another member is refused", async (t) => {
  const { server, call, path, theirs } = await serving(t);
  new WebSocketServer({ server });
  assertRefused(await call(`/?key=${theirs}`, { headers }), "WRONG_OWNER", "1");
  assertRefused(await call(path, { headers: { ...headers, "leasehold-member": "x" } }), "WRONG_MEMBER", undefined);
});

test("a handshake that has entered cannot be refused", async (t) => {
  const { server, call, shards, path, theirs } = await serving(t);
  server.on("upgrade", (_, socket) => shards.acquire(theirs).catch((error) => error.refuseUpgrade(socket)));
  assertFailed(await call(path, { headers }));
  assertRefused(await call("/", { headers }), "WRONG_OWNER", "1");
});

test("a handshake does not succeed after the lease", async (t) => {
  const { server, call, cluster, path } = await serving(t);
  server.on("upgrade", (_, socket) => {
    cluster.freeze();
    socket.write("HTTP/1.1 101 Switching Protocols\r\n\r\n");
  });
  assertUnknown(await call(path, { headers }));
});

for (const perMessageDeflate of [false, { threshold: 0 }]) {
  test(`a hand-over closes with 1012, and flushes after every ${perMessageDeflate ? "compressed" : "plain"} message`, async (t) => {
    const { server, url, cluster, lease, path, events } = await serving(t);
    const { opened, open } = gate();
    const sockets = new WebSocketServer({ server, perMessageDeflate });
    sockets.on("headers", (lines) => lines.push("Leasehold-Member: relayed"));
    sockets.on("connection", (socket) => socket.on("message", (data) => opened.then(() => events.push(`${data}`))));
    const { client, closed, member } = await connect(url + path);
    for (const message of "abc") client.send(message);
    const moved = cluster.revoke(0);
    assert.deepEqual([await closed, member], [1012, lease.writer]);
    await until(() => sockets.clients.size === 0);
    await Promise.all([moved, turns().then(open)]);
    assert.deepEqual(events, [..."abc", FLUSHED]);
  });
}

test("a client that ignores the close holds up no move", async (t) => {
  const { server, url, cluster, path, events } = await serving(t);
  new WebSocketServer({ server });
  const { client } = await connect(url + path);
  t.after(() => client.terminate());
  client.pause();
  await Promise.all([cluster.revoke(0), until(() => events.includes(FLUSHED))]);
});

test("after the lease no message is delivered or acknowledged", async (t) => {
  const { server, url, cluster, path, events } = await serving(t);
  new WebSocketServer({ server }).on("connection", (socket) =>
    socket.on("message", (data) => {
      events.push(`${data}`);
      cluster.freeze();
      socket.send("acknowledged");
    }),
  );
  const { client, closed } = await connect(url + path);
  client.on("message", (data) => events.push(`${data}`));
  for (const message of "ab") client.send(message);
  assert.equal(await closed, 1012);
  assert.deepEqual(events, ["a", "lost 0@1 LEASE_ENDED"]);
});

test("listeners can be removed or run once, and one that rejects closes with 1011", async (t) => {
  const { server, url, path, events, logs } = await serving(t);
  new WebSocketServer({ server }).on("connection", (socket) => {
    const removed = (): unknown => [events.push("removed"), socket.off("message", removed)];
    socket.on("message", removed).once("message", () => events.push("once"));
    socket.on("message", async (data) => assert.equal(`${data}`, "a", `${socket.listenerCount("message")} listener`));
  });
  const { client, closed } = await connect(url + path);
  for (const message of "ab") client.send(message);
  assert.deepEqual([await closed, events], [1011, ["removed", "once"]]);
  assert.match(logs.join(), /1 listener/);
});

test("without ws, a handshake written in parts during a hand-over is marked and closed with 1012", async (t) => {
  const { server, url, cluster, lease, path } = await serving(t);
  server.on("upgrade", (request, socket) => {
    lease.giveBack("a test");
    const hash = createHash("sha1").update(
      `${request.headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`,
    );
    socket.write("HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n");
    socket.write(Buffer.from(`sec-websocket-accept: ${hash.digest("base64")}\r\n\r\n`));
  });
  const { closed, member } = await connect(url + path);
  assert.deepEqual([await closed, member, await cluster.revoke(0)], [1012, lease.writer, "HANDED_OVER"]);
});

test("a closing server closes a WebSocket without a key with 1012", async (t) => {
  const { server, url } = await serving(t);
  new WebSocketServer({ server });
  const { closed } = await connect(url);
  await once(server.close(), "close");
  assert.equal(await closed, 1012);
});

test("Fastify's WebSockets get their entry and close with 1012", async (t) => {
  const { server, url, cluster, middleware, path, events } = await serving(t);
  const app = Fastify({ serverFactory: (handler) => server.on("request", handler) });
  await app.register(fastifyWebsocket);
  await app.get("/", { websocket: true }, (_, request) => void events.push(middleware.entry(request).state)).ready();
  const { closed } = await connect(url + path);
  await cluster.revoke(0);
  assert.deepEqual([await closed, events], [1012, ["state 0@1", FLUSHED]]);
});

for (const transport of ["polling", "websocket"]) {
  test(`Socket.IO over ${transport} holds up no move, and its client connects again`, async (t) => {
    const { server, url, cluster, shards, mine, logs } = await serving(t, { isLongPoll: () => true });
    new SocketIoServer(server, { pingInterval: 600_000 }).on("connection", (socket) => {
      socket.on("ask", (acknowledge) => shards.enter(mine, ({ state }) => acknowledge(state)));
    });
    const client = io(url, { transports: [transport], query: { key: mine }, reconnectionDelay: 10 });
    t.after(() => client.close());
    assert.equal(await client.emitWithAck("ask"), "state 0@1");
    await turns();
    assert.equal(await cluster.revoke(0), "HANDED_OVER");
    await until(() => client.disconnected);
    await cluster.assign(0);
    assert.deepEqual([await client.emitWithAck("ask"), logs], ["state 0@3", []]);
  });
}
