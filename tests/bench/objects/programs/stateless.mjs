// The twin of stateless.py.

import { createRequire } from "node:module";
import { serverFor } from "./routes.mjs";

const UPSERT = "INSERT INTO plain VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET n = plain.n + 1 RETURNING n";
const SELECT = "SELECT n FROM plain WHERE key = $1";

const [port, store] = process.argv.slice(2);
const { Pool } = createRequire(new URL("../../../../clients/typescript/", import.meta.url))("pg");
const pool = new Pool({ connectionString: store, max: 16, idleTimeoutMillis: 0 });
const run = (name, text) => async (key) => (await pool.query({ name, text, values: [key] })).rows[0].n;

serverFor({ add: run("upsert", UPSERT), read: run("select", SELECT) }).listen(port, "127.0.0.1");
