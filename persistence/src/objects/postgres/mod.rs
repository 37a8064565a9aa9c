//! Objects in PostgreSQL. Each call is one statement that commits by itself, so a frozen process keeps nothing locked.
//! Only a commit with rows for the user's `tables` needs a transaction of several.
//!
//! A batch travels as arrays, one for each field, and `unnest` turns them back into rows. The statements call those
//! rows `g` or `given`, and number them as `n` to answer in the same order. `write.rs` has the statement of a commit.
//!
//! The column `generation` of a shard's record holds two numbers: the fence's generation, which is `generation >> 40`,
//! and the count of writes in the low 40 bits. A statement confirms a fence by comparing the epoch, the writer and the
//! generation, and by checking that the record has counted at least as many writes.

mod change_times;
mod citus;
mod database_mark;
pub(super) mod ddl;
pub mod distribute;
mod effects;
mod entries;
mod floors;
mod inbox;
pub(super) mod inspect;
mod late;
mod literal;
mod lock_waits;
mod marks;
mod memos;
mod messages;
mod operations;
mod outputs;
mod partitions;
mod stages;
mod tables;
mod tasks;
mod template;
mod write;

use super::evidence::Evidence;
use super::inbox::InboxStore;
use super::{Acquired, Alarm, Error, Fence, Found, ObjectStore, Read, SecretChange, Write, Written, columns};
use crate::cause::Cause;
use crate::postgres::charset::Charset;
use crate::postgres::error::{code, is_rolled_back};
use crate::postgres::pool::{Lent, Lost};
use crate::postgres::server::Keepalives;
use crate::postgres::unsettled::Unsettled;
use crate::postgres::{
    self, Failed, Limits, Pool, Purpose, Schema, Server, Setup, TableGroup, Timeouts, durability, promotions,
};
use async_trait::async_trait;
use floors::Floors;
use late::LateTables;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::timeline::Timeline;
use lock_waits::LockWaits;
use partitions::{Columns, Layout, Route};
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::QueryAs;
use sqlx::{FromRow, Postgres, query_as};
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;

const SCHEMA: Schema = Schema { name: "leasehold_objects", lock: "leasehold object schema" };

const TABLES: TableGroup =
    TableGroup::first(&[(1, "objects", include_str!("../../../migrations/objects_postgres/0001_objects.sql"))]);

const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(5),
    lock: Duration::from_secs(2),
    // This is the minimum. A longer `store_timeout` replaces it.
    statement: Duration::from_secs(3),
    // This is shorter than the leases of a cluster with witnesses, which are the managers that extend leases while
    // there is no leader. So a frozen owner's locks are gone before its shards move.
    idle_transaction: Duration::from_secs(3),
    // This is short enough to look up a commit whose answer was lost, within the commit's default deadline.
    silence: Duration::from_secs(4),
    keepalives: Keepalives::RELAXED,
};
const WRITERS: usize = 3;
const READERS: usize = 2;
/// The batches with rows have sessions of their own, so that a slow table leaves the others to everybody else.
const TABLE_WRITERS: usize = 4;
const WRITERS_OF_PARTITION: usize = 1;

/// The statement of a read: at index 0 without the tables of effects, and at index 1 with them.
static READ: LazyLock<[String; 2]> = LazyLock::new(|| {
    const LOGS: &str = "(SELECT logs::text FROM lives WHERE g.idempotency_key IS NULL AND g.call IS NULL \
         AND namespace = $1 AND kind = g.kind AND key = g.key)";
    const OUTCOMES: &str = "UNION ALL SELECT 1, octet_length(outcome::text), outcome, NULL, NULL FROM outcomes \
         WHERE namespace = $1 AND kind = g.kind AND key = g.key AND id = g.call";
    [("NULL::text", ""), (LOGS, OUTCOMES)]
        .map(|(logs, outcomes)| include_str!("read.sql").replace("{logs}", logs).replace("{outcomes}", outcomes))
});

