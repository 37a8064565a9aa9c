//! The task that owns the working connection and does one job at a time.
//!
//! A job once begun is done to its end, whether or not anybody still waits for its answer. A connection that is lost is made
//! anew, and the cluster's row is told so before anything else is asked on it (see [`rows::REJOIN`]): what may still be under way on
//! the old one has landed by then, or never will.

use super::lock::{LockHandle, Title};
use super::{rows, setup};
use crate::cluster::jobs::{Job, Worker};
use crate::cluster::{Counters, Error, Transaction};
use crate::postgres::error::{hit_read_only, keeps_session};
use crate::postgres::schema::add_table;
use crate::postgres::{Failed, Server};
use leasehold_model::history::Entry;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use sqlx::postgres::PgConnection;
use sqlx::{Connection, Row, query, query_scalar};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Reading the whole state is several answers; each batch of rows would be too fine a measure.
const LOADING: u32 = 3;

struct Writer {
    server: Arc<Server>,
    cluster: ClusterName,
    lock: LockHandle,
    title: Title,
    /// Counts connections: which of them may write.
    writer: i64,
    connection: Option<PgConnection>,
    /// Whether the cluster's row knows the connection.
    joined: bool,
    /// Whether the last connection was closed for being read-only, so that nothing can be under way on it.
    was_read_only: bool,
    /// Whether the table `records` is known to exist.
    has_records: bool,
}

/// Does the jobs until every sender is gone.
pub(super) async fn run(
    (server, cluster): (Arc<Server>, ClusterName),
    connection: PgConnection,
    title: Title,
    (lock, counters): (LockHandle, Arc<Counters>),
    mut jobs: mpsc::Receiver<Job>,
) {
    let connection = Some(connection);
    let mut writer = Writer {
        server,
        cluster,
        lock,
        title,
        writer: 0,
        connection,
        joined: false,
        was_read_only: false,
        has_records: false,
    };
    while let Some(job) = jobs.recv().await {
        job.done_by(&mut writer, &counters).await;
    }
    // The lock goes after this connection: its handle is dropped with the writer.
    if let Some(connection) = writer.connection.take() {
        let _ = timeout(writer.server.timeouts().connect, connection.close()).await;
    }
}

impl Writer {
    /// Takes the connection out, made anew if it was given up, and known to the cluster's row.
    async fn connection(&mut self) -> Result<PgConnection, Error> {
        self.lock.confirm().await?;
        let place = format!("{}, table head", self.server.place);
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.reconnect().await?,
        };
        if !self.joined {
            self.check_timeline(&mut connection).await?;
            // Counted up before it is tried: a rejoining whose answer was lost must not be taken for this one.
            self.writer += 1;
            let join = query(rows::REJOIN).bind(self.title.id).bind(self.title.owner).bind(self.writer);
            let joined = self.server.bounded(join.execute(&mut connection)).await;
            let joined = joined.map_err(|failed| self.server.failure(&place, &failed))?;
            if joined.rows_affected() == 0 {
                return Err(self.displaced());
            }
            self.joined = true;
        }
        Ok(connection)
    }

    /// After a read-only connection the new one takes its number, so that the store can be read while the primary refuses writes.
    /// One on a replica does not: it must fail to rejoin, because its reads may be stale.
    async fn reconnect(&mut self) -> Result<PgConnection, Error> {
        let (server, takes_number) = (&self.server, std::mem::take(&mut self.was_read_only));
        self.joined = false;
        let mut fresh = server.connect().await.map_err(|failed| server.failure(&server.place, &failed))?.connection;
        setup::session(server, &mut fresh).await?;
        if takes_number {
            self.check_timeline(&mut fresh).await?;
            let is_primary = server.bounded(query_scalar("SELECT NOT pg_is_in_recovery()").fetch_one(&mut fresh)).await;
            self.joined = is_primary.map_err(|failed| server.failure(&server.place, &failed))?;
        }
        Ok(fresh)
    }

    /// A promoted replica has this owner's token too, but not its lock.
    async fn check_timeline(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let (Some(own), place) = (self.title.timeline, &self.server.place) else { return Ok(()) };
        match self.server.timeline(connection).await? {
            Some(found) if found == own => Ok(()),
            Some(found) => Err(self.lock.end(format!("{place}: the server is on timeline {found}, the lock on {own}"))),
            None => Err(self.lock.end(format!("{place}: the server does not tell whether it is on timeline {own}"))),
        }
    }

    fn displaced(&self) -> Error {
        Error::NotOwner(format!(
            "{}: its row in table head is gone, or says that another manager took over",
            self.server.place
        ))
    }

    /// Keeps the connection after an answer, or after an error that left it usable.
    fn keep<T>(&mut self, connection: PgConnection, answer: Result<T, Failed>) -> Result<T, Failed> {
        self.was_read_only = answer.as_ref().is_err_and(hit_read_only);
        if keeps_session(&answer) {
            self.connection = Some(connection);
        }
        answer
    }

    /// Why the condition of `write` did not hold. Nothing was written.
    async fn refusal(&mut self, write: &Transaction) -> Error {
        let mut connection = match self.connection().await {
            Ok(connection) => connection,
            Err(error) => return error,
        };
        let asked = query("SELECT revision FROM head WHERE id = $1 AND owner = $2 AND writer = $3")
            .bind(self.title.id)
            .bind(self.title.owner)
            .bind(self.writer);
        let answer = self.server.bounded(asked.fetch_all(&mut connection)).await;
        let place = format!("{}, table head", self.server.place);
        let found = self
            .keep(connection, answer)
            .and_then(|rows| rows.first().map(|row| row.try_get::<i64, _>(0)).transpose().map_err(Failed::Sql));
        match found {
            Ok(Some(found)) => {
                Error::Conflict { expected: write.expected, found: Revision(u64::try_from(found).unwrap_or(0)) }
            }
            Ok(None) => self.displaced(),
            Err(failed) => self.server.unwritten(&place, &failed).into(),
        }
    }
}

