/**
 * Collaborative documents with Hocuspocus 4, stored in PostgreSQL. All editors of a document reach the same process.
 * It needs @hocuspocus/server, yjs, ws and pg.
 *
 * Usage: `documents MANAGERS ADDRESS DATABASE_URL`, with `shard-manager dev --bare --keyless --key 'path:/documents/{key}'`.
 * At the gateway, `POST /documents?title=Plans` answers a name. Then connect a provider to `/documents/NAME`.
 * Node.js 22.18 and later runs this file and storage.ts without a build step. They create their own tables.
 *
 * - Open a separate WebSocket for each document, because the gateway routes by the URL.
 * - Hocuspocus acknowledges an edit before it is stored, about 2 s later. `onRevoked` stores the rest before a move.
 */

import { createServer } from "node:http";
import { type Document, Hocuspocus } from "@hocuspocus/server";
import { type Handler, join, keyFromPath, type Lease, ShardMiddleware } from "leasehold";
import { WebSocketServer } from "ws";
import { encodeStateAsUpdate } from "yjs";
import { openStorage } from "./storage.ts";

const TABLES = "CREATE TABLE IF NOT EXISTS document (name text PRIMARY KEY, title text NOT NULL, content bytea)";
const CREATE = "INSERT INTO document SELECT $4, $5 FROM owner";
const STORE = "UPDATE document SET content = $5 FROM owner WHERE name = $4";
const MAX_UNSENT_BYTES = 32 * 1024 * 1024;

const [managers, address, database, ...rest] = process.argv.slice(2);
if (!managers || !address || !database || rest.length > 0) {
  console.error("usage: documents MANAGERS ADDRESS DATABASE_URL");
  process.exit(1);
}
const storage = await openStorage(database, TABLES);

async function store(lease: Lease, document: Document): Promise<void> {
  if (!document.isDestroyed) await storage.write(lease, STORE, document.name, encodeStateAsUpdate(document));
}

/** Stores a document for the last time, after any store that is running. */
function flush(lease: Lease, document: Document): Promise<void> {
  return document.saveMutex.runExclusive(() => store(lease, document).then(() => document.destroy()));
}

// Each assignment gets its own Hocuspocus, so a shard that comes back finds no stale document in memory.
const handler: Handler<Hocuspocus<{ key: string }>> = {
  async onAssigned(lease) {
    await storage.acquire(lease);
    const hocuspocus = new Hocuspocus<{ key: string }>({
      maxDebounce: 2000, // how long an edit waits to be stored
      async onConnect({ documentName, context }) {
        // A client names its document in its messages, but was routed here by its URL. The two must match, because any
        // other document may belong to another process.
        if (documentName !== context.key) throw new Error("name: expected the document of the URL");
      },
      async onLoadDocument({ documentName }) {
        const { rows } = await storage.pool.query("SELECT content FROM document WHERE name = $1", [documentName]);
        if (!rows[0]) throw new Error("name: there is no such document");
        return rows[0].content;
      },
      onStoreDocument: ({ document }) => store(lease, document),
    });
    lease.over.addEventListener("abort", () => {
      for (const document of hocuspocus.documents.values()) document.destroy();
    });
    return hocuspocus;
  },
  // The middleware has closed the connections by now. The next owner waits for these writes.
  async onRevoked(lease, { documents }) {
    await Promise.all([...documents.values()].map((document) => flush(lease, document)));
  },
  onLost: (lease, why) => console.log(`lost ${lease}: ${why}`),
  load: ({ documents }) => documents.size,
};

const shards = await join(managers, { address, handler });
const middleware = new ShardMiddleware(shards, { key: keyFromPath("/documents/{key}") });

const server = createServer(async (request, response) => {
  const { pathname, searchParams } = new URL(`http://${address}${request.url}`);
  if (request.method !== "POST" || pathname !== "/documents") return response.writeHead(404).end();
  const name = shards.newKey();
  await shards.enter(name, ({ lease }) => storage.write(lease, CREATE, name, searchParams.get("title") ?? "Untitled"));
  return response.writeHead(201, { location: `/documents/${name}` }).end(name);
});

const sockets = new WebSocketServer({ server });
// Hocuspocus does not wait for a slow editor. One that is far behind connects again, and gets only what it lacks.
setInterval(() => {
  for (const socket of sockets.clients) if (socket.bufferedAmount > MAX_UNSENT_BYTES) socket.terminate();
}, 1000).unref();

sockets.on("connection", (socket, request) => {
  socket.on("error", (error) => console.error(`a connection broke: ${error.message}`));
  const { key, state: hocuspocus } = middleware.entry(request);
  const headers = request.headers as Record<string, string>;
  const handshake = new Request(`http://${address}${request.url}`, { headers });
  const connection = hocuspocus.handleConnection(socket, handshake, { key });
  socket.on("message", (data: Buffer) => connection.handleMessage(data));
  socket.on("pong", () => connection.touch());
  socket.on("close", (code, reason) => connection.handleClose({ code, reason: String(reason) }));
});

const { hostname, port } = new URL(`tcp://${address}`);
await shards.runUntilSignal(middleware.attach(server).listen(Number(port), hostname.replace(/[[\]]/g, "")));
await storage.pool.end();
