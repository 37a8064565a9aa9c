/**
 * A chat on objects. Any executor serves any room, so a plain load balancer will do, and a socket stays open when its
 * room moves. It needs fastify, @fastify/websocket and zod.
 *
 * Usage: `shard-manager dev -- node chat.js`. Then open `http://127.0.0.1:7491/rooms/lobby?user=ann`.
 * Without `up` or `dev`: `chat MANAGERS ADDRESS STORE`.
 * It believes the name in the URL. A real chat takes the user from its login.
 */

import { readFileSync } from "node:fs";
import websocket from "@fastify/websocket";
import Fastify from "fastify";
import { CursorLost, join, ShardMiddleware } from "leasehold";
import { post, present, rooms, users, visit } from "./chat-kinds.js";

const HEARTBEAT_MS = 5000;

interface Route {
  Params: { room: string };
  Querystring: { user: string; after?: string };
  Headers: { "idempotency-key"?: string };
  Body: string;
}

const args = process.argv.slice(2);
if (args.length !== 0 && args.length !== 3) {
  console.error("usage: chat [MANAGERS ADDRESS STORE]");
  process.exit(1);
}

const [managers = null, address, store] = args;
const kinds = [rooms, users];
const shards = await join(managers, { address, store, service: "chat", kinds, strict: true });

const page = readFileSync(new URL("chat.html", import.meta.url));
const app = Fastify();
new ShardMiddleware(shards).attach(app.server);
await app.register(websocket, { options: { maxPayload: 1024 } });

app.get("/rooms/:room", (_, reply) => reply.type("text/html").send(page));

app.post<Route>("/rooms/:room/lines", ({ params, query, headers, body }) =>
  post.with({ idempotencyKey: headers["idempotency-key"] }).call(query.user, params.room, body),
);

app.post<Route>("/rooms/:room/visits", async ({ params, query }) => {
  await visit.call(params.room, query.user);
  return present(params.room);
});

app.get<Route>("/rooms/:room/lines", { websocket: true }, async (socket, { params, query }) => {
  const closed = new AbortController();
  socket.on("close", () => closed.abort());

  // An empty message tells the page that the connection works, because a page's scripts cannot see pings.
  const heartbeat = setInterval(() => {
    if (socket.bufferedAmount === 0) socket.send("");
  }, HEARTBEAT_MS);
  socket.on("close", () => clearInterval(heartbeat));

  const lines = rooms.at(params.room).log("lines");
  try {
    for await (const line of lines.follow({ after: query.after, last: 100, signal: closed.signal })) {
      // Waiting keeps a slow browser from filling memory.
      await new Promise((sent) => socket.send(JSON.stringify(line), sent));
    }
    // The loop ends when this process stops. The code 1012 tells the page to connect again.
    socket.close(1012);
  } catch (error) {
    console.error(`a follower failed: ${error}`);
    socket.close(error instanceof CursorLost ? 4410 : 1011);
  }
});

// Listen at the given address, or else where `up` or `dev` says.
const [, host = process.env.HOST, port = process.env.PORT] = address?.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
await app.listen({ host, port: Number(port) });
await shards.runUntilSignal(app.server);
