//! Probes each server of the URL on a new session, so that `status` can show its role and its problems.

use super::database::Database;
use crate::cause::Cause;
use crate::postgres::causes::{cause_of, find_lock};
use crate::postgres::durability::Durability;
use crate::postgres::error::{is_full, refused};
use crate::postgres::host::Host;
use crate::postgres::session::fetch_as_login;
use crate::postgres::vacuum::{VacuumBlocker, find_blocker};
use crate::postgres::{Failed, primary, within};
use sqlx::postgres::PgConnection;
use sqlx::{Connection, Row, raw_sql};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long the database may take to answer. It is short, because the command `status` must share its own timeout among
/// all managers.
pub(super) const DEADLINE: Duration = Duration::from_millis(800);
/// A failed probe is repeated this long after the probing began. The roster pings its own session at the same time, and
/// this leaves time for that answer to arrive.
const REPEAT_AFTER: Duration = Duration::from_millis(300);
/// How long each exchange of a login may take. It is below [`DEADLINE`], so that a pooler without a free connection
/// can be distinguished from a server that does not answer.
const DIAL_WITHIN: Duration = Duration::from_millis(750);

/// How one server answered.
#[derive(Clone)]
pub(super) struct Probe {
    pub endpoint: String,
    pub state: State,
    /// Why the server cannot be written to, if the cause is a known one.
    pub cause: Option<Cause>,
}

#[derive(Clone)]
pub(super) enum State {
    Writable(Writable),
    ReadOnly,
    /// The probe failed, but the election's open sessions work there.
    InUse,
    /// The election's open sessions work there, but the server is too slow to be probed in time.
    Slow,
    /// The server has no free connection, so its role is unknown.
    Full,
    /// The server has not answered within this time, so its role is unknown.
    Silent(Duration),
    Failed(String),
}

#[derive(Clone)]
pub(super) struct Writable {
    /// The server's start time, which shows whether two hosts are the same server.
    pub started: String,
    pub timeline: Option<u32>,
    /// Whether commits are stuck waiting for a synchronous replica.
    pub is_blocked: bool,
    /// Which session keeps a table from being written, and what to do about it.
    pub lock: Option<String>,
    /// Why a failover to one of its replicas can lose commits.
    pub loss: Option<Loss>,
    pub vacuum_blocker: Option<VacuumBlocker>,
}

#[derive(Clone)]
pub(super) enum Loss {
    NoSynchronousReplica,
    /// The server has a synchronous replica, but with this value of `synchronous_commit` the login does not wait for
    /// it.
    NotAwaited(String),
}

impl Probe {
    /// Probes `host`, twice if need be, until [`DEADLINE`] after `began`. If that fails, it waits for `pinged`, which
    /// ends once the election's open session has had its chance to answer.
    pub async fn of(database: &Database, host: &Host, began: Instant, pinged: impl Future<Output = ()>) -> Self {
        let endpoint = host.endpoint();
        let twice = async {
            match ask(database, host).await {
                Err(_) if began.elapsed() < DIAL_WITHIN => sleep_until(began + REPEAT_AFTER).await,
                answer => return answer,
            }
            ask(database, host).await
        };
        let answer = timeout_at(began + DEADLINE, twice).await.unwrap_or(Err(Failed::Silent(DEADLINE)));
        if answer.is_err() {
            pinged.await;
        }

        let cause = match &answer {
            Ok(State::ReadOnly) => Some(Cause::ReadOnly),
            Ok(_) => None,
            Err(failed) => cause_of(failed),
        };
        let state = match answer {
            Ok(state) => state,
            Err(Failed::Silent(DEADLINE)) if database.has_answered(&endpoint, began) => State::Slow,
            Err(_) if database.has_answered(&endpoint, began) => State::InUse,
            Err(failed) if is_full(&failed) => State::Full,
            Err(Failed::Silent(waited)) => State::Silent(waited),
            Err(failed) => State::Failed(failed.to_string()),
        };
        Self { endpoint, state, cause }
    }

    pub const fn writable(&self) -> Option<&Writable> {
        if let State::Writable(writable) = &self.state { Some(writable) } else { None }
    }
}

/// One attempt to probe `host`.
async fn ask(database: &Database, host: &Host) -> Result<State, Failed> {
    let server = &database.server;
    server.pooler.allow()?;
    let mut session = server.primary.dial(host, DIAL_WITHIN).await?;
    let role = server.primary.role(&mut session, DEADLINE).await?;

    let mut connection = session.connection;
    let state = match role {
        primary::Role::Writable(timeline) => State::Writable(examine(database, &mut connection, timeline).await?),
        primary::Role::ReadOnly => State::ReadOnly,
    };
    within(DEADLINE, connection.close()).await?;
    Ok(state)
}

/// Asks a writable server what blocks its writes or its vacuum, and whether a failover can lose commits.
async fn examine(
    database: &Database,
    connection: &mut PgConnection,
    timeline: Option<u32>,
) -> Result<Writable, Failed> {
    const COMMITS: &str = "SELECT pg_postmaster_start_time()::text, \
         EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '2 seconds')";
    const HAS_REPLICAS: &str = "SELECT EXISTS (SELECT FROM pg_stat_replication \
         FULL JOIN pg_replication_slots ON pid = active_pid WHERE slot_type IS DISTINCT FROM 'logical')";

    let commits = within(DEADLINE, fetch_as_login(connection, COMMITS)).await?;
    let (started, is_blocked) = commits.ok_or(Failed::Sql(sqlx::Error::RowNotFound))?;
    let durability = within(DEADLINE, Durability::of(connection)).await?;
    let lock = match within(DEADLINE, find_lock(connection)).await {
        Err(failed) if refused(&failed) => None,
        found => found?.as_ref().map(Failed::explained),
    };
    let vacuum_blocker = match within(DEADLINE, find_blocker(connection)).await {
        Err(failed) if refused(&failed) => None,
        found => found?,
    };

    let replicas = async { raw_sql(HAS_REPLICAS).fetch_one(&mut *connection).await?.try_get(0) };
    let has_replicas = match within(DEADLINE, replicas).await {
        // A server that hides its replicas may have some.
        Err(failed) if refused(&failed) => true,
        answer => answer? || database.server.host_count() > 1,
    };
    let loss = if !has_replicas || durability.waits_for_replica {
        None
    } else if durability.names_replicas {
        Some(Loss::NotAwaited(durability.synchronous_commit))
    } else {
        Some(Loss::NoSynchronousReplica)
    };
    Ok(Writable { started, timeline, is_blocked, lock, loss, vacuum_blocker })
}
