/**
 * Likes of posts: read from memory, written to PostgreSQL. A shard is loaded while its owner still serves it, so a move
 * costs callers only the time to catch up. It shows how to use tables of your own; objects need none of this code.
 *
 * Usage: `likes MANAGERS ADDRESS DATABASE_URL`. Then `PUT /likes/post-7/alice`, `GET /likes/post-7` and `GET /settled`.
 * `LIKES_LOAD_MS=2000` makes loading a shard as slow as that of a large one.
 */

import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { Fenced, type Handler, join, keyFromPath, type Lease, ShardMiddleware } from "leasehold";
import pg from "pg";

const SCHEMA = `SELECT pg_advisory_xact_lock(7470);
  CREATE TABLE IF NOT EXISTS like_cluster (shard_count int NOT NULL, one bool PRIMARY KEY DEFAULT true);
  CREATE TABLE IF NOT EXISTS like_shard (shard bigint PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL,
    position bigint NOT NULL DEFAULT 0);
  CREATE TABLE IF NOT EXISTS like_log (shard bigint, position bigint, epoch bigint, writer text, post text, fan text,
    PRIMARY KEY (shard, position))`;
/** Records the shard count. It changes no row if another count is recorded. */
const COUNT = `INSERT INTO like_cluster AS old VALUES ($1) ON CONFLICT (one) DO UPDATE SET one = true
  WHERE old.shard_count = $1`;
/** Records the shard's epoch ($2) and writer ($3), unless a later owner has recorded its own. */
const ACQUIRE = `INSERT INTO like_shard AS old VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
  WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3)`;
/**
 * Stores a like of the post $4 by the fan $5. Updating the shard's row fences the write, and numbers the writes in the
 * order of their commits. With a sequence or a timestamp, a lower number could commit later, and catching up would skip
 * it.
 */
const ADD = `WITH next AS (UPDATE like_shard SET position = position + 1
    WHERE shard = $1 AND epoch = $2 AND writer = $3 RETURNING position)
  INSERT INTO like_log SELECT $1, position, $2, $3, $4, $5 FROM next`;
const READ = "SELECT position, post, fan FROM like_log WHERE shard = $1 AND position > $2 ORDER BY position";

class Posts {
  readonly fans = new Map<string, Set<string>>();
  /** The likes of each post whose write got no answer. Such a write may be stored already, or later. */
  readonly unknown = new Map<string, Set<string>>();
  /** How far the log has been read. `pg` returns a `bigint` column as a string. */
  position = "0";

  add(post: string, fan: string): void {
    this.fans.set(post, (this.fans.get(post) ?? new Set<string>()).add(fan));
    this.markKnown(post, fan);
  }

  markKnown(post: string, fan: string): void {
    this.unknown.get(post)?.delete(fan);
    if (this.unknown.get(post)?.size === 0) this.unknown.delete(post);
  }
}

const [managers, address, database, ...rest] = process.argv.slice(2);
const loadMs = Number(process.env.LIKES_LOAD_MS ?? 0);
if (!managers || !address || !database || rest.length > 0 || !(loadMs >= 0)) {
  console.error("usage: [LIKES_LOAD_MS=MILLISECONDS] likes MANAGERS ADDRESS DATABASE_URL");
  process.exit(1);
}
const pool = new pg.Pool({
  connectionString: database,
  connectionTimeoutMillis: 30_000,
  query_timeout: 30_000,
  idleTimeoutMillis: 600_000,
});
pool.on("error", (error) => console.error(`an idle connection to the database broke: ${error.message}`));

/** Runs a statement with the lease's shard, epoch and writer as $1, $2 and $3. It changes no row if it is fenced. */
async function fenced(sql: string, lease: Lease, ...values: string[]): Promise<void> {
  const { rowCount } = await pool.query(sql, [lease.shard, lease.epoch, lease.writer, ...values]);
  if (rowCount !== 0) return;
  const { rows } = await pool.query("SELECT epoch FROM like_shard WHERE shard = $1", [lease.shard]);
  throw new Fenced(rows[0].epoch);
}