/// The SQL by which an administrator adds the tables that are otherwise made at their first use. It may be run again.
#[must_use]
pub fn script() -> String {
    let groups = [marks::TABLES, effects::TABLES, marks::BREAKERS, database_mark::TABLES, tables::CLAIMS];
    let columns = [effects::TABLES.add_columns, &[change_times::ADD_COLUMN]].concat();
    format!("{}\n\n{}", groups.map(|group| group.script()).join("\n\n"), columns.join("\n\n"))
}

type Statement<'a, T> = QueryAs<'a, Postgres, T, PgArguments>;

pub(super) struct PostgresObjectStore {
    writers: Pool,
    readers: Pool,
    table_writers: Pool,
    /// Held while a batch has shards' records locked. A second batch would skip them, and take that for another fence.
    records: tokio::sync::Mutex<()>,
    /// The sessions that were lost during a statement. There is no need to track which objects they wrote: an owner
    /// fences its unanswered writes by acquiring the shard with a new generation.
    unsettled: Arc<Unsettled<()>>,
    marks: LateTables,
    effects: LateTables,
    breakers: LateTables,
    database_marks: LateTables,
    table_claims: LateTables,
    descriptions: tables::Descriptions,
    table_lock_waits: LockWaits,
    is_on_citus: bool,
    /// Whether the last statement on the records of tasks has worked.
    has_task_column: AtomicBool,
    /// Whether commits set the column `changed_at`. The stores of the partitions share this.
    has_change_times: Arc<AtomicBool>,
    /// For each shard, the server on which it was last acquired. A server is identified by its start time.
    acquired_on: Mutex<HashMap<u32, i64>>,
    charset: Charset,
    floors: Floors,
    lock_waits: LockWaits,
    /// Set in the store of a partition.
    route: Option<Route>,
    /// On Citus, the start time of the server that has last passed [`Self::check_coordinator`].
    checked_coordinator: AtomicI64,
    /// The store of each partition. Each has its own sessions, so that a node which hangs does not delay the partitions
    /// on other nodes.
    partitions: Vec<Arc<dyn ObjectStore>>,
    /// If the URL names several hosts, the task that watches for a failover.
    _promotions: Option<JoinSet<()>>,
    /// On Citus, the task that watches the workers.
    _workers: Option<JoinSet<()>>,
}

impl PostgresObjectStore {
    pub async fn open(url: &str, store_timeout: Duration) -> Result<Self, Error> {
        let timeouts = Timeouts { statement: store_timeout.max(TIMEOUTS.statement), ..TIMEOUTS };
        let setup =
            Setup { application: "leasehold-objects".into(), schema: &SCHEMA, timeouts, always_replicate: false };
        let server = Arc::new(Server::new(url, None, setup)?);

        let mut first = server.connect_first().await?;
        let warnings = durability::check(&server, &mut first.connection).await?;
        let Layout { partitions: count, is_on_citus, .. } = Layout::usable(&server, &mut first.connection).await?;
        let charset = Charset::of(&server, &mut first.connection).await?;

        // Each partition and the store itself get an equal share of the sessions. If there are too few for that, they
        // all use the same pools.
        let share = server.max_sessions().map(|all| all / (count as usize + 1));
        let shares_pools = share == Some(0);
        let limits = Limits { reserve: 0, max_sessions: if shares_pools { server.max_sessions() } else { share } };
        let pools = Pool::open_elastic(&server, [WRITERS, READERS], Purpose::Lookups, limits, first).await?;
        let [writers, readers] = &pools;

        let newest_usable = if count > 0 { partitions::VERSION } else { TABLES.newest_usable };
        writers.prepare(&TableGroup { newest_usable, ..TABLES }).await?;
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        let _promotions = if server.host_count() > 1 {
            Some(promotions::watch(&server, &Handle::current(), promotions::EXECUTOR))
        } else {
            None
        };

        let has_change_times = Arc::<AtomicBool>::default();
        let partition = |number| {
            let pools = if shares_pools {
                pools.clone()
            } else {
                let limits = Limits { reserve: count, ..limits };
                Pool::elastic(&server, [WRITERS_OF_PARTITION, READERS], Purpose::Lookups, limits)
            };
            Arc::new(Self {
                route: Some(Route::new(number, is_on_citus)),
                is_on_citus,
                has_change_times: Arc::clone(&has_change_times),
                ..Self::new(pools, charset, true)
            })
        };
        let workers = citus::Workers { coordinator: readers.clone(), partitions: (0..count).map(partition).collect() };
        let partitions = workers.partitions.iter().map(|it| Arc::clone(it) as _).collect();
        let _workers = if is_on_citus { Some(workers.start(url).await?) } else { None };
        Ok(Self {
            partitions,
            is_on_citus,
            has_change_times,
            _promotions,
            _workers,
            ..Self::new(pools, charset, count > 0)
        })
    }