impl Worker for Writer {
    async fn load(&mut self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        let mut connection = self.connection().await?;
        let patience: Duration = self.server.timeouts().silence * LOADING;
        let place = &self.server.place;
        let state =
            timeout(patience, rows::read_state(&mut connection, &self.server, (self.title, cluster), shard_count))
                .await;
        let state = state.unwrap_or_else(|_| Err(self.server.unwritten(place, &Failed::Silent(patience)).into()));
        // After an error a transaction may be open: the next job takes a fresh connection.
        if state.is_ok() || matches!(state, Err(Error::Incompatible(_))) && rows::end(&mut connection).await {
            self.connection = Some(connection);
        }
        state
    }

    async fn history(&mut self, after: Revision) -> Result<Vec<Entry>, Error> {
        let mut connection = self.connection().await?;
        let page = self.server.bounded(rows::read_history(&mut connection, self.title, after)).await;
        self.keep(connection, page)
            .map_err(|failed| self.server.failure(&format!("{}, table history", self.server.place), &failed).into())
    }

    async fn outcome(&mut self, tag: u128) -> Result<bool, Error> {
        let mut connection = self.connection().await?;
        let place = format!("{}, table head", self.server.place);
        let asked =
            query("SELECT tag FROM head WHERE id = $1 AND owner = $2").bind(self.title.id).bind(self.title.owner);
        let answer = self.server.bounded(asked.fetch_all(&mut connection)).await;
        let found = self.keep(connection, answer).map_err(|failed| self.server.unwritten(&place, &failed))?;
        let Some(row) = found.first() else { return Err(self.displaced()) };
        let stored: Option<&[u8]> =
            row.try_get("tag").map_err(|error| self.server.unwritten(&place, &Failed::Sql(error)))?;
        Ok(stored.is_some_and(|stored| stored == tag.to_be_bytes()))
    }

    async fn commit(&mut self, write: &Transaction) -> Result<u64, Error> {
        if let Some(first) = write.changes.first.as_ref().filter(|head| head.cluster != self.cluster) {
            return Err(Error::Incompatible(format!("a head of cluster {} for {}", first.cluster, self.server.place)));
        }
        if !self.has_records && !write.records.is_empty() {
            let mut connection = self.connection().await?;
            let added = self.server.bounded(add_table(&mut connection, rows::RECORDS)).await;
            self.keep(connection, added)
                .map_err(|failed| self.server.unwritten(&format!("{}, table records", self.server.place), &failed))?;
            self.has_records = true;
        }
        let mut connection = self.connection().await?;
        let written = self.server.bounded(rows::write(&mut connection, (self.title, self.writer), write)).await;
        let rows = self.keep(connection, written).map_err(|failed| self.server.failed_write(&failed))?;
        if rows == 0 {
            return Err(self.refusal(write).await);
        }
        Ok(rows)
    }

    #[cfg(feature = "conformance")]
    async fn execute(&mut self, sql: String) -> Result<(), Error> {
        let mut connection = self.connection().await?;
        let done = self.server.bounded(sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).execute(&mut connection)).await;
        self.keep(connection, done)
            .map(drop)
            .map_err(|failed| self.server.unwritten(&self.server.place, &failed).into())
    }
}