async function like(lease: Lease, posts: Posts, post: string, fan: string): Promise<void> {
  try {
    await lease.write(() => fenced(ADD, lease, post, fan));
    posts.add(post, fan);
  } catch (error) {
    // PostgreSQL's error classes 22 and 23 refuse the values, so this like is certainly not stored.
    if (error instanceof pg.DatabaseError && /^2[23]/.test(error.code ?? "")) posts.markKnown(post, fan);
    else posts.unknown.set(post, (posts.unknown.get(post) ?? new Set<string>()).add(fan));
    throw error;
  }
}

/**
 * Writes the unknown likes of `post` again. Reading the log would not settle them, because the first write may still
 * land. Once the second write is stored, a late first one changes nothing, since liking twice is harmless. After a
 * move, the fence refuses it.
 */
async function resolveUnknown(lease: Lease, posts: Posts, post: string): Promise<void> {
  for (const fan of [...(posts.unknown.get(post) ?? [])]) await like(lease, posts, post, fan);
}

async function catchUp(shard: number, posts: Posts): Promise<Posts> {
  const { rows } = await pool.query(READ, [shard, posts.position]);
  for (const { position, post, fan } of rows) {
    posts.add(post, fan);
    posts.position = position;
  }
  return posts;
}

async function load(shard: number, signal: AbortSignal): Promise<Posts> {
  await sleep(loadMs, undefined, { signal });
  return catchUp(shard, new Posts());
}

const handler: Handler<Posts> = {
  async onAssigned(lease) {
    await fenced(ACQUIRE, lease); // from here on the database refuses every earlier owner
    return load(lease.shard, lease.ending);
  },
  onPrepare: load,
  async onPromoted(lease, prepared) {
    await fenced(ACQUIRE, lease); // acquire first: until then the last owner may still write
    return catchUp(lease.shard, prepared);
  },
  onLost: (lease, why) => console.log(`lost ${lease}: ${why}`),
};

await pool.query(SCHEMA);
// Rows are stored by shard, so another shard count would not find them. The first start records the count.
const shardCount = (await pool.query("SELECT shard_count FROM like_cluster")).rows[0]?.shard_count;
const identityFile = `${tmpdir()}/likes-${address}.identity`;
const shards = await join(managers, { address, service: "likes", handler, shardCount, identityFile });
const counted = await pool.query(COUNT, [shards.shardCount]);
if (counted.rowCount === 0) {
  throw new Error("the database belongs to a cluster with another shard count");
}

const middleware = new ShardMiddleware(shards, { key: keyFromPath("/likes/{key}") });

async function answer(request: IncomingMessage, response: ServerResponse): Promise<unknown> {
  const { method, url = "" } = request;
  const [route, post, fan, ...more] = url.replace(/\?.*/, "").split("/").slice(1).map(decodeURIComponent);
  // A rollout waits for this before it stops the next process.
  if (route === "settled" && post === undefined) return response.writeHead(shards.settled ? 200 : 503).end();
  if (route !== "likes" || !post || more.length > 0) return response.writeHead(404).end();

  const { state, lease } = middleware.entry(request);
  if (method === "PUT" && fan) {
    // Resolving the whole shard first keeps unknown likes from piling up during an outage.
    for (const other of [...state.unknown.keys()]) await resolveUnknown(lease, state, other);
    await like(lease, state, post, fan);
    return response.end(`stored in ${lease}\n`);
  }

  if (method !== "GET" || fan !== undefined) return response.writeHead(405).end();
  await resolveUnknown(lease, state, post);
  const fans = [...(state.fans.get(post) ?? [])].sort();
  return response.setHeader("content-type", "application/json").end(JSON.stringify(fans));
}

const server = createServer((request, response) =>
  answer(request, response).catch((error) =>
    response.writeHead(error instanceof URIError ? 400 : 500).end(`${error}\n`),
  ),
);
middleware.attach(server);

const colon = address.lastIndexOf(":");
const host = address.slice(0, colon).replace(/[[\]]/g, "");
const port = Number(address.slice(colon + 1));
await once(server.listen(port, host), "listening");
await shards.runUntilSignal(server); // drains while the server still answers, and then closes it
await pool.end();