    fn new([writers, readers]: [Pool; 2], charset: Charset, has_all_tables: bool) -> Self {
        Self {
            table_writers: writers.with_own_limit(TABLE_WRITERS),
            records: tokio::sync::Mutex::default(),
            writers,
            readers,
            marks: LateTables::new(&marks::TABLES, has_all_tables),
            effects: LateTables::new(&effects::TABLES, has_all_tables),
            breakers: LateTables::new(&marks::BREAKERS, has_all_tables),
            // A database that 0.1.7 has divided into partitions lacks this group.
            database_marks: LateTables::new(&database_mark::TABLES, false),
            table_claims: LateTables::new(&tables::CLAIMS, false),
            descriptions: tables::Descriptions::default(),
            table_lock_waits: LockWaits::default(),
            is_on_citus: false,
            has_task_column: false.into(),
            has_change_times: Arc::default(),
            unsettled: Unsettled::new(),
            acquired_on: Mutex::default(),
            charset,
            floors: Floors::default(),
            lock_waits: LockWaits::default(),
            route: None,
            checked_coordinator: 0.into(),
            partitions: Vec::new(),
            _promotions: None,
            _workers: None,
        }
    }

    /// The text for the column `error`.
    fn error_column(&self, evidence: Option<&Evidence>) -> Option<String> {
        Some(self.charset.description(evidence?.column()))
    }

    /// Runs a statement that sends and receives little data.
    async fn run<T: Columns>(&self, sessions: &Pool, statement: Statement<'_, T>) -> Result<Vec<T>, Error> {
        self.transfer(sessions, statement, 0).await
    }

    /// Runs a statement that sends or receives up to `bytes` of data, and so may take longer.
    async fn transfer<T: Columns>(
        &self,
        sessions: &Pool,
        statement: Statement<'_, T>,
        bytes: usize,
    ) -> Result<Vec<T>, Error> {
        self.transfer_on(sessions.lend().await?, sessions, statement, bytes).await
    }

    /// As [`Self::transfer`], for a statement under `fences`. Returns `None` if [`Self::lend_fenced`] refuses them.
    async fn transfer_fenced<T: Columns>(
        &self,
        fences: &[&Fence],
        has_effects: bool,
        sessions: &Pool,
        statement: Statement<'_, T>,
        bytes: usize,
    ) -> Result<Option<Vec<T>>, Error> {
        let transfer = async {
            let Some(lent) = self.lend_fenced(fences, sessions).await? else { return Ok(None) };
            self.transfer_on(lent, sessions, statement, bytes).await.map(Some)
        };
        if has_effects { self.with_tables(&self.effects, transfer).await } else { transfer.await }
    }

    /// Lends a session, or returns `None` if one of `fences` was acquired on another server than the session's.
    ///
    /// A promoted replica has the same records as its primary. Without this check, the same fence would be accepted by
    /// both servers, and its owner could write to both.
    async fn lend_fenced(&self, fences: &[&Fence], sessions: &Pool) -> Result<Option<Lent>, Error> {
        let lent = sessions.lend().await?;
        let server = lent.backend().started;
        let is_of_other_server = |shard: u32| self.acquired_on().get(&shard).is_some_and(|it| *it != server);
        if fences.iter().any(|fence| is_of_other_server(fence.shard)) {
            sessions.put_back(lent);
            return Ok(None);
        }
        Ok(Some(lent))
    }

