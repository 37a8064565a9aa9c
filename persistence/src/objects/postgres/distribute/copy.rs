//! Copies the old tables into the partitions, and compares the copies with them.
//!
//! A row's partition follows from its shard, and the shard from a hash of the key that SQL cannot compute. So this
//! process reads the keys of one page of rows at a time, and tells the server where to copy each row.

use super::Conversion;
use crate::objects::Error;
use leasehold_model::ShardCount;
use leasehold_model::routing::shard_of_key;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Row, query};
use std::time::Duration;
use tokio::time::Instant;

/// How many disk blocks are copied at a time, as one page of rows. That is 2 MiB.
const BLOCKS: i64 = 256;
const TELL_EVERY: Duration = Duration::from_secs(2);

/// One old table, which the SQL calls `t`.
struct Table {
    name: &'static str,
    /// A query for the three values from which a row's shard is found: the shard, the object's key, and the namespace's
    /// shard count. The other two count only if the first is NULL.
    place: &'static str,
    /// The condition for the rows to copy. It leaves out what remains of deleted objects.
    kept: &'static str,
}

const BY_SHARD: &str = "SELECT t.shard, NULL, NULL::int";
const BY_KEY: &str = "SELECT NULL::int, t.key, shard_count FROM namespaces WHERE namespace = t.namespace";
/// The kind of a memo begins with `#`, and its key is its shard.
const BY_KEY_OR_MEMO: &str = "SELECT CASE WHEN t.kind LIKE '#%' THEN t.key::int END, t.key, shard_count \
    FROM namespaces WHERE namespace = t.namespace";
const BY_LIFE: &str =
    "SELECT NULL::int, key, shard_count FROM lives JOIN namespaces USING (namespace) WHERE life = t.life";
const LIVING: &str =
    "t.life IS NULL OR (SELECT true FROM lives JOIN objects USING (namespace, kind, key) WHERE life = t.life)";

const TABLES: [Table; 9] = [
    Table { name: "shards", place: BY_SHARD, kept: "true" },
    Table { name: "objects", place: BY_KEY, kept: "true" },
    Table { name: "results", place: BY_KEY, kept: "true" },
    Table { name: "lives", place: BY_KEY, kept: LIVING },
    Table { name: "stored_entries", place: BY_LIFE, kept: LIVING },
    Table { name: "messages", place: BY_SHARD, kept: LIVING },
    Table { name: "outcomes", place: BY_KEY_OR_MEMO, kept: "true" },
    Table { name: "begun_work", place: BY_SHARD, kept: "true" },
    Table { name: "crash_marks", place: BY_SHARD, kept: "true" },
];

/// The shard of a row whose columns 1 to 3 are those of [`Table::place`]. The checks before a conversion ensure that
/// every object has a shard.
fn shard(row: &PgRow) -> Option<u32> {
    let number = |at| row.get::<Option<i32>, usize>(at).map(i32::unsigned_abs);
    if let Some(shard) = number(1) {
        return Some(shard);
    }
    let shard_count = ShardCount::new(number(3)?).ok()?;
    Some(shard_of_key(row.get(2), shard_count).0)
}

impl Conversion<'_> {
    pub(super) async fn copy_and_compare(&mut self, count: u32) -> Result<(), Error> {
        self.execute("SET search_path = leasehold_unconverted, leasehold_objects").await?;
        // The progress is noted by block. If VACUUM FULL or a restore has moved the rows since, the copy must start
        // over.
        if self.holds("EXISTS (SELECT FROM progress WHERE file <> pg_relation_filenode(name::regclass))").await? {
            self.discard_copies().await?;
        }

        for table in &TABLES {
            self.copy(table, count).await?;
        }
        for table in &TABLES {
            self.compare(table).await?;
        }
        self.execute("SET search_path = leasehold_objects").await
    }

    async fn discard_copies(&mut self) -> Result<(), Error> {
        let copies = TABLES.map(|it| format!("leasehold_partitions.{}", it.name)).join(", ");
        self.transact(&format!("DELETE FROM progress;\nTRUNCATE {copies}")).await
    }

    async fn copy(&mut self, table: &Table, count: u32) -> Result<(), Error> {
        // Notes that the copy of the table $1 has begun. Returns the first block to copy, and the number of all blocks.
        const RANGE: &str = "INSERT INTO progress VALUES ($1, pg_relation_filenode($1::regclass), 0) ON CONFLICT (name) \
             DO UPDATE SET name = $1 RETURNING next_block, pg_relation_size($1::regclass) / current_setting('block_size')::int";
        let range = self.rows(query(RANGE).bind(table.name)).await?.remove(0);
        let first: i64 = range.get(0);
        let end: i64 = range.get(1);

        let mut tell_at = Instant::now();
        for block in (first..end).step_by(BLOCKS as usize) {
            if Instant::now() >= tell_at {
                (self.tell)(&format!("copying {}: {}%", table.name, 100 * block / end));
                tell_at = Instant::now() + TELL_EVERY;
            }
            self.copy_page(table, block, count).await?;
        }
        Ok(())
    }

    async fn copy_page(&mut self, Table { name, place, kept }: &Table, block: i64, count: u32) -> Result<(), Error> {
        let next = block + BLOCKS;
        let page = format!("t.ctid >= '({block},0)' AND t.ctid < '({next},0)'");
        let read = format!(
            "SELECT t.ctid::text, p.* FROM {name} t LEFT JOIN LATERAL ({place} LIMIT 1) p ON true WHERE {page} AND ({kept})"
        );
        let placed = |row: &PgRow| (row.get::<String, _>(0), (shard(row).unwrap_or(0) % count).cast_signed());
        let (rows, partitions): (Vec<_>, Vec<_>) =
            self.rows(query(AssertSqlSafe(read))).await?.iter().map(placed).unzip();

        let insert = format!(
            "INSERT INTO leasehold_partitions.{name} SELECT t.*, g.partition \
             FROM unnest($1::tid[], $2) AS g (place, partition), LATERAL (SELECT * FROM {name} WHERE ctid = g.place LIMIT 1) t"
        );
        self.execute("BEGIN").await?;
        self.rows(query(AssertSqlSafe(insert)).bind(rows).bind(partitions)).await?;
        self.execute(&format!("UPDATE progress SET next_block = {next} WHERE name = '{name}'; COMMIT")).await
    }

    /// Compares a table with its copy by the count and a checksum of their rows. The checksum is of a row's binary
    /// form, which does not depend on a node's time zone.
    async fn compare(&mut self, Table { name, kept, .. }: &Table) -> Result<(), Error> {
        (self.tell)(&format!("comparing {name}"));
        let columns = format!(
            "SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = '{name}'::regclass AND attnum > 0 AND NOT attisdropped"
        );
        let summary = format!(
            "SELECT format('%s rows with the checksum %s', count(*), \
             sum(('x' || left(md5(record_send(ROW({}))), 16))::bit(64)::bigint))",
            self.texts(&columns).await?.join(", ")
        );

        let old = self.texts(&format!("{summary} FROM {name} t WHERE {kept}")).await?.concat();
        let new = self.texts(&format!("{summary} FROM leasehold_partitions.{name}")).await?.concat();
        if old != new {
            self.discard_copies().await?;
            return Err(Error::Unavailable(format!(
                "{name} has {old}, and its copy had {new}; the copies are discarded"
            )));
        }
        self.execute(&format!("ANALYZE leasehold_partitions.{name}")).await
    }
}
