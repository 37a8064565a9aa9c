//! Objects in one SQLite file, which the processes of one machine share.
//!
//! Only one transaction writes at a time, so a commit simply checks its conditions and then applies its changes,
//! statement by statement. A process has one connection for writes and one for reads.

mod database_mark;
pub(super) mod ddl;
mod effects;
mod entries;
pub(super) mod inspect;
mod marks;
mod memos;
mod messages;
mod operations;
mod outputs;
mod stages;
pub(super) mod tables;
mod tasks;

use super::messages::StoreTime;
use super::tables::RowError;
use super::{
    Acquired, Alarm, Change, Commit, Error, Fence, Found, ObjectStore, RESULTS_KEPT_MS, Read, SecretChange, Write,
    Written, columns,
};
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqliteSynchronous};
use sqlx::{AssertSqlSafe, ConnectOptions, query, query_as, query_scalar, raw_sql};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};
use tables::{RowWriter, Stop};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Marks the file as a store of objects: "LHOB".
const APPLICATION_ID: i64 = 0x4C48_4F42;
const FORMAT: i64 = 1;
/// The schema version of each group of tables that is made at its first use.
const GROUP_VERSION: i64 = 1;
/// How long a transaction waits for that of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// After this long a transaction is given up, with an unknown outcome.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The statements of one transaction.
type Work<'c, T> = BoxFuture<'c, sqlx::Result<T>>;

/// A connection that is closed after each failure, which rolls its transaction back, and opened again by the next call.
struct Session {
    options: SqliteConnectOptions,
    /// The statement that begins a transaction.
    begin: &'static str,
    connection: Mutex<Option<SqliteConnection>>,
    failures: AtomicU64,
}

impl Session {
    /// Runs `work` in a transaction. Its future may borrow only from its two parameters, so whatever it needs to borrow
    /// from the caller is passed through `arguments`.
    async fn transaction<A: Sync, T: 'static>(
        &self,
        arguments: A,
        work: impl for<'c> FnOnce(&'c mut SqliteConnection, &'c A) -> Work<'c, T>,
    ) -> Result<T, Error> {
        let done = self.with_rows(arguments, |db, arguments| work(db, arguments).map_err(Stop::Sql).boxed()).await?;
        // The user's trigger on one of our tables may have violated a foreign key.
        done.map_err(|refusal| Error::Invalid(refusal.to_string()))
    }

    /// Like [`Self::transaction`], for work that the user's tables may refuse. It is then rolled back.
    async fn with_rows<A: Sync, T>(
        &self,
        arguments: A,
        work: impl for<'c> FnOnce(&'c mut SqliteConnection, &'c A) -> BoxFuture<'c, Result<T, Stop>>,
    ) -> Result<Result<T, RowError>, Error> {
        let mut kept = self.connection.lock().await;
        let unknown = |why: String| Error::Unknown(format!("{}: {why}", self.options.get_filename().display()));

        let run = async {
            let mut connection = match kept.take() {
                Some(connection) => connection,
                None => self.options.connect().await.map_err(|error| self.unwritten(&error))?,
            };
            query(self.begin).execute(&mut connection).await.map_err(|error| self.unwritten(&error))?;

            let done = match work(&mut connection, &arguments).await {
                Ok(answer) => tables::commit(&mut connection).await.map(|()| answer),
                Err(stop) => Err(stop),
            };
            let answer = match done {
                Ok(answer) => Ok(answer),
                Err(Stop::Rows(refusal)) => {
                    tables::roll_back(&mut connection).await.map_err(|error| self.unwritten(&error))?;
                    Err(refusal)
                }
                Err(Stop::Sql(error)) => return Err(self.unwritten(&error)),
                Err(Stop::AtCommit(error)) => return Err(unknown(error.to_string())),
            };
            *kept = Some(connection);
            Ok(answer)
        };

        let answer = match timeout(TRANSACTION_TIMEOUT, run).await {
            Ok(answer) => answer,
            Err(_) => Err(unknown(format!("no answer within {TRANSACTION_TIMEOUT:?}"))),
        };
        if answer.is_err() {
            self.failures.fetch_add(1, Ordering::AcqRel);
        }
        answer
    }

    /// Classifies an error that came before `COMMIT`, so that nothing was written.
    fn unwritten(&self, error: &sqlx::Error) -> Error {
        // SQLITE_TOOBIG, SQLITE_CONSTRAINT, SQLITE_MISMATCH, SQLITE_NOTADB.
        const LASTING: [i32; 4] = [18, 19, 20, 26];
        let code = error.as_database_error().and_then(|it| it.code()?.parse::<i32>().ok());
        if code.is_some_and(|it| LASTING.contains(&(it & 0xff))) || matches!(error, sqlx::Error::ColumnDecode { .. }) {
            return Error::Invalid(error.to_string());
        }
        Error::Unavailable(format!("{}: {error}", self.options.get_filename().display()))
    }
}

