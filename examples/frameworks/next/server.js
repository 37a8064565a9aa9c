/**
 * A live object in Next.js. It needs next, react, react-dom and ws. A route handler cannot take a WebSocket, so this is
 * a custom server, which also joins.
 *
 * Run `shard-manager dev --copies 1 --key 'path:/rooms/{key}' -- node server.js`. In development, Next.js allows only
 * one process, and a change of chat.js needs a restart. In production, run `next build` first, and set
 * `NODE_ENV=production`. next.config.js keeps Leasehold out of the bundle. chat.js shares the kinds with the routes.
 *
 * `accept` gets the promise of the user. Do not await it first, because `ws` drops a message that has no listener.
 * With a login by cookie, also check the header `Origin`.
 */

import { createServer } from "node:http";
import { join, keyFromPath, ShardMiddleware } from "leasehold";
import next from "next";
import { WebSocketServer } from "ws";
import { chats, rooms } from "./chat.js";
import { userOf } from "./users.js";

const app = next({ dev: process.env.NODE_ENV !== "production" });
await app.prepare();

const shards = await join({ kinds: [rooms] });
const server = new ShardMiddleware(shards).attach(createServer(app.getRequestHandler()));
const sockets = new WebSocketServer({ noServer: true, maxPayload: 1024 * 1024 });
const roomOf = keyFromPath("/rooms/{key}/socket");

server.on("upgrade", (request, stream, head) => {
  const room = roomOf(request);
  if (!room) return; // Next.js has a socket of its own.
  sockets.handleUpgrade(request, stream, head, (socket) => chats.accept(room, socket, userOf(request.headers.cookie)));
});

await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
await app.close();
process.exit(); // In development, Next.js would keep the process running.
