// The twin of table_stateless.py.

import { createRequire } from "node:module";
import { serverFor } from "./routes.mjs";

const CREATE = `
WITH state AS (INSERT INTO plain VALUES ($1, 1)), total AS (INSERT INTO plain_totals VALUES ($1, 1))
INSERT INTO plain_history (key, n) VALUES ($1, 1) RETURNING n`;
const LOCK = "SELECT n FROM plain WHERE key = $1 FOR UPDATE";
const WRITES = Object.entries({
  state: "UPDATE plain SET n = $2 WHERE key = $1",
  total: "UPDATE plain_totals SET n = $2 WHERE key = $1",
  history: "INSERT INTO plain_history (key, n) VALUES ($1, $2)",
});

const [port, store] = process.argv.slice(2);
const { Pool } = createRequire(new URL("../../../../clients/typescript/", import.meta.url))("pg");
const pool = new Pool({ connectionString: store, max: 16, idleTimeoutMillis: 0 });

const add = async (key) => (await pool.query(CREATE, [key])).rows[0].n;

async function transact(key) {
  const session = await pool.connect();
  try {
    await session.query("BEGIN");
    const count = (await session.query({ name: "lock", text: LOCK, values: [key] })).rows[0].n + 1;
    for (const [name, text] of WRITES) await session.query({ name, text, values: [key, count] });
    await session.query("COMMIT");
    session.release();
    return count;
  } catch (error) {
    session.release(error);
    throw error;
  }
}

serverFor({ add, transact }).listen(port, "127.0.0.1");