/// What one process knows of a group of tables that is made at its first use.
#[derive(Default)]
struct LateTables {
    was_seen: AtomicBool,
    /// The value of the store's `failure_stage` when the group was last checked, or 0 if it never was. A failure makes
    /// the check stale, because a restore may have removed the tables.
    checked_at: AtomicU64,
}

pub(super) struct SqliteObjectStore {
    writer: Session,
    reader: Session,
    marks: LateTables,
    effects: LateTables,
    breakers: LateTables,
    database_marks: LateTables,
    table_claims: LateTables,
    task_column: LateTables,
    stored_at_column: LateTables,
    changed_at_column: LateTables,
}

impl SqliteObjectStore {
    pub async fn open(path: &str) -> Result<Self, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::Invalid(format!("{path}: {why}"));
        let file = std::path::absolute(path).map_err(|error| invalid(&error))?;
        // Creating the file here gives a clear error for a bad path. An existing file is not opened, since closing it
        // again would drop the locks that SQLite holds on it in this process.
        if !file.is_file() {
            std::fs::File::options().create(true).append(true).open(&file).map_err(|error| invalid(&error))?;
        }

        let options = SqliteConnectOptions::new().filename(file).busy_timeout(BUSY_TIMEOUT).disable_statement_logging();
        let options = options.synchronous(SqliteSynchronous::Full);
        let session = |options, begin| Session { options, begin, connection: Mutex::default(), failures: 0.into() };

        match session(options.clone(), "BEGIN IMMEDIATE").transaction((), |db, ()| Box::pin(prepare(db))).await? {
            (APPLICATION_ID, FORMAT) => {}
            (APPLICATION_ID, newer) => return Err(invalid(&format!("it has format {newer}; use a newer build"))),
            _ => {
                return Err(invalid(
                    &"it is another program's file, or has a table with one of our names; give objects a file of their own",
                ));
            }
        }

        let options = options.journal_mode(SqliteJournalMode::Wal);
        Ok(Self {
            writer: session(options.clone(), "BEGIN IMMEDIATE"),
            reader: session(options, "BEGIN"),
            marks: LateTables::default(),
            effects: LateTables::default(),
            breakers: LateTables::default(),
            database_marks: LateTables::default(),
            table_claims: LateTables::default(),
            task_column: LateTables::default(),
            stored_at_column: LateTables::default(),
            changed_at_column: LateTables::default(),
        })
    }
}

