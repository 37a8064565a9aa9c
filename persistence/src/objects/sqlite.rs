//! Objects in one SQLite file, which the processes of one machine share. One transaction writes at a time.

mod effects;
mod entries;
pub(super) mod inspect;
mod marks;
mod messages;
mod operations;
mod outputs;
mod tasks;

use super::{
    Acquired, Alarm, Change, Commit, Error, Fence, Found, ObjectStore, RESULTS_KEPT_MS, Read, SecretChange, Write,
    Written, columns,
};
use async_trait::async_trait;
use futures::future::BoxFuture;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteJournalMode, SqliteSynchronous};
use sqlx::{AssertSqlSafe, ConnectOptions, query, query_as, query_scalar, raw_sql};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Marks the file as a store of objects: "LHOB".
const APPLICATION_ID: i64 = 0x4C48_4F42;
const FORMAT: i64 = 1;
/// Of each group of tables that is made at its first use.
const GROUP_VERSION: i64 = 1;
/// How long a transaction waits for that of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// After this long a transaction is given up, with an unknown outcome.
const SILENCE: Duration = Duration::from_secs(30);

/// The statements of one transaction.
type Work<'c, T> = BoxFuture<'c, sqlx::Result<T>>;

/// A connection that is closed after each failure, which rolls its transaction back, and opened again by the next call.
struct Session {
    options: SqliteConnectOptions,
    begin: &'static str,
    connection: Mutex<Option<SqliteConnection>>,
    failures: AtomicU64,
}

impl Session {
    async fn transaction<A: Sync, T>(
        &self,
        arguments: A,
        work: impl for<'c> FnOnce(&'c mut SqliteConnection, &'c A) -> Work<'c, T>,
    ) -> Result<T, Error> {
        let mut kept = self.connection.lock().await;
        let unknown = |why: String| Error::Unknown(format!("{}: {why}", self.options.get_filename().display()));
        let run = async {
            let mut connection = match kept.take() {
                Some(connection) => connection,
                None => self.options.connect().await.map_err(|error| self.unwritten(&error))?,
            };
            query(self.begin).execute(&mut connection).await.map_err(|error| self.unwritten(&error))?;
            let answer = work(&mut connection, &arguments).await.map_err(|error| self.unwritten(&error))?;
            query("COMMIT").execute(&mut connection).await.map_err(|error| unknown(error.to_string()))?;
            *kept = Some(connection);
            Ok(answer)
        };
        let answer =
            timeout(SILENCE, run).await.unwrap_or_else(|_| Err(unknown(format!("no answer within {SILENCE:?}"))));
        self.failures.fetch_add(answer.is_err().into(), Ordering::AcqRel);
        answer
    }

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
    /// One more than the count of failures when it was last checked. A restore may have removed it since.
    checked_at: AtomicU64,
}

pub(super) struct SqliteObjectStore {
    writer: Session,
    reader: Session,
    marks: LateTables,
    effects: LateTables,
    breakers: LateTables,
    task_column: LateTables,
}

impl SqliteObjectStore {
    pub async fn open(path: &str) -> Result<Self, Error> {
        let invalid = |why: &dyn std::fmt::Display| Error::Invalid(format!("{path}: {why}"));
        let file = std::path::absolute(path).map_err(|error| invalid(&error))?;
        // This says what is wrong with the path. An existing file is not opened here, since closing it would drop SQLite's locks.
        if !file.is_file() {
            std::fs::File::options().create(true).append(true).open(&file).map_err(|error| invalid(&error))?;
        }
        let options = SqliteConnectOptions::new().filename(file).busy_timeout(BUSY_TIMEOUT).disable_statement_logging();
        let options = options.synchronous(SqliteSynchronous::Full);
        let session = |options, begin| Session { options, begin, connection: Mutex::default(), failures: 0.into() };
        match session(options.clone(), "BEGIN IMMEDIATE").transaction((), |db, ()| Box::pin(prepare(db))).await? {
            (APPLICATION_ID, FORMAT) => {}
            (APPLICATION_ID, newer) => return Err(invalid(&format!("it has format {newer}; use a newer build"))),
            _ => return Err(invalid(&"it has other tables; give objects a file of their own")),
        }
        let options = options.journal_mode(SqliteJournalMode::Wal);
        Ok(Self {
            writer: session(options.clone(), "BEGIN IMMEDIATE"),
            reader: session(options, "BEGIN"),
            marks: LateTables::default(),
            effects: LateTables::default(),
            breakers: LateTables::default(),
            task_column: LateTables::default(),
        })
    }
}

