// The twin of service.py, which describes it, in Fastify.

import { createRequire } from "node:module";
import { join, ShardMiddleware } from "../../../clients/typescript/dist/index.js";

const UPSERT = "INSERT INTO counters AS old VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = old.n + 1 RETURNING n";
const SELECT = "SELECT n FROM counters WHERE key = $1";
const POOL_SIZE = 16;
const CACHE_OBJECTS = 10_000;
const FILLERS = 512;

const require = createRequire(new URL("../../../clients/typescript/", import.meta.url));
const [port, store, managers] = process.argv.slice(2);
const app = require("fastify")();

function useSql() {
  const { Pool } = require("pg");
  const pool = new Pool({ connectionString: store, max: POOL_SIZE, idleTimeoutMillis: 0 });
  // A statement with a name is prepared once for a connection.
  const run = async (name, text, key) => (await pool.query({ name, text, values: [key] })).rows[0] ?? { n: 0 };
  app.post("/counters/:key", ({ params }) => run("upsert", UPSERT, params.key));
  app.get("/counters/:key", ({ params }) => run("select", SELECT, params.key));
}

async function useObjects() {
  const began = {};
  const add = (key) => counters.open(key, (counter) => ({ n: ++counter.state.n }));
  async function onAlarm(key) {
    began[key] ??= Date.now();
    await add(key);
  }
  const shards = await join(managers, { address: `127.0.0.1:${port}`, store, cacheObjects: CACHE_OBJECTS });
  const counters = shards.objects("counter", { initial: () => ({ n: 0 }), onAlarm });
  new ShardMiddleware(shards).attach(app.server);
  app.post("/counters/:key", ({ params }) => add(params.key));
  app.get("/counters/:key", ({ params }) => counters.read(params.key));
  app.post("/fill/:first/:end", async ({ params }) => {
    let next = Number(params.first);
    async function work() {
      while (next < Number(params.end)) await add(String(next++));
    }
    await Promise.all(Array.from({ length: FILLERS }, work));
    return null;
  });
  app.get("/alarms", async () => began);
  app.get("/held", async () => shards.held().length);
}

await (managers ? useObjects() : useSql());
await app.listen({ port: Number(port), host: "127.0.0.1" });
