// The twin of sql.py.

import { app, require, serve, spendCpu } from "./serving.mjs";

const UPSERT = "INSERT INTO counters AS old VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = old.n + 1 RETURNING n";
const SELECT = "SELECT n FROM counters WHERE key = $1";

const [port, store, size] = process.argv.slice(2);
const { Pool } = require("pg");
const pool = new Pool({ connectionString: store, max: Number(size), idleTimeoutMillis: 0 });
// A statement with a name is prepared once for a connection.
const run = async (name, text, key) => (await pool.query({ name, text, values: [key] })).rows[0] ?? { n: 0 };

app.post("/counters/:key", ({ params }) => run("upsert", UPSERT, params.key));
app.get("/counters/:key", ({ params }) => run("select", SELECT, params.key));
app.post("/computed/:key", ({ params }) => {
  spendCpu();
  return run("upsert", UPSERT, params.key);
});
await serve(port);