    fn acquired_on(&self) -> MutexGuard<'_, HashMap<u32, i64>> {
        self.acquired_on.lock().unwrap_or_else(abort_or_recover)
    }

    async fn transfer_on<T: Columns>(
        &self,
        lent: Lent,
        sessions: &Pool,
        statement: Statement<'_, T>,
        bytes: usize,
    ) -> Result<Vec<T>, Error> {
        self.execute(lent, sessions, statement, bytes).await?.map_err(|failed| self.failure(&failed))
    }

    /// Sends a statement on the session `lent`. An outer error means that it was not sent. The inner result says how
    /// the statement ended.
    async fn execute<T: Columns>(
        &self,
        lent: Lent,
        sessions: &Pool,
        statement: Statement<'_, T>,
        bytes: usize,
    ) -> Result<Result<Vec<T>, Failed>, Error> {
        let checked = self.check_coordinator(lent, sessions).await?;
        let mut lent = checked.ok_or_else(|| citus::other_coordinator(&sessions.server))?;
        let statement = self.routed(statement)?;

        let answer = sessions.await_answer(lent.backend(), bytes, statement.fetch_all(lent.connection())).await;
        Ok(self.give_back(lent, sessions, answer).await)
    }

    /// Makes `statement` run in this store's partition, if it is one.
    fn routed<'a, T: Columns>(&self, statement: Statement<'a, T>) -> Result<Statement<'a, T>, Error> {
        match &self.route {
            Some(route) => route.wrap(statement),
            None => Ok(statement),
        }
    }

    /// Ends the use of a session, and passes its answer on.
    async fn give_back<T>(&self, lent: Lent, sessions: &Pool, answer: Result<T, Failed>) -> Result<T, Failed> {
        if let Some(lost) = sessions.give_back(lent, &answer) {
            // A lost session may keep records locked, and it takes up a connection at the server, so it must be ended.
            let unsettled = if self.route.is_none() {
                Box::pin(sessions.bury(lost)).await
            } else {
                // A partition's session is not ended here, for two reasons:
                //
                // - Ending it may make a commit visible that no replica has. The caller must give up its fence first.
                // - A session that waits for a frozen node cannot be ended, even after that node has been replaced.
                Some(Lost::replaceable(lost))
            };
            if let Some(lost) = unsettled {
                self.unsettled.watch(&sessions.server, lost, HashSet::new());
            }
        }
        answer
    }

    /// Classifies a failed statement by whether it may have been committed, and whether a retry can help.
    fn failure(&self, failed: &Failed) -> Error {
        // The classes of SQLSTATE that one row can cause: a bad value, a constraint, a limit of the server, an
        // exception in a user's trigger, and damage.
        const OF_ONE_ROW: [&str; 5] = ["22", "23", "54", "P0", "XX"];
        // A conversion to partitions leaves views in the place of our tables. These are the SQLSTATEs of a statement
        // that needs a table's column `ctid`, and of one that adds a trigger.
        const NEEDS_A_TABLE: [&str; 2] = ["42703", "42809"];

        let is_partitioned = self.route.is_some() || !self.partitions.is_empty();
        let server = &self.writers.server;
        match code(failed) {
            _ if !is_rolled_back(failed) => server.failed_write(failed).into(),
            Some(code) if self.route.is_some() && partitions::may_follow_commit(code) => {
                Error::Unknown(server.outage(&server.place, failed).to_string())
            }
            Some(code) if OF_ONE_ROW.iter().any(|class| code.starts_with(class)) => Error::Invalid(failed.to_string()),
            Some(code) if !is_partitioned && NEEDS_A_TABLE.contains(&code) => Error::Unavailable(format!(
                "{}; if `objects distribute` has moved the objects into partitions, restart this process when it has \
                 finished",
                server.outage(&server.place, failed)
            )),
            _ => server.outage(&server.place, failed).into(),
        }
    }
}

impl From<postgres::Error> for Error {
    fn from(error: postgres::Error) -> Self {
        match error {
            postgres::Error::Unavailable(why) => Self::Unavailable(why),
            postgres::Error::Unknown(why) => Self::Unknown(why),
            postgres::Error::Corrupt { .. } | postgres::Error::Misconfigured(_) => Self::Invalid(error.to_string()),
        }
    }
}

/// One value of each of `rows`, to be bound as an array.
fn each<'a, R, T>(rows: &[&'a R], value: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().copied().map(value).collect()
}

