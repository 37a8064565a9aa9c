/**
 * A live object in Hono. It needs hono, @hono/node-server and ws.
 *
 * Compile it, and run `shard-manager dev --key 'path:/rooms/{key}' -- node hono.js`.
 *
 * `accept` gets the promise of the user. Do not await it first, because `ws` drops a message that has no listener.
 * With a login by cookie, also check the header `Origin`.
 */

import type { Server } from "node:http";
import { createAdaptorServer, upgradeWebSocket } from "@hono/node-server";
import { Hono } from "hono";
import { join, ShardMiddleware } from "leasehold";
import { WebSocketServer } from "ws";
import { chats, rooms, userOf } from "./chat.js";

const shards = await join({ kinds: [rooms] });
const app = new Hono();

app.get("/rooms/:room/socket", (c) => {
  const room = c.req.param("room");
  return upgradeWebSocket(c, {
    onOpen: (_, socket) => chats.accept(room, socket, userOf(c.req.header("cookie"))),
  });
});

const sockets = new WebSocketServer({ noServer: true, maxPayload: 1024 * 1024 });
const server = createAdaptorServer({ fetch: app.fetch, websocket: { server: sockets } }) as Server;
new ShardMiddleware(shards).attach(server);
await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
