//! The SQL that writes and reads a cluster's rows in PostgreSQL.

use super::lock::{Title, hex};
use crate::cluster::rows::{Columns, StateReader, signed, state_columns};
use crate::cluster::{Error, Transaction, history, schema};
use crate::postgres::schema::Table;
use crate::postgres::{Failed, Server};
use futures::TryStreamExt;
use leasehold_model::history::Entry;
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::state::{ClusterState, Executor};
use leasehold_model::{ClusterName, Revision, ShardCount};
use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, RawSql, Row, query, raw_sql};

/// The statement that makes the connection with the number `writer` the only one that may write under `title`.
///
/// It waits, up to the lock timeout, for a write that an earlier connection still has under way.
pub(super) fn rejoin(title: Title, writer: i64) -> RawSql {
    let id = title.id;
    let owner = hex(title.owner);
    raw_sql(AssertSqlSafe(format!(
        "UPDATE head SET writer = {writer} WHERE id = {id} AND owner = decode('{owner}', 'hex') AND writer < {writer}"
    )))
}

/// Builds the statement of a whole write, which is one transaction and one round trip.
///
/// The step `condition` updates the head if its owner, writer and revision are the expected ones. Every other step
/// joins with its result, so nothing changes if the condition fails. If another transaction is changing the head,
/// PostgreSQL waits for it and then checks the condition on the new row (isolation level "read committed").
///
/// | Step | Does | Parameters |
/// | --- | --- | --- |
/// | `condition` | checks the head | `$1` cluster's id, `$2` owner, `$3` writer, `$4` expected revision |
/// | | updates the head | `$5` revision, `$6` tag, `$7` shard count, `$24` and `$25` oplog store |
/// | `removed` | deletes executors | `$8` their ids |
/// | `executor` | upserts executors | `$9` to `$18`, one array for each column |
/// | `shard` | upserts shards | `$19` to `$23`, one array for each column |
/// | `recorded` | upserts history entries | `$26` revisions, `$27` entries |
/// | `forgotten` | deletes history entries | `$28` revisions |
///
/// NULL in `$7`, `$24` or `$25` keeps the stored value. The result is the number of changed rows, without those of the
/// history. `$more` adds steps, and `$more_rows` adds their counts.
///
/// The writer's session lives long, so `condition` also looks up the server's present `synchronous_commit`, which
/// setting it to NULL does. If that value waits for replicas, this commit uses it in place of the session's own.
macro_rules! write_statement {
    ($more:literal, $more_rows:literal) => {
        concat!("\
WITH condition AS ( \
    UPDATE head SET revision = $5, tag = $6, shard_count = coalesce($7, shard_count), \
        oplog_mark = coalesce($24, oplog_mark), oplog_location = coalesce($25, oplog_location) \
    WHERE id = $1 AND owner = $2 AND writer = $3 AND revision = $4 RETURNING id, ( \
        SELECT set_config('synchronous_commit', CASE WHEN set_config('synchronous_commit', NULL, true) IN ('off', 'local') \
            THEN own ELSE current_setting('synchronous_commit') END, true) \
        FROM current_setting('synchronous_commit') AS own) \
), removed AS ( \
    DELETE FROM executors USING condition WHERE executors.cluster = condition.id AND executors.id = ANY($8) RETURNING 1 \
), executor AS ( \
    INSERT INTO executors (cluster, id, name, address, zone, weight, lease_length_ms, key_hash, draining, superseded, \
        registered_at_ms) \
    SELECT condition.id, row.* FROM condition, UNNEST($9::text[], $10::text[], $11::text[], $12::text[], $13::bigint[], \
        $14::bigint[], $15::bytea[], $16::boolean[], $17::boolean[], $18::bigint[]) AS row \
    ON CONFLICT (cluster, id) DO UPDATE SET name = excluded.name, address = excluded.address, zone = excluded.zone, \
        weight = excluded.weight, lease_length_ms = excluded.lease_length_ms, key_hash = excluded.key_hash, \
        draining = excluded.draining, superseded = excluded.superseded, registered_at_ms = excluded.registered_at_ms \
    RETURNING 1 \
), shard AS ( \
    INSERT INTO shards (cluster, shard, epoch, state, executor, since) \
    SELECT condition.id, row.* FROM condition, UNNEST($19::bigint[], $20::bigint[], $21::text[], $22::text[], \
        $23::bigint[]) AS row \
    ON CONFLICT (cluster, shard) DO UPDATE SET epoch = excluded.epoch, state = excluded.state, \
        executor = excluded.executor, since = excluded.since \
    RETURNING 1 \
), recorded AS ( \
    INSERT INTO history (cluster, revision, entry) \
    SELECT condition.id, row.* FROM condition, UNNEST($26::bigint[], $27::bytea[]) AS row \
    ON CONFLICT (cluster, revision) DO UPDATE SET entry = excluded.entry \
), forgotten AS ( \
    DELETE FROM history USING condition WHERE history.cluster = condition.id AND history.revision = ANY($28) \
)", $more, " SELECT (SELECT count(*) FROM condition) + (SELECT count(*) FROM removed) + (SELECT count(*) FROM executor) \
    + (SELECT count(*) FROM shard)", $more_rows)
    };
}