/// A statement whose first five parameters are the namespace, and the shards, epochs, writers and generations of
/// `fences`.
fn fenced<'a, T: for<'r> FromRow<'r, PgRow>>(
    sql: &'static str,
    namespace: &'a str,
    fences: &[&'a Fence],
) -> Statement<'a, T> {
    query_as(sql)
        .bind(namespace)
        .bind(each(fences, |it| it.shard.cast_signed()))
        .bind(each(fences, |it| it.epoch.cast_signed()))
        .bind(each(fences, |it| &*it.writer))
        .bind(each(fences, columns::generation))
}

/// A statement whose first four parameters are the namespace, the kind, the shards and their limits.
fn of_shards<'a, T: for<'r> FromRow<'r, PgRow>>(
    sql: &'static str,
    namespace: &'a str,
    kind: &'a str,
    shards: &[(u32, u32)],
) -> Statement<'a, T> {
    let (shards, limits): (Vec<_>, Vec<_>) =
        shards.iter().map(|(shard, limit)| (shard.cast_signed(), limit.cast_signed())).unzip();
    query_as(sql).bind(namespace).bind(kind).bind(shards).bind(limits)
}

#[async_trait]
impl ObjectStore for PostgresObjectStore {
    fn partitions(&self) -> &[Arc<dyn ObjectStore>] {
        &self.partitions
    }

    fn inbox(&self) -> Result<&dyn InboxStore, Error> {
        Ok(self)
    }

    async fn refuses_password(&self) -> bool {
        let server = &self.writers.server;
        server.primary.logins.were_refused() && server.refuses_password().await
    }

    fn causes(&self) -> Vec<Cause> {
        self.writers.server.causes.lasting()
    }

    async fn now_ms(&self) -> Result<Option<i64>, Error> {
        let now = query_as("SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint");
        Ok(self.run::<(i64,)>(&self.readers, now).await?.pop().map(|(now,)| now))
    }

    async fn reach(&self) -> Result<(), Error> {
        let lent = self.readers.lend().await?;
        self.readers.put_back(lent);
        Ok(())
    }

    async fn record_change_times(&self) -> Result<(), Error> {
        self.add_change_times().await
    }

    async fn register(&self, namespace: &str, shard_count: u32) -> Result<u32, Error> {
        const REGISTER: &str = "INSERT INTO namespaces AS n VALUES ($1, $2) \
             ON CONFLICT (namespace) DO UPDATE SET shard_count = n.shard_count RETURNING shard_count";
        let statement = query_as(REGISTER).bind(namespace).bind(shard_count.cast_signed());
        let rows: Vec<(i32,)> = self.run(&self.writers, statement).await?;
        rows.first()
            .map(|(count,)| count.cast_unsigned())
            .ok_or_else(|| Error::Invalid("namespaces took no row".into()))
    }

