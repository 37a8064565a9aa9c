//! The task that owns the working connection and does one job at a time.
//!
//! A job runs to its end even if its caller has stopped waiting. A lost connection is replaced, but a write may still
//! be under way on the old one. So each connection has a number, which every write compares with the cluster's row. A
//! new connection *joins* by storing its number there (see [`rows::rejoin`]). After that, the old connection's write
//! has either been committed or never will be.

use super::lock::{LockHandle, Title};
use super::{rows, setup};
use crate::cluster::jobs::{Job, Worker};
use crate::cluster::{Counters, Error, Transaction};
use crate::postgres::error::{hit_read_only, keeps_session};
use crate::postgres::schema::add_table;
use crate::postgres::{Failed, Server};
use crate::silence;
use leasehold_model::history::Entry;
use leasehold_model::state::ClusterState;
use leasehold_model::{ClusterName, Revision, ShardCount};
use sqlx::postgres::PgConnection;
use sqlx::{Connection, Row, query, query_scalar};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) struct Writer {
    server: Arc<Server>,
    cluster: ClusterName,
    lock: LockHandle,
    title: Title,
    /// The number of the current connection. Only the connection whose number is in the cluster's row may write.
    connection_number: i64,
    connection: Option<PgConnection>,
    /// Whether the cluster's row has the current connection's number.
    joined: bool,
    /// Whether the last connection was closed because it was read-only. If so, no write can still be under way on it.
    was_read_only: bool,
    /// Whether the table `records` is known to exist.
    has_records: bool,
}

/// Does the jobs until every sender is gone.
pub(super) async fn run(mut writer: Writer, counters: Arc<Counters>, mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        job.run_on(&mut writer, &counters).await;
    }

    // Close this connection before the lock is released, which happens when `writer` drops its handle.
    if let Some(connection) = writer.connection.take() {
        let _ = timeout(writer.server.timeouts().connect, connection.close()).await;
    }
}

impl Writer {
    pub(super) fn new(
        server: Arc<Server>,
        cluster: ClusterName,
        lock: LockHandle,
        title: Title,
        connection: PgConnection,
    ) -> Self {
        Self {
            server,
            cluster,
            lock,
            title,
            connection_number: 0,
            connection: Some(connection),
            joined: false,
            was_read_only: false,
            has_records: false,
        }
    }

    /// Confirms the lock and takes the connection out of `self`. It reconnects and joins first if that is needed.
    async fn connection(&mut self) -> Result<PgConnection, Error> {
        self.lock.confirm().await?;
        let place = format!("{}, table head", self.server.place);
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.reconnect().await?,
        };

        if !self.joined {
            self.check_timeline(&mut connection).await?;
            // Each attempt to join uses a new number. An earlier attempt whose answer was lost may have stored its
            // number, and must not be mistaken for this one.
            self.connection_number += 1;
            let join = rows::rejoin(self.title, self.connection_number);
            let joined = self.server.bounded(join.execute(&mut connection)).await;
            let joined = joined.map_err(|failed| self.server.failure(&place, &failed))?;
            if joined.rows_affected() == 0 {
                return Err(self.displaced());
            }
            self.joined = true;
        }
        Ok(connection)
    }

    /// Opens a new connection.
    ///
    /// Joining is a write. But if the last connection was closed because it was read-only, the new one takes over its
    /// number and skips the join. So the store can still be read while the primary refuses writes.
    ///
    /// A connection to a replica does not skip the join. The join fails there, which is intended, because a replica's
    /// reads may be stale.
    async fn reconnect(&mut self) -> Result<PgConnection, Error> {
        let server = &self.server;
        let keeps_number = std::mem::take(&mut self.was_read_only);
        self.joined = false;
        let mut fresh = server.connect().await.map_err(|failed| server.failure(&server.place, &failed))?.connection;
        setup::session(server, &mut fresh).await?;

        if keeps_number {
            self.check_timeline(&mut fresh).await?;
            let is_primary = server.bounded(query_scalar("SELECT NOT pg_is_in_recovery()").fetch_one(&mut fresh)).await;
            self.joined = is_primary.map_err(|failed| server.failure(&server.place, &failed))?;
        }
        Ok(fresh)
    }

    /// Gives up the lock if `connection` is on another timeline. The token alone would not reveal that: a promoted
    /// replica has a copy of the token, but not of the lock.
    async fn check_timeline(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let Some(own) = self.title.timeline else { return Ok(()) };
        let place = &self.server.place;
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

    /// Finds out why the condition of `write` failed, and returns that as an error.
    async fn refusal(&mut self, write: &Transaction) -> Error {
        let mut connection = match self.connection().await {
            Ok(connection) => connection,
            Err(error) => return error,
        };

        let asked = query("SELECT revision FROM head WHERE id = $1 AND owner = $2 AND writer = $3")
            .bind(self.title.id)
            .bind(self.title.owner)
            .bind(self.connection_number);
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
        let patience = self.server.timeouts().silence;
        let place = &self.server.place;
        let read = rows::read_state(&mut connection, &self.server, self.title, cluster, shard_count);
        let state = silence::timeout(patience, read).await;
        let state = state.unwrap_or_else(|_| Err(self.server.unwritten(place, &Failed::Silent(patience)).into()));

        // After an error a transaction may be open. Unless it is rolled back, the next job needs a fresh connection.
        let is_usable = match &state {
            Ok(_) => true,
            Err(Error::Incompatible(_)) => rows::end(&mut connection).await,
            Err(_) => false,
        };
        if is_usable {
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
        let statement = rows::write(&mut connection, self.title, self.connection_number, write);
        let written = self.server.bounded(statement).await;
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
