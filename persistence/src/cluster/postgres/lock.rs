//! Ownership of the store: a session advisory lock, and the task that keeps the lock's connection.
//!
//! The lock lives as long as the server's session. So if a query on that connection says that the session holds the
//! lock, no other manager has taken over on that server. A lost connection is never replaced, because another manager
//! may have owned the store in between.

use crate::cluster::Error;
use crate::cluster::rows::signed;
use crate::postgres::error::{code, keeps_session, refused};
use crate::postgres::session::{fetch_as_login, literal};
use crate::postgres::{Server, within};
use leasehold_model::{ClusterName, Ttl};
use sqlx::postgres::{PgArguments, PgConnection};
use sqlx::query::Query;
use sqlx::{AssertSqlSafe, Connection, FromRow, Postgres, Row, query, query_scalar, raw_sql};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use uuid::Uuid;

/// The most requests that one query answers, and the capacity of their queue. Further callers wait for room.
const MAX_REQUESTS: usize = 1024;
/// The reason that callers get after the lock was released on purpose.
const RELEASED: &str = "the leadership was given up";

/// The proof of ownership that a manager gets when it takes over, and that its writes present.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Title {
    /// The id of the cluster's row in the table `head`.
    pub id: i32,
    /// The token of this takeover. Each write compares it with the one in the cluster's row.
    pub owner: [u8; 16],
    /// The timeline of the server that has the lock, or `None` if the server does not reveal it.
    pub timeline: Option<u32>,
    /// The identifier of the PostgreSQL system that this timeline belongs to.
    pub system: u64,
}

/// A row that an elected leader commits regularly, to show that its server is still the primary.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Heartbeat {
    pub title: Title,
    /// How long the owner may grant leases, counted from the start of this heartbeat.
    pub ttl: Ttl,
}

/// The text whose hash is the lock's key.
pub(crate) fn name(cluster: &ClusterName) -> String {
    format!("leasehold cluster {cluster}")
}

/// A token in hexadecimal digits, as SQL's `encode` writes it.
pub(crate) fn hex(token: [u8; 16]) -> String {
    Uuid::from_bytes(token).simple().to_string()
}

async fn key(server: &Server, cluster: &ClusterName, connection: &mut PgConnection) -> Result<i64, Error> {
    let key = query_scalar("SELECT hashtextextended($1, 0)").bind(name(cluster)).fetch_one(connection);
    server.bounded(key).await.map_err(|failed| server.unwritten(&server.place, &failed).into())
}

/// Takes the lock on `connection`, and returns its key. It waits up to the lock timeout, because the previous owner may
/// be just ending.
pub(super) async fn take(server: &Server, cluster: &ClusterName, connection: &mut PgConnection) -> Result<i64, Error> {
    let key = key(server, cluster, connection).await?;
    match server.bounded(query("SELECT pg_advisory_lock($1)").bind(key).execute(&mut *connection)).await {
        Ok(_) => Ok(key),
        // lock_not_available
        Err(failed) if code(&failed) == Some("55P03") => Err(held_by_another(server, cluster, connection, key).await),
        Err(failed) => Err(server.unwritten(&server.place, &failed).into()),
    }
}

/// Takes the lock and returns its key, or returns `None` if it is not free now.
pub(crate) async fn try_take(
    server: &Server,
    cluster: &ClusterName,
    connection: &mut PgConnection,
) -> Result<Option<i64>, Error> {
    let name = literal(&name(cluster));
    let take = format!("SELECT key, pg_try_advisory_lock(key) FROM hashtextextended({name}, 0) AS key");
    let take = async { FromRow::from_row(&raw_sql(AssertSqlSafe(take)).fetch_one(connection).await?) };
    let (key, is_taken): (i64, bool) =
        server.bounded(take).await.map_err(|failed| server.unwritten(&server.place, &failed))?;
    Ok(is_taken.then_some(key))
}

/// The error for a lock that another session holds. It describes that session with whatever details the server reveals.
async fn held_by_another(server: &Server, cluster: &ClusterName, connection: &mut PgConnection, key: i64) -> Error {
    // Look only in this database: the same key in another database is another lock.
    let find_session = format!(
        "SELECT a.pid, a.application_name, host(a.client_addr), \
         to_char(a.backend_start AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') \
         FROM pg_locks l JOIN pg_stat_activity a USING (pid) WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1 \
         AND a.datname = current_database() AND ((l.classid::bigint << 32) | l.objid::bigint) = '{key}' LIMIT 1"
    );
    let row = server.bounded(fetch_as_login(connection, &find_session)).await;
    let who = row.ok().flatten().map_or_else(
        || "another session".to_owned(),
        |(pid, name, host, since): (i32, Option<String>, Option<String>, Option<String>)| {
            let name = name.as_deref().unwrap_or("?");
            let since = since.as_deref().unwrap_or("?");
            format!("session {pid} ({name}) from {} since {since}", host.as_deref().unwrap_or("a local socket"))
        },
    );

    let stored = query("SELECT owner_address FROM head WHERE cluster = $1").bind(cluster.as_str());
    let stored = server.bounded(stored.fetch_optional(connection)).await.ok().flatten();
    let address = stored.and_then(|row| row.try_get::<Option<String>, _>(0).ok().flatten());
    let address = address.map_or(String::new(), |address| format!(", gRPC {address}"));

    let advice = "to run several managers, set leadership.standbys = true on all of them";
    Error::NotOwner(format!("{} is held by {who}{address}; {advice}", server.place))
}

