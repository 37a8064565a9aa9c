// The twin of stateless.py.

import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { serverFor } from "./routes.mjs";

const UPSERT = "INSERT INTO plain VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = plain.n + 1 RETURNING n";
const SELECT = "SELECT n FROM plain WHERE key = $1";
const LOCK = "SELECT n FROM plain WHERE key = $1 FOR UPDATE";
const UPDATE = "UPDATE plain SET n = $2 WHERE key = $1";

const [port, store] = process.argv.slice(2);
const { Pool } = createRequire(new URL("../../../../clients/typescript/", import.meta.url))("pg");
const pool = new Pool({ connectionString: store, max: 16, idleTimeoutMillis: 0 });
const run = (name, text) => async (key) => (await pool.query({ name, text, values: [key] })).rows[0].n;
const add = run("upsert", UPSERT);
const slow = (key) => sleep(200, key).then(add);

async function transact(key) {
  const session = await pool.connect();
  try {
    await session.query("BEGIN");
    const count = (await session.query({ name: "lock", text: LOCK, values: [key] })).rows[0].n + 1;
    await session.query({ name: "update", text: UPDATE, values: [key, count] });
    await session.query("COMMIT");
    session.release();
    return count;
  } catch (error) {
    session.release(error);
    throw error;
  }
}

serverFor({ add, slow, transact, read: run("select", SELECT) }).listen(port, "127.0.0.1");