/// Creates the tables in a file that has none but the user's own. Returns the file's application id and format.
async fn prepare(db: &mut SqliteConnection) -> sqlx::Result<(i64, i64)> {
    const IS_FREE: &str = "SELECT application_id = 0 AND user_version = 0 AND NOT EXISTS ( \
             SELECT 1 FROM sqlite_schema WHERE lower(name) IN (SELECT value FROM json_each(?)) \
         ) FROM pragma_application_id, pragma_user_version";

    let our_names = serde_json::Value::from_iter(tables::OUR_TABLES).to_string();
    if query_scalar::<_, bool>(IS_FREE).bind(our_names).fetch_one(&mut *db).await? {
        let tables = include_str!("../../migrations/objects/0001_objects.sql");
        let create = format!("{tables} PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {FORMAT}");
        raw_sql(AssertSqlSafe(create)).execute(&mut *db).await?;
    }
    query_as("SELECT * FROM pragma_application_id, pragma_user_version").fetch_one(db).await
}

/// A group of tables that is made at its first use.
struct Group {
    /// The name of the table that records the group's schema version.
    versions: &'static str,
    /// The SQL that makes the group.
    tables: &'static str,
}

/// Makes a group of tables unless it is there. Returns its schema version.
async fn prepare_group(db: &mut SqliteConnection, group: &Group) -> sqlx::Result<i64> {
    let versions = group.versions;
    let create = format!("CREATE TABLE IF NOT EXISTS {versions} (version INTEGER PRIMARY KEY) STRICT");
    raw_sql(AssertSqlSafe(create)).execute(&mut *db).await?;

    let stored = query_scalar(AssertSqlSafe(format!("SELECT max(version) FROM {versions}")));
    if let Some(version) = stored.fetch_one(&mut *db).await? {
        return Ok(version);
    }
    raw_sql(group.tables).execute(db).await.map(|_| GROUP_VERSION)
}

impl SqliteObjectStore {
    /// A number that starts at 1, and rises with each failed transaction.
    fn failure_stage(&self) -> u64 {
        1 + self.reader.failures.load(Ordering::Acquire) + self.writer.failures.load(Ordering::Acquire)
    }

    /// Whether the group was checked since the last failure.
    fn is_checked(&self, late: &LateTables) -> bool {
        late.checked_at.load(Ordering::Acquire) == self.failure_stage()
    }

    /// Whether a table exists. This takes no write lock, so it works while another process writes.
    async fn has_table(&self, name: &'static str) -> Result<bool, Error> {
        let ask = query_scalar("SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?)").bind(name);
        self.reader.transaction((), |db, ()| Box::pin(ask.fetch_one(db))).await
    }

    /// Makes or checks a group of tables, at its first use and after each failure.
    async fn prepare_group(&self, late: &LateTables, group: Group) -> Result<(), Error> {
        if self.is_checked(late) {
            return Ok(());
        }

        let stage = self.failure_stage();
        let versions = group.versions;
        let version = self.writer.transaction(group, |db, group| Box::pin(prepare_group(db, group))).await?;
        late.was_seen.store(true, Ordering::Release);
        if version != GROUP_VERSION {
            return Err(Error::Invalid(format!("the table {versions} has version {version}; use a newer build")));
        }
        late.checked_at.store(stage, Ordering::Release);
        Ok(())
    }

    /// Adds a column to a table, at its first use and after each failure. No schema version covers such a
    /// column, because older builds would refuse a newer version.
    async fn prepare_column(&self, late: &LateTables, column: Column) -> Result<(), Error> {
        if !self.is_checked(late) {
            let stage = self.failure_stage();
            self.writer.transaction((), |db, ()| Box::pin(add_column(db, column))).await?;
            late.checked_at.store(stage, Ordering::Release);
        }
        Ok(())
    }
}

/// A column that is added to an existing table.
#[derive(Clone, Copy)]
struct Column {
    table: &'static str,
    name: &'static str,
    sql_type: &'static str,
}

async fn add_column(db: &mut SqliteConnection, Column { table, name, sql_type }: Column) -> sqlx::Result<()> {
    const IS_THERE: &str = "SELECT EXISTS (SELECT 1 FROM pragma_table_info(?) WHERE name = ?)";
    if !query_scalar::<_, bool>(IS_THERE).bind(table).bind(name).fetch_one(&mut *db).await? {
        query(AssertSqlSafe(format!("ALTER TABLE {table} ADD COLUMN {name} {sql_type}"))).execute(db).await?;
    }
    Ok(())
}