/// Writes the token `owner` into the cluster's row. `connection` must hold the lock, and be on `timeline`.
///
/// From then on no write of an earlier owner succeeds, not even one that is still under way.
pub(crate) async fn take_over(
    server: &Server,
    cluster: &ClusterName,
    connection: &mut PgConnection,
    timeline: Option<u32>,
    owner: [u8; 16],
    address: Option<&str>,
) -> Result<Title, Error> {
    let cluster = literal(cluster.as_str());
    let token = hex(owner);
    let address = address.map_or_else(|| "NULL".to_owned(), literal);
    let take = raw_sql(AssertSqlSafe(format!(
        "INSERT INTO head (cluster, owner, writer, owner_address) VALUES ({cluster}, decode('{token}', 'hex'), 0, {address}) \
         ON CONFLICT (cluster) DO UPDATE \
         SET owner = excluded.owner, writer = excluded.writer, owner_address = excluded.owner_address RETURNING id"
    )));
    // Use `fetch_all`, because `fetch_one` may return before the commit.
    let take = async { take.fetch_all(&mut *connection).await?.pop().ok_or(sqlx::Error::RowNotFound)?.try_get(0) };
    let id = server.bounded(take).await;
    let id = id.map_err(|failed| server.unwritten(&format!("{}, table head", server.place), &failed))?;

    if timeline.is_none() {
        tracing::warn!(
            place = server.place,
            "the server does not tell its timeline, so a failover that loses commits is not noticed; \
             grant EXECUTE on pg_walfile_name(pg_lsn)"
        );
    }
    Ok(Title { id, owner, timeline, system: server.system(connection).await? })
}

/// A request to the lock's task to confirm the lock, and to commit the heartbeat if there is one.
type Request = (Option<Heartbeat>, oneshot::Sender<Result<(), Error>>);

/// A handle on the task that keeps the lock.
#[derive(Debug, Clone)]
pub(crate) struct LockHandle {
    requests: mpsc::Sender<Request>,
    /// Why the lock was lost, once it is.
    lost: Arc<OnceLock<String>>,
    confirmed: watch::Receiver<Instant>,
    task: Option<AbortHandle>,
}

impl LockHandle {
    /// A handle that behaves as if its lock had been released.
    pub fn released() -> Self {
        Self {
            requests: mpsc::channel(1).0,
            lost: Arc::new(OnceLock::from(RELEASED.to_owned())),
            confirmed: watch::channel(Instant::now()).1,
            task: None,
        }
    }

    /// Confirms that the lock is held, by a query that begins after this call.
    ///
    /// # Errors
    /// [`Error::NotOwner`] once the lock is lost. [`Error::Unavailable`] if the server could not tell.
    pub async fn confirm(&self) -> Result<(), Error> {
        self.ask(None).await
    }

    /// Commits `heartbeat` if the session holds the lock, and the cluster's row still has its token.
    ///
    /// # Errors
    /// As [`Self::confirm`].
    pub async fn beat(&self, heartbeat: Heartbeat) -> Result<(), Error> {
        self.ask(Some(heartbeat)).await
    }

    /// When the lock was taken, or last confirmed. A heartbeat confirms it too.
    pub fn confirmed_at(&self) -> Instant {
        *self.confirmed.borrow()
    }

    /// Whether the lock is known to be lost. This sends no query.
    pub fn is_lost(&self) -> bool {
        self.lost.get().is_some()
    }

    /// Drops the connection at once, even if a query is running on it or other handles exist.
    pub fn release(&self) {
        self.end(RELEASED.to_owned());
    }

    /// Releases the lock for the reason `why`. Returns the error that callers get from now on.
    pub fn end(&self, why: String) -> Error {
        self.lost.get_or_init(|| why);
        if let Some(task) = &self.task {
            task.abort();
        }
        self.lost()
    }

    async fn ask(&self, heartbeat: Option<Heartbeat>) -> Result<(), Error> {
        let (reply, answer) = oneshot::channel();
        if self.requests.send((heartbeat, reply)).await.is_err() {
            return Err(self.lost());
        }
        answer.await.unwrap_or_else(|_| Err(self.lost()))
    }

    fn lost(&self) -> Error {
        Error::NotOwner(
            self.lost.get().cloned().unwrap_or_else(|| "the task with the store's lock has ended".to_owned()),
        )
    }
}

/// The session that holds the lock, as the lock's task owns it.
struct LockSession {
    connection: PgConnection,
    key: i64,
    server: Arc<Server>,
    silence: Duration,
    lost: Arc<OnceLock<String>>,
    confirmations: watch::Sender<Instant>,
}

