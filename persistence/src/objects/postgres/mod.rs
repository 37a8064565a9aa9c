//! Objects in PostgreSQL. Each call is one statement that commits by itself, so a frozen process keeps nothing locked.

use super::{
    Acquired, Alarm, Change, Error, Fence, Found, ObjectStore, RESULTS_KEPT_MS, Read, Write, Written, columns,
};
use crate::cluster::postgres::error::{Failed, code};
use crate::cluster::schema::migrator;
use crate::oplog;
use crate::oplog::postgres::Settings;
use crate::oplog::postgres::error::{Outcome, of_write, unwritten};
use crate::oplog::postgres::server::{Purpose, Schema, Server};
use crate::oplog::postgres::sessions::Sessions;
use crate::oplog::postgres::unsettled::Unsettled;
use async_trait::async_trait;
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::QueryAs;
use sqlx::{FromRow, Postgres, query_as};
use std::collections::HashSet;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

static OBJECTS: Schema = Schema {
    name: "leasehold_objects",
    lock: "leasehold object schema",
    application: "leasehold-objects",
    migrations: LazyLock::new(|| {
        migrator(&[(1, "objects", include_str!("../../../migrations/objects_postgres/0001_objects.sql"))])
    }),
};

/// Below a lease with witnesses, and short enough to look a lost answer up within the default deadline of a commit.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(3);
const SILENCE: Duration = Duration::from_secs(4);
const WRITERS: usize = 3;
const READERS: usize = 2;

type Statement<'a, T> = QueryAs<'a, Postgres, T, PgArguments>;

pub(super) struct PostgresObjectStore {
    writers: Sessions,
    readers: Sessions,
    unsettled: Arc<Unsettled>,
}

impl PostgresObjectStore {
    pub async fn open(url: &str) -> Result<Self, Error> {
        let settings = Settings { statement_timeout: STATEMENT_TIMEOUT, silence: SILENCE, ..Settings::default() };
        let server = Arc::new(Server::new(url, &OBJECTS, None, settings)?);
        let (opened, warnings) = server.open().await?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        let [writers, readers] =
            [WRITERS, READERS].map(|size| Sessions::new(Arc::clone(&server), size, Purpose::Lookups));
        for (sessions, (mut connection, backend)) in [&writers, &readers].into_iter().zip(opened) {
            server.set_up(&mut connection, Purpose::Lookups).await.map_err(|it| unwritten(&server.place, &it))?;
            sessions.add(connection, backend);
        }
        Ok(Self { writers, readers, unsettled: Arc::default() })
    }

    async fn run<T>(&self, sessions: &Sessions, statement: Statement<'_, T>) -> Result<Vec<T>, Error>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let mut lent = sessions.lend().await?;
        let answer = sessions.server.bounded(statement.fetch_all(&mut lent.session.connection)).await;
        // A lost session may keep records locked, and it takes up a connection at the server.
        if let Some(lost) = sessions.give_back(lent, &answer)
            && let Some(lost) = sessions.bury(lost).await
        {
            self.unsettled.watch(&sessions.server, lost, HashSet::new());
        }
        answer.map_err(|failed| failure(&sessions.server.place, &failed))
    }
}

fn failure(place: &str, failed: &Failed) -> Error {
    // A bad value, a constraint, a limit of the server, an exception in a user's trigger, a damaged row.
    const OF_ONE_ROW: [&str; 5] = ["22", "23", "54", "P0", "XX"];
    let is_of_one_row = code(failed).is_some_and(|code| OF_ONE_ROW.iter().any(|class| code.starts_with(class)));
    match of_write(place, failed) {
        Outcome::Unknown(error) => error.into(),
        Outcome::OneOfThem(_) | Outcome::Taken if is_of_one_row => Error::Invalid(failed.to_string()),
        Outcome::OneOfThem(_) | Outcome::Taken | Outcome::Locked => Error::Unavailable(format!("{place}: {failed}")),
    }
}

impl From<oplog::Error> for Error {
    fn from(error: oplog::Error) -> Self {
        match error {
            oplog::Error::Unavailable(why) => Self::Unavailable(why),
            oplog::Error::Unknown(why) => Self::Unknown(why),
            oplog::Error::Corrupt { place, what } => Self::Invalid(format!("{place}: {what}")),
            oplog::Error::Invalid(_) | oplog::Error::Fenced { .. } | oplog::Error::IndexConflict { .. } => {
                Self::Invalid(error.to_string())
            }
        }
    }
}

/// One value of each of `rows`, to be bound as an array.
fn each<'a, R, T>(rows: &[&'a R], value: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().copied().map(value).collect()
}

