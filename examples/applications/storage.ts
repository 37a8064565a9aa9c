/** PostgreSQL behind a fence: it refuses the writes of a shard's former owners. */

import { Fenced, type Lease } from "leasehold";
import pg from "pg";

const SCHEMA = `SELECT pg_advisory_xact_lock(7470);
  CREATE TABLE IF NOT EXISTS shard_owner (shard int PRIMARY KEY, epoch bigint NOT NULL, writer text NOT NULL)`;
/** Records the shard's epoch ($2) and writer ($3), unless a later owner has recorded its own. */
const ACQUIRE = `INSERT INTO shard_owner AS old VALUES ($1, $2, $3) ON CONFLICT (shard) DO UPDATE SET epoch = $2, writer = $3
  WHERE old.epoch < $2 OR (old.epoch = $2 AND old.writer = $3)`;
/** Returns a row only to the current owner, and locks it so that a new owner must wait until the write commits. */
const OWNER = "SELECT FROM shard_owner WHERE shard = $1 AND epoch = $2 AND writer = $3 FOR SHARE";

/** Connects, and creates your `tables`. */
export async function openStorage(url: string, tables: string) {
  const pool = new pg.Pool({ connectionString: url, connectionTimeoutMillis: 10_000, query_timeout: 30_000 });
  pool.on("error", (error) => console.error(`an idle connection to the database broke: ${error.message}`));
  await pool.query(`${SCHEMA}; ${tables}`);

  async function fenced(lease: Lease, sql: string, values: unknown[]): Promise<void> {
    const { rowCount } = await pool.query(sql, [lease.shard, lease.epoch, lease.writer, ...values]);
    if (rowCount) return;

    const { rows } = await pool.query("SELECT epoch FROM shard_owner WHERE shard = $1", [lease.shard]);
    throw new Fenced(rows[0].epoch);
  }

  return {
    pool,
    /** Call it in `onAssigned`, before the first read. */
    acquire: (lease: Lease) => fenced(lease, ACQUIRE, []),
    /** `sql` must say `FROM owner`, which has a row only for the current owner. Its values begin at $4. */
    write: (lease: Lease, sql: string, ...values: unknown[]) =>
      lease.write(() => fenced(lease, `WITH owner AS (${OWNER}), change AS (${sql}) SELECT FROM owner`, values)),
  };
}