/// Creates the tables in an empty file. Returns the file's application id and format.
async fn prepare(db: &mut SqliteConnection) -> sqlx::Result<(i64, i64)> {
    if query_scalar::<_, i64>("SELECT count(*) FROM sqlite_schema").fetch_one(&mut *db).await? == 0 {
        let tables = include_str!("../../migrations/objects/0001_objects.sql");
        let create = format!("{tables} PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {FORMAT}");
        raw_sql(AssertSqlSafe(create)).execute(&mut *db).await?;
    }
    query_as("SELECT * FROM pragma_application_id, pragma_user_version").fetch_one(db).await
}

/// Makes a group of tables unless it is there. Returns the version that the table `versions` records.
async fn prepare_group(db: &mut SqliteConnection, &(versions, tables): &(&str, &'static str)) -> sqlx::Result<i64> {
    let create = format!("CREATE TABLE IF NOT EXISTS {versions} (version INTEGER PRIMARY KEY) STRICT");
    raw_sql(AssertSqlSafe(create)).execute(&mut *db).await?;
    let stored = query_scalar(AssertSqlSafe(format!("SELECT max(version) FROM {versions}")));
    if let Some(version) = stored.fetch_one(&mut *db).await? {
        return Ok(version);
    }
    raw_sql(tables).execute(db).await.map(|_| GROUP_VERSION)
}

impl SqliteObjectStore {
    /// It changes with each failure.
    fn stage(&self) -> u64 {
        1 + self.reader.failures.load(Ordering::Acquire) + self.writer.failures.load(Ordering::Acquire)
    }

    fn is_checked(&self, late: &LateTables) -> bool {
        late.checked_at.load(Ordering::Acquire) == self.stage()
    }

    /// It takes no write lock, so reads go on while another process has that.
    async fn has_table(&self, name: &'static str) -> Result<bool, Error> {
        let ask = query_scalar("SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?)").bind(name);
        self.reader.transaction((), |db, ()| Box::pin(ask.fetch_one(db))).await
    }

    /// Makes or checks a group of tables, at its first use and after each failure.
    async fn prepare_group(&self, late: &LateTables, group: (&str, &'static str)) -> Result<(), Error> {
        if self.is_checked(late) {
            return Ok(());
        }
        let stage = self.stage();
        let version = self.writer.transaction(group, |db, group| Box::pin(prepare_group(db, group))).await?;
        late.was_seen.store(true, Ordering::Release);
        if version != GROUP_VERSION {
            return Err(Error::Invalid(format!("the table {} has version {version}; use a newer build", group.0)));
        }
        late.checked_at.store(stage, Ordering::Release);
        Ok(())
    }
}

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
        answers.push(Acquired::Yes { writes: record.writes });
    }
    Ok(answers)
}

