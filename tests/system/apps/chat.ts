/**
 * A Socket.IO server that docs/ownership/handlers.md links as an example. Usage: `chat MANAGERS ADDRESS DATABASE_URL`.
 *
 * Route with `--key query:room`, and connect with `io(url, { query: { room }, forceNew: true, retries: 5 })`. Long
 * polling and WebSockets then need no sticky sessions, and broadcasts within a room need no adapter.
 *
 * - Set the middleware's `isLongPoll`, or a move has to wait for idle polls.
 * - Enter the shard for each event, so that a move waits for your event handler.
 * - Give each event an id, and store each id only once. A move can lose an acknowledgement, and the client resends.
 * - Acknowledge every event, because `retries` requires it. Let the client's `ackTimeout` be 30 s.
 * - To make a client reconnect, call `socket.conn.close()`. After `socket.disconnect()`, it does not reconnect.
 */

import { createServer, type IncomingMessage } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { join, keyFromQuery, ShardMiddleware } from "leasehold";
import { Server } from "socket.io";
import { openStorage } from "./storage.ts";

const TABLES = `CREATE TABLE IF NOT EXISTS chat_message (room text, id text, PRIMARY KEY (room, id));
  CREATE TABLE IF NOT EXISTS chat_post (url text)`;
const STORE = "INSERT INTO chat_message SELECT $4, $5 FROM owner ON CONFLICT DO NOTHING";
/** How long a POST has run without an answer, so that faults hit some. */
const POST_MS = 300;

const [managers = "", address = "", database = ""] = process.argv.slice(2);
const storage = await openStorage(database, TABLES);
const shards = await join(managers, {
  address,
  handler: {
    // The state is the room of each message, by its id.
    async onAssigned(lease) {
      await storage.acquire(lease);
      const { rows } = await storage.pool.query("SELECT id, room FROM chat_message");
      return new Map<string, string>(rows.map(({ id, room }) => [id, room]));
    },
    onLost: (lease, why) => console.log(`lost ${lease}: ${why}`),
  },
});

const key = keyFromQuery("room");
const isLongPoll = ({ url = "" }) => url.startsWith("/socket.io/");
const server = new ShardMiddleware(shards, { key, isLongPoll }).attach(createServer());
const io = new Server(server);

// A client gives each POST its own URL.
io.engine.use(({ method, url }: IncomingMessage, _: unknown, next: (error?: unknown) => void) => {
  if (method !== "POST") return next();
  Promise.all([storage.pool.query("INSERT INTO chat_post VALUES ($1)", [url]), sleep(POST_MS)]).then(
    () => next(),
    next,
  );
});

io.on("connection", (socket) => {
  const room = key(socket.request);
  if (!room) return void socket.disconnect(true);
  const reconnect = (error: unknown): void => {
    console.error(`${room}: ${error}`);
    socket.conn.close();
  };
  socket.on("say", (id: string, acknowledge) => {
    const saved = shards.enter(room, async ({ lease, state }) => {
      await storage.write(lease, STORE, room, id);
      state.set(id, room);
    });
    saved.then(acknowledge, reconnect);
  });
  socket.on("history", (answer) => {
    shards.enter(room, ({ state }) => [...state.keys()].filter((id) => state.get(id) === room)).then(answer, reconnect);
  });
});

await shards.runUntilSignal(server.listen(Number(address.split(":")[1]), "127.0.0.1"));
await storage.pool.end();
