// Hocuspocus with its database extension and its default settings. Usage: PORT DATABASE_URL.

import { Database } from "@hocuspocus/extension-database";
import { Server } from "@hocuspocus/server";
import pg from "pg";

const [port, connectionString] = process.argv.slice(2);
const pool = new pg.Pool({ connectionString });

const database = new Database({
  async fetch({ documentName }) {
    const { rows } = await pool.query("SELECT state FROM public.hocuspocus WHERE name = $1", [documentName]);
    return rows[0]?.state ?? null;
  },
  store: ({ documentName, state }) =>
    pool.query("UPDATE public.hocuspocus SET state = $2 WHERE name = $1", [documentName, state]),
});

await new Server({ address: "127.0.0.1", port: Number(port), quiet: true, extensions: [database] }).listen();