async fn read(
    db: &mut SqliteConnection,
    &(namespace, reads, has_effects): &(&str, &[&Read], bool),
) -> sqlx::Result<Vec<Found>> {
    const READ: &str = "SELECT ?6, version, size, iif(size <= ?5, state, NULL), iif(size <= ?5, bytes, NULL), alarm_at, ?7 \
         FROM (SELECT 1) LEFT JOIN ( \
             SELECT version, octet_length(coalesce(state, bytes)) AS size, state, bytes, alarm_at FROM objects \
             WHERE ?4 IS NULL AND namespace = ?1 AND kind = ?2 AND key = ?3 \
             UNION ALL SELECT 1, octet_length(result), result, NULL, NULL FROM results \
             WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key = ?4)";
    let mut answers = Vec::new();
    for Read { fence, id, wanted, max_bytes } in reads {
        let is_owner = fence.is_confirmed_by(recorded(db, namespace, fence.shard).await?.as_ref());
        let (sql, key, logs) = match columns::wanted(wanted) {
            (None, None) if has_effects => (READ, None, entries::life(db, namespace, id).await?.map(|(_, logs)| logs)),
            (_, Some(call)) if has_effects => (effects::READ_OUTCOME, Some(call), None),
            // No result has an empty key.
            (_, Some(_)) => (READ, Some(""), None),
            (key, None) => (READ, key, None),
        };
        let select = query_as(sql).bind(namespace).bind(&*id.kind).bind(&*id.key).bind(key);
        let select = select.bind(i64::try_from(*max_bytes).unwrap_or(i64::MAX)).bind(is_owner).bind(logs);
        let undecodable = |why| sqlx::Error::ColumnDecode { index: "lives.logs".to_owned(), source: Box::new(why) };
        answers.push(columns::found(select.fetch_one(&mut *db).await?).map_err(undecodable)?);
    }
    Ok(answers)
}

async fn write(db: &mut SqliteConnection, namespace: &str, writes: &[&Write]) -> sqlx::Result<Vec<Written>> {
    const STORED: &str = "SELECT coalesce((SELECT version FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3), 0), \
         EXISTS (SELECT 1 FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key = ?4)";
    let mut answers = Vec::new();
    for (fence, commit @ Commit { id, result, .. }) in writes {
        let select = query_as(STORED).bind(namespace).bind(&*id.kind).bind(&*id.key);
        let (version, has_result) = select.bind(result.as_ref().map(|(key, _)| &**key)).fetch_one(&mut *db).await?;
        answers.push(if !fence.is_confirmed_by(recorded(db, namespace, fence.shard).await?.as_ref()) {
            Written::OtherFence
        } else if has_result || !commit.follows(version) {
            Written::Conflict
        } else if let Some(refusal) = effects::refusal(db, namespace, fence.shard, commit).await? {
            refusal
        } else {
            apply(db, namespace, fence.shard, commit).await?;
            effects::apply(db, namespace, fence.shard, commit).await?;
            Written::Applied
        });
    }
    if let Some(first) = Written::counted(&answers) {
        let count = query("UPDATE shards SET generation = generation + 1 WHERE namespace = ? AND shard = ?");
        count.bind(namespace).bind(writes[first].0.shard).execute(db).await?;
    }
    Ok(answers)
}

async fn apply(db: &mut SqliteConnection, namespace: &str, shard: u32, commit: &Commit) -> sqlx::Result<()> {
    const CREATE: &str = "INSERT INTO objects (namespace, kind, key, shard, version, state, bytes, alarm_at) \
         VALUES (?1, ?2, ?3, ?4, 1, ?5, ?6, iif(?7, ?8, NULL))";
    const SAVE: &str = "UPDATE objects SET version = version + 1, shard = ?4, \
             state = iif(?6 IS NULL, coalesce(?5, state), NULL), bytes = iif(?5 IS NULL, coalesce(?6, bytes), NULL), \
             alarm_at = iif(?7, ?8, alarm_at), alarm_failures = iif(?7, 0, alarm_failures), \
             alarm_retry_at = iif(?7, NULL, alarm_retry_at) \
         WHERE namespace = ?1 AND kind = ?2 AND key = ?3";
    const POSTPONE: &str =
        "UPDATE objects SET alarm_retry_at = ?4, alarm_failures = ?5 WHERE namespace = ?1 AND kind = ?2 AND key = ?3";
    const DELETE: &str = "DELETE FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3";
    const REMEMBER: &str = "INSERT INTO results VALUES (?1, ?2, ?3, ?4, ?5, unixepoch() * 1000 + ?6)";
    // Without new evidence, that of the last pause is carried over.
    const KEEP_EVIDENCE: &str = "REPLACE INTO results SELECT ?1, ?2, ?3, '', evidence, ?4 + ?5 FROM ( \
             SELECT coalesce(?6, (SELECT result FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 \
                 AND idempotency_key = '' AND expires_at - alarm_retry_at = ?5)) AS evidence \
             FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = ?3 \
         ) WHERE evidence IS NOT NULL";
    const DELETE_EVIDENCE: &str =
        "DELETE FROM results WHERE namespace = ?1 AND kind = ?2 AND key = ?3 AND idempotency_key = ''";
    let Commit { id, version, change, result, .. } = commit;
    let about = |sql: &'static str| query(sql).bind(namespace).bind(&*id.kind).bind(&*id.key);
    let change = match *change {
        Change::Keep | Change::Output => None,
        Change::Save { alarm, .. } => {
            let save = about(if *version == 0 { CREATE } else { SAVE }).bind(shard).bind(columns::json(change));
            Some(save.bind(columns::bytes(change)).bind(alarm.is_some()).bind(alarm.flatten()))
        }
        Change::Delete => {
            about(DELETE_EVIDENCE).execute(&mut *db).await?;
            Some(about(DELETE))
        }
        Change::Postpone { until, failures, .. } => {
            let evidence = change.evidence().map(|it| it.json());
            about(KEEP_EVIDENCE).bind(until).bind(RESULTS_KEPT_MS).bind(evidence).execute(&mut *db).await?;
            Some(about(POSTPONE).bind(until).bind(failures))
        }
    };
    if let Some(change) = change {
        change.execute(&mut *db).await?;
    }
    if let Some((key, result)) = result {
        about(REMEMBER).bind(&**key).bind(&**result).bind(RESULTS_KEPT_MS).execute(db).await?;
    }
    Ok(())
}

