//! The SQL that writes and reads the cluster's rows in SQLite.

use super::error::unwritten;
use crate::cluster::rows::{Columns, StateReader, signed, state_columns};
use crate::cluster::{Error, Transaction, history, schema};
use futures::TryStreamExt;
use leasehold_model::history::Entry;
use leasehold_model::records::RecordChanges;
use leasehold_model::state::{ClusterState, Executor, Shard};
use leasehold_model::{ClusterName, ExecutorId, Revision, ShardCount, ShardId};
use sqlx::sqlite::{SqliteConnection, SqliteRow};
use sqlx::{Either, Executor as _, QueryBuilder, Row, Sqlite, query};

/// The most rows in one statement. With ten columns in a row, that stays below SQLite's limit of 32,766 parameters.
const ROWS_PER_STATEMENT: usize = 2048;
/// A write with at most this many rows is kept as a prepared statement.
const KEPT_ROWS: usize = 8;

/// Where in a write something failed.
pub(super) enum Failed {
    /// The store is not at the expected revision.
    Conflict,
    /// A statement before COMMIT, and the table that it is about.
    At(&'static str, sqlx::Error),
    /// COMMIT itself.
    Commit(sqlx::Error),
}

/// Aborts the script unless the previous statement changed one row. To abort, it takes the absolute value of the
/// smallest integer, which is an overflow error.
const OR_FAIL: &str = "SELECT abs(iif(changes() = 1, 1, -9223372036854775807 - 1))";

/// The statements of one write.
struct Script {
    sql: QueryBuilder<Sqlite>,
    /// For each statement, what it works on, such as [`HEAD`]. This label is shown in errors, and decides whether the
    /// statement's rows are counted.
    about: Vec<&'static str>,
}

impl Script {
    /// Begins the next statement, and returns the builder to write it into.
    fn next(&mut self, about: &'static str) -> &mut QueryBuilder<Sqlite> {
        if !self.about.is_empty() {
            self.sql.push("; ");
        }
        self.about.push(about);
        &mut self.sql
    }
}

const HEAD: &str = "table head";
const EXECUTORS: &str = "table executors";
const SHARDS: &str = "table shards";
const HISTORY: &str = "table history";
const RECORDS: &str = "table records";
const SCHEMA: &str = "schema";
const COMMIT: &str = "commit";

/// Builds a whole write as one script, because each call to SQLite goes to another thread and back.
///
/// The script uses `BEGIN IMMEDIATE`. A transaction that began as a read would fail at once if another connection
/// writes, instead of waiting for the lock.
fn script(write: &Transaction) -> Script {
    let changes = &write.changes;
    let mut script = Script { sql: QueryBuilder::new(""), about: Vec::new() };
    script.next(HEAD).push("BEGIN IMMEDIATE");

    // The condition: write the head, and abort unless that changed a row.
    let sql = script.next(HEAD);
    let tag = write.tag.to_be_bytes().to_vec();
    if let Some(head) = &changes.first {
        sql.push("INSERT INTO head (id, cluster, shard_count, revision, tag) VALUES (1, ");
        sql.push_bind(head.cluster.as_str().to_owned()).push(", ").push_bind(i64::from(head.shard_count.get()));
        sql.push(", ").push_bind(signed(write.next.0)).push(", ").push_bind(tag).push(") ON CONFLICT DO NOTHING");
    } else {
        sql.push("UPDATE head SET revision = ").push_bind(signed(write.next.0)).push(", tag = ").push_bind(tag);
        sql.push(" WHERE id = 1 AND revision = ").push_bind(signed(write.expected.0));
    }
    script.next(HEAD).push(OR_FAIL);

    if let Some(store) = &write.oplog_store {
        let sql = script.next(HEAD).push("UPDATE head SET oplog_mark = ").push_bind(store.mark().to_string());
        sql.push(", oplog_location = ").push_bind(store.location().to_owned());
    }

    let removed: Vec<_> = changes.removed.iter().collect();
    for ids in removed.chunks(ROWS_PER_STATEMENT) {
        let sql = script.next(EXECUTORS);
        sql.push("DELETE FROM executors WHERE id IN (");
        let mut list = sql.separated(", ");
        for id in ids {
            list.push_bind(id.to_string());
        }
        list.push_unseparated(")");
    }
    let executors: Vec<_> = changes.executors.iter().collect();
    for chunk in executors.chunks(ROWS_PER_STATEMENT) {
        upsert_executors(script.next(EXECUTORS), chunk.iter().map(|(id, row)| (**id, &***row)));
    }

    let shards: Vec<_> = changes.shards.iter().collect();
    for chunk in shards.chunks(ROWS_PER_STATEMENT) {
        upsert_shards(script.next(SHARDS), chunk);
    }

    for entry in &write.history.put {
        let sql = script.next(HISTORY).push("INSERT OR REPLACE INTO history (revision, entry) VALUES (");
        sql.push_bind(signed(entry.revision.0)).push(", ").push_bind(history::encode(entry)).push(")");
    }
    for revision in &write.history.delete {
        script.next(HISTORY).push("DELETE FROM history WHERE revision = ").push_bind(signed(revision.0));
    }

    if !write.records.is_empty() {
        write_records(&mut script, &write.records);
    }

    script.next(COMMIT).push("COMMIT");
    script
}

/// Adds the statements that change `records`. They create the table if it is missing. Lists are bound as JSON, so the
/// statements are the same for any number of records.
fn write_records(script: &mut Script, records: &RecordChanges) {
    const CREATE: &str =
        "CREATE TABLE IF NOT EXISTS records (key TEXT PRIMARY KEY, value TEXT NOT NULL) STRICT, WITHOUT ROWID";
    const PUT: &str = "INSERT OR REPLACE INTO records (key, value) SELECT value ->> 0, value ->> 1 FROM json_each(";
    const DELETE: &str = "DELETE FROM records WHERE key IN (SELECT list.value FROM json_each(";
    const VERSION: &str =
        "INSERT OR IGNORE INTO _sqlx_migrations (version, description, success, checksum, execution_time) VALUES (";

    script.next(SCHEMA).push(CREATE);
    script.next(RECORDS).push(PUT).push_bind(serde_json::json!(records.put).to_string()).push(")");
    script.next(RECORDS).push(DELETE).push_bind(serde_json::json!(records.delete).to_string()).push(") AS list)");
    if records.excludes_older_managers {
        script.next(SCHEMA).push(VERSION).push_bind(schema::WITH_QUOTAS).push(", 'quotas', TRUE, x'', 0)");
    }
}

/// Runs and commits the script of `write`. Returns how many rows changed. After an error, the caller must roll back.
pub(super) async fn write(connection: &mut SqliteConnection, write: &Transaction) -> Result<u64, Failed> {
    // The indexes of the script's statements that write the head and check the result.
    const WRITE_HEAD: usize = 1;
    const CHECK_HEAD: usize = 2;

    let Script { mut sql, about } = script(write);
    let changes = &write.changes;
    let kept = changes.removed.len() + changes.executors.len() + changes.shards.len() <= KEPT_ROWS;

    // The stream has one result for each statement that succeeded.
    let mut results = connection.fetch_many(sql.build().persistent(kept));
    let mut done = 0;
    let mut head_rows = 0;
    let mut rows = 0;
    loop {
        match results.try_next().await {
            Ok(None) => return Ok(rows),
            Ok(Some(Either::Right(_))) => {}
            Ok(Some(Either::Left(result))) => {
                // Count only statements that change rows. For any other, SQLite repeats the previous statement's count.
                match about.get(done) {
                    Some(&HEAD) if done == WRITE_HEAD => {
                        head_rows = result.rows_affected();
                        rows = head_rows;
                    }
                    Some(&(EXECUTORS | SHARDS | RECORDS)) => rows += result.rows_affected(),
                    Some(_) | None => {}
                }
                done += 1;
            }
            Err(_) if done == CHECK_HEAD && head_rows == 0 => return Err(Failed::Conflict),
            Err(error) => {
                return Err(match about.get(done) {
                    Some(&COMMIT) | None => Failed::Commit(error),
                    Some(table) => Failed::At(table, error),
                });
            }
        }
    }
}

fn upsert_executors<'a>(sql: &mut QueryBuilder<Sqlite>, rows: impl Iterator<Item = (ExecutorId, &'a Executor)>) {
    sql.push(
        "INSERT INTO executors (id, name, address, zone, weight, lease_length_ms, key_hash, draining, superseded, \
         registered_at_ms) ",
    );
    sql.push_values(rows, |mut tuple, (id, row)| {
        tuple
            .push_bind(id.to_string())
            .push_bind(row.name.as_str().to_owned())
            .push_bind(row.address.as_str().to_owned())
            .push_bind(row.zone.clone())
            .push_bind(i64::from(row.weight.get()))
            .push_bind(signed(row.lease_length.as_ms()))
            .push_bind(row.key_hash.0.to_vec())
            .push_bind(i64::from(row.draining))
            .push_bind(i64::from(row.superseded))
            .push_bind(row.registered_at_ms);
    });
    sql.push(
        " ON CONFLICT (id) DO UPDATE SET name = excluded.name, address = excluded.address, zone = excluded.zone, \
         weight = excluded.weight, lease_length_ms = excluded.lease_length_ms, key_hash = excluded.key_hash, \
         draining = excluded.draining, superseded = excluded.superseded, registered_at_ms = excluded.registered_at_ms",
    );
}