/// A statement whose first five parameters are the namespace and the fences.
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
        .bind(each(fences, |it| it.generation.cast_signed()))
}

/// The action, time and failures of write.sql.
const fn action(change: &Change) -> (&'static str, Option<i64>, i32) {
    match *change {
        Change::Keep => ("keep", None, 0),
        Change::Save { alarm, .. } => ("save", alarm.flatten(), 0),
        Change::Delete => ("delete", None, 0),
        Change::Postpone { until, failures } => ("postpone", Some(until), failures.cast_signed()),
    }
}

#[async_trait]
impl ObjectStore for PostgresObjectStore {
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
        let rows = self.run(&self.writers, fenced(include_str!("acquire.sql"), namespace, fences)).await?;
        let judge = |(fence, (is_taken, epoch, writer, generation)): (&&Fence, (bool, i64, String, i64))| {
            let (epoch, generation) = (epoch.cast_unsigned(), generation.cast_unsigned());
            match (is_taken, fence.may_replace(&Fence { shard: fence.shard, epoch, writer: writer.into(), generation }))
            {
                (true, _) => Acquired::Yes,
                (false, true) => Acquired::Locked,
                (false, false) => Acquired::Fenced(epoch),
            }
        };
        Ok(fences.iter().zip(rows).map(judge).collect())
    }

    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error> {
        let statement = fenced(include_str!("read.sql"), namespace, &each(reads, |it| &it.fence))
            .bind(each(reads, |it| &*it.id.kind))
            .bind(each(reads, |it| &*it.id.key))
            .bind(each(reads, |it| it.idempotency_key.as_deref()))
            .bind(each(reads, |it| i64::try_from(it.max_bytes).unwrap_or(i64::MAX)));
        Ok(self.run(&self.readers, statement).await?.into_iter().map(columns::found).collect())
    }

    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        let (commits, changes) = (each(writes, |(_, commit)| commit), each(writes, |(_, commit)| &commit.change));
        let statement = fenced(include_str!("write.sql"), namespace, &each(writes, |(fence, _)| fence))
            .bind(each(&commits, |it| &*it.id.kind))
            .bind(each(&commits, |it| &*it.id.key))
            .bind(each(&commits, |it| it.version.cast_signed()))
            .bind(each(&changes, |it| action(it).0))
            .bind(each(&changes, columns::json))
            .bind(each(&changes, columns::bytes))
            .bind(each(&changes, |it| it.alarm().is_some()))
            .bind(each(&changes, |it| action(it).1))
            .bind(each(&changes, |it| action(it).2))
            .bind(each(&commits, |it| it.result.as_ref().map(|(key, _)| &**key)))
            .bind(each(&commits, |it| it.result.as_ref().map(|(_, result)| &**result)))
            .bind(RESULTS_KEPT_MS);
        let written = |(outcome,): (String,)| match outcome.as_str() {
            "applied" => Written::Applied,
            "conflict" => Written::Conflict,
            "locked" => Written::Locked,
            _ => Written::OtherFence,
        };
        Ok(self.run(&self.writers, statement).await?.into_iter().map(written).collect())
    }

    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error> {
        const ALARMS: &str = "SELECT g.shard, key, (extract(epoch FROM alarm_at) * 1000)::bigint, \
                 (extract(epoch FROM due) * 1000)::bigint, alarm_failures \
             FROM unnest($3::int[], $4::int[]) WITH ORDINALITY AS g (shard, most, n), LATERAL ( \
                 SELECT key, alarm_at, greatest(alarm_at, alarm_retry_at) AS due, alarm_failures FROM objects \
                 WHERE namespace = $1 AND kind = $2 AND shard = g.shard AND alarm_at IS NOT NULL ORDER BY due LIMIT g.most \
             ) a ORDER BY n, due";
        let (shards, limits): (Vec<_>, Vec<_>) =
            shards.iter().map(|it| (it.0.cast_signed(), it.1.cast_signed())).unzip();
        let statement = query_as(ALARMS).bind(namespace).bind(kind).bind(shards).bind(limits);
        Ok(self.run(&self.readers, statement).await?.into_iter().map(columns::alarm).collect())
    }

    async fn remove_expired_results(&self, limit: u32) -> Result<u64, Error> {
        const REMOVE: &str = "DELETE FROM results WHERE ctid = ANY (ARRAY( \
             SELECT ctid FROM results WHERE expires_at < now() ORDER BY expires_at LIMIT $1 FOR UPDATE SKIP LOCKED)) RETURNING 1";
        Ok(self.run::<()>(&self.writers, query_as(REMOVE).bind(i64::from(limit))).await?.len() as u64)
    }
}
