/**
 * A live object in Express. It needs express and express-ws.
 *
 * Compile it, and run `shard-manager dev --key 'path:/rooms/{key}' -- node express.js`.
 *
 * `accept` gets the promise of the user. Do not await it first, because `ws` drops a message that has no listener.
 * express-ws opens the socket before your middleware runs, so put none that waits in front of the route.
 * With a login by cookie, also check the header `Origin`.
 */

import { createServer } from "node:http";
import express from "express";
import expressWs from "express-ws";
import { join, ShardMiddleware } from "leasehold";
import { chats, rooms, userOf } from "./chat.js";

const shards = await join({ kinds: [rooms] });
const site = express();
const server = new ShardMiddleware(shards).attach(createServer(site));
const { app } = expressWs(site, server, { wsOptions: { maxPayload: 1024 * 1024 } });

app.ws("/rooms/:room/socket", (socket, request) => {
  chats.accept(String(request.params.room), socket, userOf(request.headers.cookie));
});

await shards.runUntilSignal(server.listen(Number(process.env.PORT), process.env.HOST));
