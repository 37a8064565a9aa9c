/**
 * A chat on live objects. It needs fastify, @fastify/websocket and zod.
 *
 * Usage: `shard-manager dev --key 'path:/rooms/{key}' -- node chat.js`. The key brings all of a room's sockets to its
 * owner. Then open `http://127.0.0.1:7491/rooms/lobby?user=ann`.
 * Without `up` or `dev`: `chat MANAGERS ADDRESS STORE`.
 * It believes the name in the URL. A real chat takes the user from its login.
 */

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import websocket from "@fastify/websocket";
import Fastify from "fastify";
import { join, Rejected, ShardMiddleware } from "leasehold";
import { chats, Name, post, rooms, users, type Visitor } from "./chat-kinds.js";

interface Route {
  Params: { room: string };
  Querystring: { user: string };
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
const shards = await join(managers, { address, store, service: "chat", kinds });

const page = readFileSync(new URL("chat.html", import.meta.url));
const app = Fastify();
new ShardMiddleware(shards).attach(app.server);
await app.register(websocket, {
  options: { maxPayload: 1024 },
  // The default handler cuts the connection, so a client that is still sending would never read its close code.
  errorHandler(error, socket) {
    console.warn(`a socket failed: ${error}`);
    socket.close(1011);
  },
});

app.get("/rooms/:room", (_, reply) => reply.type("text/html").send(page));

app.post<Route>("/rooms/:room/lines", ({ params, query, headers, body }) =>
  post.with({ idempotencyKey: headers["idempotency-key"] }).call(query.user, params.room, body),
);

/** A real chat looks up the user's session here. `Rejected` closes the socket with 4403. */
async function checkUser(user: string): Promise<Visitor> {
  if (!Name.safeParse(user).success) throw new Rejected("a name has 1 to 32 characters");
  return { id: randomUUID(), user };
}

// Pass the promise, and do not await it: `ws` drops the messages that arrive before `accept`.
app.get<Route>("/rooms/:room/socket", { websocket: true }, (socket, { params, query }) => {
  chats.accept(params.room, socket, checkUser(query.user));
});

// Listen at the given address, or else where `up` or `dev` says.
const [, host = process.env.HOST, port = process.env.PORT] = address?.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
await app.listen({ host, port: Number(port) });
await shards.runUntilSignal(app.server);