/// A write without records. It does not name the table `records`, which is only created for the first record.
const WRITE: &str = write_statement!("", "");

/// A write with records. `put` upserts the keys `$29` with the values `$30`, and `deleted` deletes the keys `$31`.
/// Unless `$32` is NULL, the step `raised` stores `$32` as the schema version. Older managers then refuse the store.
const WRITE_WITH_RECORDS: &str = write_statement!(
    ", put AS ( \
    INSERT INTO records (cluster, key, value) \
    SELECT condition.id, row.* FROM condition, UNNEST($29::text[], $30::text[]) AS row \
    ON CONFLICT (cluster, key) DO UPDATE SET value = excluded.value RETURNING 1 \
), deleted AS ( \
    DELETE FROM records WHERE cluster = (SELECT id FROM condition) AND key IN (SELECT UNNEST($31::text[])) RETURNING 1 \
), raised AS ( \
    INSERT INTO _sqlx_migrations (version, description, success, checksum, execution_time) \
    SELECT $32::bigint, 'quotas', TRUE, ''::bytea, 0 FROM condition WHERE $32 IS NOT NULL ON CONFLICT DO NOTHING \
)",
    " + (SELECT count(*) FROM put) + (SELECT count(*) FROM deleted)"
);

/// Stores `write` if the head has the expected revision, the token of `title` and the connection's number `writer`.
///
/// Returns how many rows changed, which is 0 if that condition failed.
pub(super) async fn write(
    connection: &mut PgConnection,
    title: Title,
    writer: i64,
    write: &Transaction,
) -> Result<u64, sqlx::Error> {
    let changes = &write.changes;
    let executors: Vec<_> = changes.executors.iter().collect();
    let shards: Vec<_> = changes.shards.iter().collect();
    let states: Vec<_> = shards.iter().map(|(_, row)| state_columns(&row.state)).collect();
    let column = |of: fn(&Executor) -> String| -> Vec<String> { executors.iter().map(|(_, row)| of(row)).collect() };
    let number = |of: fn(&Executor) -> i64| -> Vec<i64> { executors.iter().map(|(_, row)| of(row)).collect() };
    let flag = |of: fn(&Executor) -> bool| -> Vec<bool> { executors.iter().map(|(_, row)| of(row)).collect() };

    let records = &write.records;
    let mut statement = query(if records.is_empty() { WRITE } else { WRITE_WITH_RECORDS })
        // $1 to $7: the head.
        .bind(title.id)
        .bind(title.owner)
        .bind(writer)
        .bind(signed(write.expected.0))
        .bind(signed(write.next.0))
        .bind(write.tag.to_be_bytes())
        .bind(changes.first.as_ref().map(|head| i64::from(head.shard_count.get())))
        // $8: the removed executors.
        .bind(changes.removed.iter().map(ToString::to_string).collect::<Vec<_>>())
        // $9 to $18: the new and changed executors.
        .bind(executors.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>())
        .bind(column(|row| row.name.as_str().to_owned()))
        .bind(column(|row| row.address.as_str().to_owned()))
        .bind(executors.iter().map(|(_, row)| row.zone.clone()).collect::<Vec<_>>())
        .bind(number(|row| i64::from(row.weight.get())))
        .bind(number(|row| signed(row.lease_length.as_ms())))
        .bind(executors.iter().map(|(_, row)| row.key_hash.0.to_vec()).collect::<Vec<_>>())
        .bind(flag(|row| row.draining))
        .bind(flag(|row| row.superseded))
        .bind(number(|row| row.registered_at_ms))
        // $19 to $23: the changed shards.
        .bind(shards.iter().map(|(shard, _)| i64::from(shard.0)).collect::<Vec<_>>())
        .bind(shards.iter().map(|(_, row)| signed(row.epoch.get())).collect::<Vec<_>>())
        .bind(states.iter().map(|(state, _)| *state).collect::<Vec<_>>())
        .bind(shards.iter().map(|(_, row)| row.state.executor().map(|it| it.to_string())).collect::<Vec<_>>())
        .bind(states.iter().map(|(_, since)| *since).collect::<Vec<_>>())
        // $24 and $25: the oplog store.
        .bind(write.oplog_store.as_ref().map(|store| store.mark().to_string()))
        .bind(write.oplog_store.as_ref().map(OplogStoreRef::location))
        // $26 to $28: the history.
        .bind(write.history.put.iter().map(|entry| signed(entry.revision.0)).collect::<Vec<_>>())
        .bind(write.history.put.iter().map(|entry| history::encode(entry)).collect::<Vec<_>>())
        .bind(write.history.delete.iter().map(|revision| signed(revision.0)).collect::<Vec<_>>());
    if !records.is_empty() {
        // $29 to $32: the records, and the schema version.
        let (keys, values): (Vec<&str>, Vec<&str>) = records.put.iter().map(|(key, value)| (&**key, &**value)).unzip();
        let version = records.excludes_older_managers.then_some(schema::WITH_QUOTAS);
        statement = statement.bind(keys).bind(values).bind(&records.delete).bind(version);
    }

    // Read to the end of the answer, which comes after the commit. The row itself arrives before the commit.
    let rows = statement.fetch_all(connection).await?;
    let rows: i64 = rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
    Ok(u64::try_from(rows).unwrap_or(0))
}