/// SQL that has a row if the asking session holds the lock $1.
const HELD: &str = "SELECT FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1 \
     AND pid = pg_backend_pid() AND ((classid::bigint << 32) | objid::bigint) = $1";

impl LockSession {
    async fn confirm(&mut self) -> Result<(), Error> {
        let otherwise = "the session does not hold the lock any more, although it lives; a pooler, or somebody by hand, has \
             released it";
        self.expect_row(query(HELD).bind(self.key), otherwise).await
    }

    /// Commits a heartbeat. It only reads the cluster's row in `head`, so that it does not wait for a long write.
    async fn beat(&mut self, Heartbeat { title, ttl }: Heartbeat) -> Result<(), Error> {
        let sql = format!(
            "INSERT INTO heartbeats (cluster, owner, number, ttl_ms, server) \
             SELECT id, owner, 1, $4, pg_postmaster_start_time() FROM head \
             WHERE id = $2 AND owner = $3 AND EXISTS ({HELD}) \
             ON CONFLICT (cluster) DO UPDATE SET owner = excluded.owner, number = heartbeats.number + 1, \
             ttl_ms = excluded.ttl_ms, server = excluded.server RETURNING 1"
        );
        let beat = query(AssertSqlSafe(sql)).bind(self.key).bind(title.id).bind(title.owner).bind(signed(ttl.as_ms()));
        let otherwise = "its row in table head is gone, or says that another manager took over; or the session does not \
             hold the lock any more";
        self.expect_row(beat, otherwise).await
    }

    /// Runs `statement`, whose row confirms the lock. If it returns none, the ownership is lost, and the text `otherwise`
    /// is reported as the reason.
    async fn expect_row(&mut self, statement: Query<'_, Postgres, PgArguments>, otherwise: &str) -> Result<(), Error> {
        if let Some(why) = self.lost.get() {
            return Err(Error::NotOwner(why.clone()));
        }

        let place = &self.server.place;
        let answer = within(self.silence, statement.fetch_all(&mut self.connection)).await;
        let is_kept = keeps_session(&answer);
        let why = match answer {
            Ok(rows) if rows.is_empty() => format!("{place}: {otherwise}"),
            Ok(_) => {
                self.confirmations.send_replace(Instant::now());
                return Ok(());
            }
            Err(failed) if is_kept => return Err(self.server.outage(place, &failed).into()),
            Err(failed) if refused(&failed) => format!("{place}: the session that held the lock is closed: {failed}"),
            Err(failed) => format!(
                "{place}: the session that held the lock has ended ({failed}); another manager may own the store by now"
            ),
        };

        tracing::error!(why, "the store's lock is lost");
        Err(Error::NotOwner(self.lost.get_or_init(|| why).clone()))
    }

    async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let mut waiting = Vec::new();
        // One query answers all plain confirmations that arrived before it began.
        while self.lost.get().is_none() && requests.recv_many(&mut waiting, MAX_REQUESTS).await > 0 {
            let mut confirmed: Option<Result<(), Error>> = None;
            // Answer the plain confirmations first, so that they do not wait for a heartbeat's commit.
            waiting.sort_by_key(|(heartbeat, _)| heartbeat.is_some());
            for (heartbeat, reply) in waiting.drain(..) {
                let answer = match (heartbeat, &confirmed) {
                    (Some(heartbeat), _) => self.beat(heartbeat).await,
                    (None, Some(answer)) => answer.clone(),
                    (None, None) => confirmed.insert(self.confirm().await).clone(),
                };
                // The caller may have stopped waiting.
                let _ = reply.send(answer);
            }
        }

        if self.lost.get().is_none() {
            // Close the session properly, so that the server frees the lock at once for the next owner.
            let _ = within(self.silence, self.connection.close()).await;
        }
    }
}

/// Starts the task that keeps `connection`, which must hold the lock.
///
/// The task ends when every handle is gone. It also ends as soon as a server is seen that accepts writes on a later
/// timeline than `timeline`. That means that there was a failover, and the lock is on the former primary.
pub(crate) fn spawn(
    server: &Arc<Server>,
    connection: PgConnection,
    key: i64,
    timeline: Option<u32>,
    silence: Duration,
) -> LockHandle {
    let (requests, received) = mpsc::channel(MAX_REQUESTS);
    let lost = Arc::<OnceLock<String>>::default();
    let place = server.place.clone();
    let (confirmations, confirmed) = watch::channel(Instant::now());
    let session =
        LockSession { connection, key, server: Arc::clone(server), silence, lost: Arc::clone(&lost), confirmations };

    let primary = server.primary.clone();
    let reason = Arc::clone(&lost);
    let replaced = async move {
        let why = format!("{place}: {}", primary.wait_until_replaced(timeline).await);
        tracing::error!(why, "the store's lock is on a former primary");
        reason.get_or_init(|| why);
    };

    let task = tokio::spawn(async move {
        tokio::select! {
            biased;
            () = replaced => {}
            () = session.run(received) => {}
        }
    });
    LockHandle { requests, lost, confirmed, task: Some(task.abort_handle()) }
}