fn upsert_shards(sql: &mut QueryBuilder<Sqlite>, rows: &[(&ShardId, &Shard)]) {
    sql.push("INSERT INTO shards (shard, epoch, state, executor, since) ");
    sql.push_values(rows, |mut tuple, (shard, row)| {
        let (state, since) = state_columns(&row.state);
        tuple
            .push_bind(i64::from(shard.0))
            .push_bind(signed(row.epoch.get()))
            .push_bind(state)
            .push_bind(row.state.executor().map(|executor| executor.to_string()))
            .push_bind(since);
    });
    sql.push(
        " ON CONFLICT (shard) DO UPDATE SET epoch = excluded.epoch, state = excluded.state, \
         executor = excluded.executor, since = excluded.since",
    );
}

impl Columns for SqliteRow {
    // Columns are read as options, because sqlx would otherwise read NULL as 0 or as empty.
    fn integer(&self, name: &str) -> Result<Option<i64>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        match self.integer(name)? {
            None => Ok(None),
            Some(0) => Ok(Some(false)),
            Some(1) => Ok(Some(true)),
            Some(other) => Err(format!("{other} is neither 0 nor 1")),
        }
    }

    fn text(&self, name: &str) -> Result<Option<&str>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }

    fn bytes(&self, name: &str) -> Result<Option<&[u8]>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }
}

