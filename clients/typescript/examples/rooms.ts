/**
 * Chat rooms over WebSocket that lose no message in a move or a crash. A message is numbered and stored in PostgreSQL,
 * and only then sent to the room. That copy is also its sender's acknowledgement. rooms.html is the client.
 *
 * Usage: `rooms MANAGERS ADDRESS DATABASE_URL`, with `shard-manager dev --bare --key 'path:/rooms/{key}'`.
 * Then open `/rooms/lobby` at the gateway.
 */

import { EventEmitter, on, once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { promisify } from "node:util";
import { type Entry, Fenced, type Handler, join, keyFromPath, type Lease, ShardMiddleware } from "leasehold";
import pg from "pg";
import { type WebSocket, WebSocketServer } from "ws";

const SCHEMA = `SELECT pg_advisory_xact_lock(7470);
  CREATE TABLE IF NOT EXISTS room_shard (shard int PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL);
  CREATE TABLE IF NOT EXISTS room_message (room text, number int, id text NOT NULL, body text NOT NULL,
    PRIMARY KEY (room, number), UNIQUE (room, id))`;
/** Records the shard's epoch ($2) and writer ($3), unless a later owner has recorded its own. */
const ACQUIRE = `INSERT INTO room_shard AS old VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
  WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3) RETURNING shard`;
/**
 * Stores a message in the room $4, with the id $5 and the body $6. The lock on the shard's row keeps a new owner from
 * acquiring the shard until the commit. A repeated id returns the row that was stored first.
 */
const STORE = `WITH owner AS (SELECT FROM room_shard WHERE shard = $1 AND epoch = $2 AND writer = $3 FOR UPDATE)
  INSERT INTO room_message SELECT $4, (SELECT coalesce(max(number), 0) + 1 FROM room_message WHERE room = $4), $5, $6
  FROM owner ON CONFLICT (room, id) DO UPDATE SET id = $5 RETURNING number, id, body`;
const BATCH = 100;
const READ = `SELECT number, id, body FROM room_message WHERE room = $1 AND number > $2 ORDER BY number LIMIT ${BATCH}`;
const HEARTBEAT_MS = 5000;
const CLOSE = { invalid: 1008, failed: 1011 };

interface Message {
  number: number;
  /** Chosen by the sender, so that it can send the message again. */
  id: string;
  body: string;
}

const [managers, address, database, ...rest] = process.argv.slice(2);
if (!managers || !address || !database || rest.length > 0) {
  console.error("usage: rooms MANAGERS ADDRESS DATABASE_URL");
  process.exit(1);
}
const pool = new pg.Pool({ connectionString: database, connectionTimeoutMillis: 10_000, query_timeout: 30_000 });
pool.on("error", (error) => console.error(`an idle connection to the database broke: ${error.message}`));

/** Runs a statement with the lease's shard, epoch and writer as $1, $2 and $3. It returns no row if it is fenced. */
async function fenced<Row extends object>(sql: string, lease: Lease, ...values: string[]): Promise<Row> {
  const { rows } = await pool.query<Row>(sql, [lease.shard, lease.epoch, lease.writer, ...values]);
  if (rows[0]) return rows[0];

  const recorded = await pool.query("SELECT epoch FROM room_shard WHERE shard = $1", [lease.shard]);
  throw new Fenced(recorded.rows[0].epoch);
}

/** A room that has connections. */
class Room {
  readonly name: string;
  connections = 0;
  readonly #events = new EventEmitter().setMaxListeners(0);
  #latest: Message | undefined;
  #writing: Promise<unknown> = Promise.resolve();

  constructor(name: string) {
    this.name = name;
  }

  /** Stores one message at a time. Each connection waits for its own message, which bounds the queue. */
  async post(lease: Lease, id: string, body: string): Promise<void> {
    const write = this.#writing.then(() => lease.write(() => fenced<Message>(STORE, lease, this.name, id, body)));
    this.#writing = Promise.allSettled([write]).then(() => undefined);
    const message = await write;
    if (message.number > (this.#latest?.number ?? 0)) this.#latest = message;
    this.#events.emit("stored");
  }

  /** Yields every message with a number above `after`, in order. Only a reader that is behind needs the database. */
  async *messages(after: number, signal: AbortSignal): AsyncGenerator<Message> {
    while (!signal.aborted) {
      const next = this.#latest?.number === after + 1 ? [this.#latest] : undefined;
      const batch = next ?? (await pool.query<Message>(READ, [this.name, after])).rows;
      yield* batch;
      after = batch.at(-1)?.number ?? after;
      if (batch.length === BATCH) continue;
      while ((this.#latest?.number ?? 0) <= after) await once(this.#events, "stored", { signal });
    }
  }
}

type Rooms = Map<string, Room>;

const handler: Handler<Rooms> = {
  async onAssigned(lease) {
    await fenced(ACQUIRE, lease);
    return new Map();
  },
  onLost: (lease, why) => console.log(`lost ${lease}: ${why}`),
  load: (rooms) => rooms.size,
};

function parse(text: string): { id: string; body: string } {
  const { id, body } = Object(JSON.parse(text));
  const isText = (value: unknown): boolean => typeof value === "string" && !value.includes("\0");
  if (!isText(id) || id.length > 64 || !isText(body)) throw new SyntaxError("expected an id and a body");
  return { id, body };
}

async function deliver(socket: WebSocket, messages: AsyncIterable<Message>): Promise<void> {
  const send = promisify<string>(socket.send.bind(socket));
  for await (const message of messages) await send(JSON.stringify(message));
}

/** Serves a connection until it closes or the lease is ending. The client resends messages that were not stored. */
async function chat({ state: rooms, lease }: Entry<Rooms>, name: string, after: number, socket: WebSocket) {
  const room = rooms.get(name) ?? new Room(name);
  rooms.set(name, room);
  room.connections++;

  const done = new AbortController();
  const close = (error: unknown): void => {
    if (socket.readyState !== socket.OPEN || lease.ending.aborted) return; // the middleware closes it with 1012
    if (error instanceof SyntaxError) {
      socket.close(CLOSE.invalid, "expected JSON with an id and a body");
    } else {
      console.error(`room ${name}: ${error}`);
      socket.close(CLOSE.failed, "try again");
    }
  };

  socket.on("error", close);
  deliver(socket, room.messages(after, done.signal)).catch(close);

  try {
    for await (const [data] of on(socket, "message", { signal: lease.ending, close: ["close"], highWaterMark: 16 })) {
      lease.ending.throwIfAborted();
      const { id, body } = parse(String(data));
      await room.post(lease, id, body);
      lease.addCost(1);
    }
  } catch (error) {
    close(error);
  } finally {
    done.abort();
    socket.resume(); // so that the client's close frame is read
    room.connections--;
    if (room.connections === 0) rooms.delete(name);
  }
}

await pool.query(SCHEMA);
const shards = await join(managers, { address, handler });

const middleware = new ShardMiddleware(shards, { key: keyFromPath("/rooms/{key}") });
const ROUTE = /^\/rooms\/[^/?]{1,200}(?:\?after=(\d{1,9}))?$/;

const page = readFileSync(new URL("rooms.html", import.meta.url));
const server = createServer(({ url = "" }, response) => {
  if (url === "/settled") response.writeHead(shards.settled ? 200 : 503).end();
  else if (ROUTE.test(url)) response.setHeader("content-type", "text/html; charset=utf-8").end(page);
  else response.writeHead(404).end();
});
const sockets = new WebSocketServer({ server: middleware.attach(server), maxPayload: 16_384 });
sockets.shouldHandle = ({ url = "" }) => ROUTE.test(url);
sockets.on("connection", (socket, request) => {
  const { key } = middleware.entry(request);
  const after = Number(ROUTE.exec(request.url ?? "")?.[1] ?? 0);

  // An empty message tells the page that the connection works, because a page's scripts cannot see pings.
  const heartbeat = setInterval(() => {
    if (socket.bufferedAmount === 0) socket.send("");
  }, HEARTBEAT_MS);
  socket.on("close", () => clearInterval(heartbeat));

  // The middleware's entry ends with the connection, but the last write may take longer. So enter the shard here too.
  shards
    .enter(key, (entry) => chat(entry, key, after, socket))
    .catch((error) => console.error(`room ${key}: ${error}`));
});

const colon = address.lastIndexOf(":");
const host = address.slice(0, colon).replace(/[[\]]/g, "");
const port = Number(address.slice(colon + 1));
await once(server.listen(port, host), "listening");
await shards.runUntilSignal(server);
await pool.end();