pub(super) const HISTORY: Table =
    ("history", "cluster INTEGER, revision BIGINT, entry BYTEA NOT NULL, PRIMARY KEY (cluster, revision)");
pub(super) const RECORDS: Table =
    ("records", r#"cluster INTEGER, key TEXT COLLATE "C", value TEXT NOT NULL, PRIMARY KEY (cluster, key)"#);

pub(super) async fn read_history(
    connection: &mut PgConnection,
    title: Title,
    after: Revision,
) -> Result<Vec<Entry>, sqlx::Error> {
    const PAGE: &str =
        "SELECT revision, entry FROM history WHERE cluster = $1 AND revision > $2 ORDER BY revision LIMIT $3";
    let page = sqlx::query_as(PAGE).bind(title.id).bind(signed(after.0)).bind(history::PAGE);
    page.fetch_all(connection).await.map(history::decode_rows)
}

impl Columns for PgRow {
    fn integer(&self, name: &str) -> Result<Option<i64>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }

    fn text(&self, name: &str) -> Result<Option<&str>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }

    fn bytes(&self, name: &str) -> Result<Option<&[u8]>, String> {
        self.try_get(name).map_err(|error| error.to_string())
    }
}

/// Reads the whole state, as it is at one moment.
///
/// Executors' leases run out while a new leader loads, so this saves round trips by preparing few statements.
pub(super) async fn read_state(
    connection: &mut PgConnection,
    server: &Server,
    title: Title,
    cluster: &ClusterName,
    shard_count: ShardCount,
) -> Result<ClusterState, Error> {
    let place = &server.place;
    let unreadable = |table: &'static str| {
        move |error: sqlx::Error| server.failure(&format!("{place}, table {table}"), &Failed::Sql(error))
    };
    let id = title.id;
    let owner = hex(title.owner);

    // A store with the schema version for quotas must have the table of records, so read them then too: a missing
    // table is reported as an error.
    let head = raw_sql(AssertSqlSafe(format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY; \
         SELECT cluster, shard_count, revision, oplog_mark, oplog_location, owner = decode('{owner}', 'hex') AS ours, \
         to_regclass('records') IS NOT NULL OR EXISTS (SELECT FROM _sqlx_migrations WHERE version = {}) AS has_records \
         FROM head WHERE id = {id}",
        schema::WITH_QUOTAS
    )));
    let heads = head.fetch_all(&mut *connection).await.map_err(unreadable("head"))?;
    let ours = heads.first().map_or(Ok(false), |row| row.try_get::<bool, _>("ours")).map_err(unreadable("head"))?;
    if !ours {
        return Err(Error::NotOwner(format!("{place}: its row in table head is gone, or another manager's")));
    }
    let has_records: bool = heads[0].try_get("has_records").map_err(unreadable("head"))?;

    // A takeover creates the row before the first write. At revision 0 the store still counts as empty.
    let head = heads.first().filter(|row| row.integer("revision") != Ok(Some(0))).map(|row| row as &dyn Columns);
    let mut state = StateReader::new(place, head, cluster, shard_count)?;

    // Stream the rows: fetching all at once would take many times the memory of the resulting state. The first query is
    // prepared, because the driver lends a row's bytes only then.
    let mut rows = query("SELECT * FROM executors WHERE cluster = $1").bind(title.id).fetch(&mut *connection);
    while let Some(row) = rows.try_next().await.map_err(unreadable("executors"))? {
        state.executor(&row)?;
    }
    drop(rows);

    let shards = format!("SELECT shard, epoch, state, executor, since FROM shards WHERE cluster = {id} ORDER BY shard");
    let mut rows = raw_sql(AssertSqlSafe(shards)).fetch(&mut *connection);
    while let Some(row) = rows.try_next().await.map_err(unreadable("shards"))? {
        state.shard(&row)?;
    }
    drop(rows);

    if has_records {
        let records = format!("SELECT key, value FROM records WHERE cluster = {id}");
        let mut rows = raw_sql(AssertSqlSafe(records)).fetch(&mut *connection);
        while let Some(row) = rows.try_next().await.map_err(unreadable("records"))? {
            state.record(&row)?;
        }
    }

    raw_sql("COMMIT").execute(connection).await.map_err(unreadable("head"))?;
    state.finish()
}

/// Rolls back the transaction of a read that failed. Returns whether that worked.
pub(super) async fn end(connection: &mut PgConnection) -> bool {
    raw_sql("ROLLBACK").execute(connection).await.is_ok()
}