    async fn acquire(&self, namespace: &str, fences: &[&Fence]) -> Result<Vec<Acquired>, Error> {
        // The statement returns a row for each fence. The first column is the count of writes, or NULL if the fence was
        // not recorded. The other columns are the shard's record as it was before.
        let lent = self.writers.lend().await?;
        let server = lent.backend().started;
        let statement = fenced(include_str!("acquire.sql"), namespace, fences);
        let rows: Vec<(Option<i64>, i64, String, i64)> = self.transfer_on(lent, &self.writers, statement, 0).await?;

        self.floors.clear();
        if fences.iter().any(|fence| fence.generation > 1) {
            // A generation above 1 means that the shard is acquired again after a failure. That failure may have been a
            // restore that removed the tables of effects, so check for them again.
            self.effects.doubt();
        }
        // Look for the tables of effects only after the acquisition. Until then, an earlier owner could still create
        // them and write to them.
        self.look_for(&self.effects).await?;

        let mut answers = Vec::new();
        for (fence, (writes, epoch, writer, generation)) in fences.iter().zip(rows) {
            let stored = columns::fence(fence.shard, (epoch, writer, generation));
            let answer = match writes {
                Some(writes) => {
                    self.acquired_on().insert(fence.shard, server);
                    Acquired::Yes { writes: writes.cast_unsigned(), previous_epoch: stored.epoch }
                }
                None if fence.may_replace(&stored) => Acquired::Locked,
                None => Acquired::Fenced(stored.epoch),
            };
            answers.push(answer);
        }
        Ok(answers)
    }

    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error> {
        let has_effects = self.is_there(&self.effects).await?;
        let fences = each(reads, |it| &it.fence);
        let (idempotency_keys, call_ids): (Vec<_>, Vec<_>) = reads.iter().map(|it| columns::wanted(&it.wanted)).unzip();
        let statement = fenced(&READ[usize::from(has_effects)], namespace, &fences)
            .bind(each(reads, |it| &*it.id.kind))
            .bind(each(reads, |it| &*it.id.key))
            .bind(idempotency_keys)
            .bind(each(reads, |it| i64::try_from(it.max_bytes).unwrap_or(i64::MAX)))
            .bind(call_ids);

        let bytes = reads.iter().map(|it| it.max_bytes).fold(0, usize::saturating_add);
        let Some(rows) = self.transfer_fenced(&fences, has_effects, &self.readers, statement, bytes).await? else {
            return Ok(vec![Found::OtherFence; reads.len()]);
        };
        let found = rows.into_iter().map(columns::found).collect::<Result<_, _>>();
        found.map_err(|why| Error::Invalid(format!("lives.logs: {why}")))
    }

    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        if writes.iter().any(|(_, commit)| commit.has_tasks()) {
            Box::pin(self.write_with_tasks(namespace, writes)).await
        } else {
            self.write_batch(namespace, writes).await
        }
    }

    async fn kinds(&self, namespace: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        let statement = query_as(columns::KINDS).bind(namespace).bind(i64::from(limit));
        Ok(self.run::<(String,)>(&self.readers, statement).await?.into_iter().map(|(kind,)| kind.into()).collect())
    }

    async fn keys(&self, namespace: &str, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        let statement = query_as(columns::KEYS).bind(namespace).bind(kind).bind(after).bind(i64::from(limit));
        Ok(self.run::<(String,)>(&self.readers, statement).await?.into_iter().map(|(key,)| key.into()).collect())
    }

    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error> {
        const ALARMS: &str = "SELECT g.shard, key, (extract(epoch FROM alarm_at) * 1000)::bigint, \
                 (extract(epoch FROM due) * 1000)::bigint, alarm_failures \
             FROM unnest($3::int[], $4::int[]) WITH ORDINALITY AS g (shard, most, n), LATERAL ( \
                 SELECT key, alarm_at, greatest(alarm_at, alarm_retry_at) AS due, alarm_failures FROM objects \
                 WHERE namespace = $1 AND kind = $2 AND shard = g.shard AND alarm_at IS NOT NULL ORDER BY due LIMIT g.most \
             ) a ORDER BY n, due";
        let statement = of_shards(ALARMS, namespace, kind, shards);
        Ok(self.run(&self.readers, statement).await?.into_iter().map(columns::alarm).collect())
    }

    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error> {
        let statement = of_shards(include_str!("latest_alarms.sql"), namespace, kind, shards).bind(now);
        Ok(self.run(&self.readers, statement).await?.into_iter().map(columns::alarm).collect())
    }

    async fn remove_expired_results(&self, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM results WHERE ctid = ANY (ARRAY( \
             SELECT ctid FROM results WHERE expires_at < now() ORDER BY expires_at LIMIT $1 FOR UPDATE SKIP LOCKED)) RETURNING 1";
        Ok(self.run::<()>(&self.writers, query_as(REMOVE).bind(i64::from(limit))).await?.len() as u64)
    }

    async fn remove_expired_outcomes(&self, limit: u32) -> Result<u64, Error> {
        self.remove_outcomes(limit).await
    }

    fn follow(&self, grants: watch::Receiver<Option<Timeline>>) {
        self.writers.server.history.follow(grants);
    }

    async fn find_effects(&self) -> Result<bool, Error> {
        self.look_for(&self.effects).await
    }

    fn has_effects(&self) -> bool {
        self.effects.was_seen()
    }

    async fn secret(&self, namespace: &str, change: SecretChange<'_>) -> Result<Option<String>, Error> {
        self.change_secret(namespace, change).await
    }
}