/// The alarms that are due first, or with `by`, those that fell due last by that time.
async fn alarms(
    db: &mut SqliteConnection,
    &(namespace, kind, shards, by): &(&str, &str, &[(u32, u32)], Option<i64>),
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
    let (sql, by) = by.map_or((alarms!("ASC"), i64::MAX), |by| (alarms!("DESC"), by));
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

    async fn acquire(&self, namespace: &str, fences: &[&Fence]) -> Result<Vec<Acquired>, Error> {
        let answers = self.writer.transaction((namespace, fences), |db, it| Box::pin(acquire(db, it.0, it.1))).await?;
        // Afterwards, so that it finds the tables that an earlier owner has written.
        self.look_for_effects().await?;
        Ok(answers)
    }

    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error> {
        let has_effects = self.can_use_effects().await?;
        self.reader.transaction((namespace, reads, has_effects), |db, it| Box::pin(read(db, it))).await
    }

    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        if writes.iter().any(|(_, commit)| commit.effects.is_some()) {
            self.prepare_effects().await?;
        }
        if writes.iter().any(|(_, commit)| commit.has_tasks()) {
            self.prepare_tasks().await?;
        }
        self.writer.transaction((namespace, writes), |db, it| Box::pin(write(db, it.0, it.1))).await
    }

    async fn keys(&self, namespace: &str, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        let select = query_scalar(columns::KEYS).bind(namespace.to_owned()).bind(kind.to_owned());
        let select = select.bind(after.to_owned()).bind(limit);
        let keys: Vec<String> = self.reader.transaction((), |db, ()| Box::pin(select.fetch_all(db))).await?;
        Ok(keys.into_iter().map(Into::into).collect())
    }

    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error> {
        self.reader.transaction((namespace, kind, shards, None), |db, it| Box::pin(alarms(db, it))).await
    }

    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error> {
        self.reader.transaction((namespace, kind, shards, Some(now)), |db, it| Box::pin(alarms(db, it))).await
    }

    async fn remove_expired_results(&self, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM results WHERE rowid IN (SELECT rowid FROM results WHERE expires_at < unixepoch() * 1000 LIMIT ?)";
        Ok(self.writer.transaction((), |db, ()| Box::pin(query(REMOVE).bind(limit).execute(db))).await?.rows_affected())
    }

    async fn remove_expired_outcomes(&self, limit: u32) -> Result<u64, Error> {
        self.remove_outcomes(limit).await
    }

    fn has_effects(&self) -> bool {
        self.effects.was_seen.load(Ordering::Acquire)
    }

    async fn secret(&self, namespace: &str, change: SecretChange<'_>) -> Result<Option<String>, Error> {
        self.change_secret(namespace, change).await
    }
}