/// The present time of the database. All its processes share a machine, and so a clock. SQLite's own functions would
/// give only milliseconds.
fn store_time() -> StoreTime {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros().try_into().unwrap_or(StoreTime::MAX))
}

/// The fence in the record of `shard`.
async fn recorded(db: &mut SqliteConnection, namespace: &str, shard: u32) -> sqlx::Result<Option<Fence>> {
    let select = query_as("SELECT epoch, writer, generation FROM shards WHERE namespace = ? AND shard = ?");
    Ok(select.bind(namespace).bind(shard).fetch_optional(db).await?.map(|row| columns::fence(shard, row)))
}

async fn acquire(db: &mut SqliteConnection, namespace: &str, fences: &[&Fence]) -> sqlx::Result<Vec<Acquired>> {
    let mut answers = Vec::new();
    for fence in fences {
        let stored = recorded(db, namespace, fence.shard).await?;
        if let Some(other) = stored.as_ref().filter(|it| !fence.may_replace(it)) {
            answers.push(Acquired::Fenced(other.epoch));
            continue;
        }

        let record = fence.replacing(stored.as_ref());
        let replace = query("REPLACE INTO shards VALUES (?, ?, ?, ?, ?)").bind(namespace).bind(fence.shard);
        let replace = replace.bind(fence.epoch.cast_signed()).bind(&*fence.writer);
        replace.bind(columns::generation(&record)).execute(&mut *db).await?;
        answers.push(Acquired::Yes { writes: record.writes, previous_epoch: stored.map_or(0, |it| it.epoch) });
    }
    Ok(answers)
}

async fn read(
    db: &mut SqliteConnection,
    namespace: &str,
    reads: &[&Read],
    has_effects: bool,
) -> sqlx::Result<Vec<Found>> {
    // Selects `columns::FoundColumns`. ?1 to ?3 name the object. ?4 is an idempotency key, or NULL for the object's
    // row. ?5 is the most bytes to return. ?6 (whether the fence is confirmed) and ?7 (the logs) are only passed
    // through.
    const READ: &str = "SELECT ?6, version, size, iif(size <= ?5, state, NULL), iif(size <= ?5, bytes, NULL), alarm_at, ?7 \
         FROM (SELECT 1) LEFT JOIN ( \
             SELECT version, octet_length(coalesce(state, bytes)) AS size, state, bytes, alarm_at FROM objects \
             WHERE ?4 IS NULL AND namespace = ?1 AND kind = ?2 AND key = ?3 \
             UNION ALL SELECT 1, octet_length(result), result, NULL, NULL FROM results \
             WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key = ?4)";
    // The same columns, where nothing can be stored.
    const NOTHING: &str = "SELECT ?6, NULL, NULL, NULL, NULL, NULL, ?7";

    let mut answers = Vec::new();
    for Read { fence, id, wanted, max_bytes } in reads {
        let is_owner = fence.is_confirmed_by(recorded(db, namespace, fence.shard).await?.as_ref());
        let (sql, key, logs) = match columns::wanted(wanted) {
            (None, None) if has_effects => (READ, None, entries::life(db, namespace, id).await?.map(|(_, logs)| logs)),
            (_, Some(call)) if has_effects => (effects::READ_OUTCOME, Some(call), None),
            // Without the tables of effects there are no outcomes.
            (_, Some(_)) => (NOTHING, None, None),
            (key, None) => (READ, key, None),
        };

        let select = query_as(sql).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(key);
        let select = select.bind(i64::try_from(*max_bytes).unwrap_or(i64::MAX)).bind(is_owner).bind(logs);
        let undecodable = |why| sqlx::Error::ColumnDecode { index: "lives.logs".to_owned(), source: Box::new(why) };
        answers.push(columns::found(select.fetch_one(&mut *db).await?).map_err(undecodable)?);
    }
    Ok(answers)
}