/// Adds the columns for the cluster's oplog store unless they are there. This is deliberately not a migration. Older
/// builds ignore the extra columns, but would refuse a newer schema version.
pub(super) async fn add_oplog_columns(connection: &mut SqliteConnection) -> Result<(), sqlx::Error> {
    // If the table itself is missing, the load reports that.
    const LACKING: &str = "SELECT 1 FROM sqlite_schema WHERE name = 'head' \
        AND NOT EXISTS (SELECT 1 FROM pragma_table_info('head') WHERE name = 'oplog_mark')";
    const ADD: &str = "BEGIN IMMEDIATE; ALTER TABLE head ADD COLUMN oplog_mark TEXT; \
        ALTER TABLE head ADD COLUMN oplog_location TEXT; COMMIT";
    if !query(LACKING).fetch_all(&mut *connection).await?.is_empty() {
        sqlx::raw_sql(ADD).execute(connection).await?;
    }
    Ok(())
}

/// Creates the table `history`. This is deliberately not a migration, because older builds would refuse a newer schema
/// version.
pub(super) const ADD_HISTORY: &str =
    "CREATE TABLE IF NOT EXISTS history (revision INTEGER PRIMARY KEY, entry BLOB NOT NULL) STRICT";

pub(super) async fn read_history(
    connection: &mut SqliteConnection,
    after: Revision,
) -> Result<Vec<Entry>, sqlx::Error> {
    let page = sqlx::query_as("SELECT revision, entry FROM history WHERE revision > ? ORDER BY revision LIMIT ?");
    page.bind(signed(after.0)).bind(history::PAGE).fetch_all(connection).await.map(history::decode_rows)
}

/// Reads the whole state. The caller must have a transaction open, so that all rows are of one revision.
pub(super) async fn read_state(
    connection: &mut SqliteConnection,
    file: &str,
    cluster: &ClusterName,
    shard_count: ShardCount,
) -> Result<ClusterState, Error> {
    let unreadable = |table: &'static str| move |error| unwritten(&format!("{file}, {table}"), &error);
    let heads = query("SELECT cluster, shard_count, revision, oplog_mark, oplog_location FROM head")
        .fetch_all(&mut *connection)
        .await;
    let heads = heads.map_err(unreadable(HEAD))?;
    let head = heads.first().map(|row| row as &dyn Columns);
    let mut state = StateReader::new(file, head, cluster, shard_count)?;

    // Stream the rows: fetching all at once would take many times the memory of the resulting state.
    let mut rows = query("SELECT * FROM executors").fetch(&mut *connection);
    while let Some(row) = rows.try_next().await.map_err(unreadable(EXECUTORS))? {
        state.executor(&row)?;
    }
    drop(rows);

    // Read the records if their table exists. A store with the schema version for quotas must have that table, so read
    // them then too: a missing table is reported as an error.
    const HAS_RECORDS: &str =
        "SELECT 1 FROM sqlite_schema WHERE name = 'records' UNION SELECT 1 FROM _sqlx_migrations WHERE version = ?";
    let has_records = query(HAS_RECORDS).bind(schema::WITH_QUOTAS).fetch_all(&mut *connection).await;
    if !has_records.map_err(unreadable(SCHEMA))?.is_empty() {
        let mut rows = query("SELECT key, value FROM records").fetch(&mut *connection);
        while let Some(row) = rows.try_next().await.map_err(unreadable(RECORDS))? {
            state.record(&row)?;
        }
    }

    let mut rows = query("SELECT shard, epoch, state, executor, since FROM shards ORDER BY shard").fetch(connection);
    while let Some(row) = rows.try_next().await.map_err(unreadable(SHARDS))? {
        state.shard(&row)?;
    }
    state.finish()
}