async fn write(db: &mut SqliteConnection, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Stop> {
    // The version of the object ?1 to ?3, and whether it has a result under the idempotency key ?4.
    const STORED: &str = "SELECT coalesce((SELECT version FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3), 0), \
         EXISTS (SELECT 1 FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key = ?4)";

    let mut answers = Vec::new();
    let mut rows = RowWriter::default();
    for (fence, commit @ Commit { id, result, .. }) in writes {
        let select = query_as(STORED).bind(namespace).bind(&*id.kind).bind(&*id.key);
        let (version, has_result) = select.bind(result.as_ref().map(|(key, _)| &**key)).fetch_one(&mut *db).await?;
        let record = recorded(db, namespace, fence.shard).await?;
        let lacks_memo = memos::lacks_taken(db, namespace, fence.shard, &commit.memos).await?;

        let answer = if !fence.is_confirmed_by(record.as_ref()) {
            Written::OtherFence
        } else if has_result || !commit.follows(version) || lacks_memo {
            Written::Conflict
        } else if let Some(refusal) = effects::refusal(db, namespace, fence.shard, commit).await? {
            refusal
        } else if let Some(changes) = &commit.tables
            && !RowWriter::can_judge(db, changes).await?
        {
            Written::Conflict
        } else {
            if let Some(changes) = &commit.tables {
                rows.apply(db, &id.key, changes).await?;
                for table in changes.tables() {
                    tables::claim(db, namespace, &table.name).await?;
                }
            }
            if let Err(error) = apply(db, namespace, fence.shard, commit).await {
                return Err(Stop::of_our_statement(db, error).await);
            }
            effects::apply(db, namespace, fence.shard, commit).await?;
            memos::apply(db, namespace, fence.shard, &commit.memos).await?;
            Written::Applied
        };
        answers.push(answer);
    }

    // The low bits of the column `generation` count writes.
    if let Some(first) = Written::counted(&answers) {
        let (fence, _) = writes[first];
        let count = query("UPDATE shards SET generation = generation + 1 WHERE namespace = ? AND shard = ?");
        count.bind(namespace).bind(fence.shard).execute(db).await?;
    }
    Ok(answers)
}

/// Stores a commit's change of the row, and its result. In each statement, ?1 to ?3 are the namespace, kind and key.
async fn apply(db: &mut SqliteConnection, namespace: &str, shard: u32, commit: &Commit) -> sqlx::Result<()> {
    // CREATE and SAVE take the shard (?4), the state as JSON (?5) or as bytes (?6), whether the commit sets or clears
    // the alarm (?7), the alarm's time (?8), the new version (?9) and the present time (?10). Without a new state, SAVE
    // keeps the old one.
    const CREATE: &str = "INSERT INTO objects (namespace, kind, key, shard, version, state, bytes, alarm_at, changed_at) \
         VALUES (?1, ?2, ?3, ?4, ?9, ?5, ?6, iif(?7, ?8, NULL), ?10)";
    const SAVE: &str = "UPDATE objects SET version = ?9, changed_at = ?10, shard = ?4, \
             state = iif(?6 IS NULL, coalesce(?5, state), NULL), bytes = iif(?5 IS NULL, coalesce(?6, bytes), NULL), \
             alarm_at = iif(?7, ?8, alarm_at), alarm_failures = iif(?7, 0, alarm_failures), \
             alarm_retry_at = iif(?7, NULL, alarm_retry_at) \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3";
    // Pauses the alarm until ?4, after ?5 failures.
    const POSTPONE: &str =
        "UPDATE objects SET alarm_retry_at = ?4, alarm_failures = ?5 WHERE namespace = ?1 AND kind = ?2 AND key = ?3";
    const DELETE: &str = "DELETE FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3";
    // Stores the result ?5 under the idempotency key ?4, for ?6 ms.
    const REMEMBER: &str = "INSERT INTO results VALUES (?1, ?2, ?3, ?4, ?5, unixepoch() * 1000 + ?6)";
    // Stores the evidence ?6 of a failed alarm. The alarm's pause ends at ?4, and the evidence expires ?5 ms later. If
    // ?6 is NULL, the evidence of the previous pause is kept.
    const KEEP_EVIDENCE: &str = "REPLACE INTO results SELECT ?1, ?2, ?3, '', evidence, ?4 + ?5 FROM ( \
             SELECT coalesce(?6, (SELECT result FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 \
                 AND idempotency_key = '' AND expires_at - alarm_retry_at = ?5)) AS evidence \
             FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3 \
         ) WHERE evidence IS NOT NULL";
    const DELETE_EVIDENCE: &str =
        "DELETE FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key = ''";

    let Commit { id, version, change, result, .. } = commit;
    let about = |sql: &'static str| query(sql).bind(namespace).bind(&*id.kind).bind(&*id.key);
    match *change {
        Change::Keep | Change::Output => {}
        Change::Save { .. } | Change::Replace { .. } => {
            let save = about(if *version == 0 { CREATE } else { SAVE })
                .bind(shard)
                .bind(columns::json(change))
                .bind(columns::bytes(change))
                .bind(change.alarm().is_some())
                .bind(change.alarm().flatten())
                .bind(commit.version_after().cast_signed())
                .bind(store_time() / 1000);
            save.execute(&mut *db).await?;
        }
        Change::Delete => {
            about(DELETE_EVIDENCE).execute(&mut *db).await?;
            about(DELETE).execute(&mut *db).await?;
        }
        Change::Postpone { until, failures, .. } => {
            let evidence = change.evidence().map(|it| it.json());
            about(KEEP_EVIDENCE).bind(until).bind(RESULTS_KEPT_MS).bind(evidence).execute(&mut *db).await?;
            about(POSTPONE).bind(until).bind(failures).execute(&mut *db).await?;
        }
    }

    if let Some((key, result)) = result {
        about(REMEMBER).bind(&**key).bind(&**result).bind(RESULTS_KEPT_MS).execute(db).await?;
    }
    Ok(())
}

/// The earliest alarms of each shard. With `by`, the latest ones that are due by that time.
async fn alarms(
    db: &mut SqliteConnection,
    namespace: &str,
    kind: &str,
    shards: &[(u32, u32)],
    by: Option<i64>,
) -> sqlx::Result<Vec<Alarm>> {
    macro_rules! alarms {
        ($order:literal) => {
            concat!(
                "SELECT shard, key, alarm_at, max(alarm_at, coalesce(alarm_retry_at, 0)) AS due, alarm_failures \
                 FROM objects INDEXED BY alarms WHERE namespace = ? AND kind = ? AND shard = ? AND alarm_at IS NOT NULL \
                 AND due <= ? ORDER BY due ",
                $order,
                " LIMIT ?"
            )
        };
    }

    let sql = if by.is_some() { alarms!("DESC") } else { alarms!("ASC") };
    let by = by.unwrap_or(i64::MAX);
    let mut alarms = Vec::new();
    for (shard, limit) in shards {
        let rows =
            query_as(sql).bind(namespace).bind(kind).bind(shard).bind(by).bind(limit).fetch_all(&mut *db).await?;
        alarms.extend(rows.into_iter().map(columns::alarm));
    }
    Ok(alarms)
}

#[async_trait]
impl ObjectStore for SqliteObjectStore {
    async fn register(&self, namespace: &str, shard_count: u32) -> Result<u32, Error> {
        const REGISTER: &str = "INSERT INTO namespaces VALUES (?, ?) ON CONFLICT DO UPDATE SET shard_count = shard_count RETURNING shard_count";
        let statement = query_scalar(REGISTER).bind(namespace.to_owned()).bind(shard_count);
        self.writer.transaction((), |db, ()| Box::pin(statement.fetch_one(db))).await
    }

    async fn record_change_times(&self) -> Result<(), Error> {
        let column = Column { table: "objects", name: "changed_at", sql_type: "INTEGER" };
        self.prepare_column(&self.changed_at_column, column).await
    }

    async fn acquire(&self, namespace: &str, fences: &[&Fence]) -> Result<Vec<Acquired>, Error> {
        let acquired = self
            .writer
            .transaction((namespace, fences), |db, (namespace, fences)| Box::pin(acquire(db, namespace, fences)));
        let answers = acquired.await?;

        // Look for the tables of effects only after the acquisition. Until then, an earlier owner could still create
        // them and write to them.
        self.look_for_effects().await?;
        Ok(answers)
    }

    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error> {
        let has_effects = self.can_use_effects().await?;
        self.reader
            .transaction((namespace, reads), |db, (namespace, reads)| Box::pin(read(db, namespace, reads, has_effects)))
            .await
    }

    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        self.record_change_times().await?;
        if writes.iter().any(|(_, commit)| commit.needs_effect_tables()) {
            self.prepare_effects().await?;
        }
        if writes.iter().any(|(_, commit)| commit.effects.as_ref().is_some_and(|it| !it.sends.is_empty())) {
            self.prepare_stored_at().await?;
        }
        if writes.iter().any(|(_, commit)| commit.has_tasks()) {
            self.prepare_tasks().await?;
        }
        if writes.iter().any(|(_, commit)| commit.tables.is_some()) {
            self.prepare_group(&self.table_claims, tables::CLAIMS).await?;
        }

        let written = self
            .writer
            .with_rows((namespace, writes), |db, (namespace, writes)| Box::pin(write(db, namespace, writes)));
        Ok(written.await?.unwrap_or_else(|error| Written::all_refused(error, writes.len())))
    }

    async fn kinds(&self, namespace: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        let select = query_scalar(columns::KINDS).bind(namespace.to_owned()).bind(limit);
        let kinds: Vec<String> = self.reader.transaction((), |db, ()| Box::pin(select.fetch_all(db))).await?;
        Ok(kinds.into_iter().map(Into::into).collect())
    }

    async fn keys(&self, namespace: &str, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        let select = query_scalar(columns::KEYS).bind(namespace.to_owned()).bind(kind.to_owned());
        let select = select.bind(after.to_owned()).bind(limit);
        let keys: Vec<String> = self.reader.transaction((), |db, ()| Box::pin(select.fetch_all(db))).await?;
        Ok(keys.into_iter().map(Into::into).collect())
    }

    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error> {
        self.reader
            .transaction((namespace, kind, shards), |db, (namespace, kind, shards)| {
                Box::pin(alarms(db, namespace, kind, shards, None))
            })
            .await
    }

    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error> {
        self.reader
            .transaction((namespace, kind, shards), |db, (namespace, kind, shards)| {
                Box::pin(alarms(db, namespace, kind, shards, Some(now)))
            })
            .await
    }

    async fn remove_expired_results(&self, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM results WHERE rowid IN (SELECT rowid FROM results WHERE expires_at < unixepoch() * 1000 LIMIT ?)";
        let done = self.writer.transaction((), |db, ()| Box::pin(query(REMOVE).bind(limit).execute(db))).await?;
        Ok(done.rows_affected())
    }

    async fn remove_expired_outcomes(&self, limit: u32) -> Result<u64, Error> {
        self.remove_outcomes(limit).await
    }

    async fn find_effects(&self) -> Result<bool, Error> {
        self.look_for_effects().await
    }

    fn has_effects(&self) -> bool {
        self.effects.was_seen.load(Ordering::Acquire)
    }

    async fn secret(&self, namespace: &str, change: SecretChange<'_>) -> Result<Option<String>, Error> {
        self.change_secret(namespace, change).await
    }
}
