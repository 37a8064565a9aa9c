//! Asks the servers of the URL what they are, for `status`.

use super::database::Database;
use crate::cause::Cause;
use crate::postgres::causes::{cause_of, find_lock};
use crate::postgres::durability::Durability;
use crate::postgres::error::{is_full, refused};
use crate::postgres::host::Host;
use crate::postgres::session::fetch_as_login;
use crate::postgres::{Failed, primary, within};
use sqlx::{Connection, Row, raw_sql};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long the database may take to answer. `status` divides its time among all managers, so this is short.
pub(super) const DEADLINE: Duration = Duration::from_millis(800);
/// When a probe that failed is repeated, from its start. The roster's session has answered by then.
const REPEAT_AFTER: Duration = Duration::from_millis(300);
/// It ends before the deadline, so that a full pooler is told from silence.
const DIAL_WITHIN: Duration = Duration::from_millis(750);

/// How one server answered.
#[derive(Clone)]
pub(super) struct Probe {
    pub endpoint: String,
    pub state: State,
    /// Why the probe could not write there, if that has a name.
    pub cause: Option<Cause>,
}

#[derive(Clone)]
pub(super) enum State {
    Writable(Writable),
    ReadOnly,
    /// The probe failed, but the election's open sessions work there.
    InUse,
    /// It has no free connection, so its role is unknown.
    Full,
    Failed(String),
}

#[derive(Clone)]
pub(super) struct Writable {
    /// Its start time, which tells two servers from two names of one.
    pub started: String,
    pub timeline: Option<u32>,
    /// Whether its commits wait for a synchronous replica.
    pub is_blocked: bool,
    /// Who keeps a table from being written, and the cure.
    pub lock: Option<String>,
    /// Why a failover to one of its replicas can lose commits.
    pub loss: Option<Loss>,
}

#[derive(Clone)]
pub(super) enum Loss {
    NoSynchronousReplica,
    /// It has one, but the login has this value of `synchronous_commit`.
    NotAwaited(String),
}

impl Probe {
    /// Ends within [`DEADLINE`] of `began`.
    pub async fn of(database: &Database, host: &Host, began: Instant) -> Self {
        let endpoint = host.endpoint();
        let twice = async {
            match ask(database, host).await {
                Err(_) if began.elapsed() < DIAL_WITHIN => sleep_until(began + REPEAT_AFTER).await,
                answer => return answer,
            }
            ask(database, host).await
        };
        let answer = timeout_at(began + DEADLINE, twice).await.unwrap_or(Err(Failed::Silent(DEADLINE)));
        let cause =
            answer.as_ref().map_or_else(cause_of, |it| matches!(it, State::ReadOnly).then_some(Cause::ReadOnly));
        let state = match answer {
            Ok(state) => state,
            Err(_) if database.has_answered(&endpoint, began) => State::InUse,
            Err(failed) if is_full(&failed) => State::Full,
            Err(failed) => State::Failed(failed.to_string()),
        };
        Self { endpoint, state, cause }
    }

    pub const fn writable(&self) -> Option<&Writable> {
        if let State::Writable(writable) = &self.state { Some(writable) } else { None }
    }
}

async fn ask(database: &Database, host: &Host) -> Result<State, Failed> {
    const COMMITS: &str = "SELECT pg_postmaster_start_time()::text, \
         EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '2 seconds')";
    const HAS_REPLICAS: &str = "SELECT EXISTS (SELECT FROM pg_stat_replication \
         FULL JOIN pg_replication_slots ON pid = active_pid WHERE slot_type IS DISTINCT FROM 'logical')";
    let server = &database.server;
    server.pooler.allow()?;
    let mut session = server.primary.dial(host, DIAL_WITHIN).await?;
    let (role, mut connection) = (server.primary.role(&mut session, DEADLINE).await?, session.connection);
    let mut state = State::ReadOnly;
    if let primary::Role::Writable(timeline) = role {
        let commits = within(DEADLINE, fetch_as_login(&mut connection, COMMITS)).await?;
        let (started, is_blocked) = commits.ok_or(Failed::Sql(sqlx::Error::RowNotFound))?;
        let durability = within(DEADLINE, Durability::of(&mut connection)).await?;
        let lock = match within(DEADLINE, find_lock(&mut connection)).await {
            Err(failed) if refused(&failed) => None,
            found => found?.as_ref().map(Failed::explained),
        };
        let replicas = async { raw_sql(HAS_REPLICAS).fetch_one(&mut connection).await?.try_get(0) };
        let has_replicas = match within(DEADLINE, replicas).await {
            // A server that hides its replicas may have some.
            Err(failed) if refused(&failed) => true,
            answer => answer? || server.host_count() > 1,
        };
        let loss = match durability {
            _ if !has_replicas || durability.waits_for_replica => None,
            Durability { names_replicas: true, synchronous_commit, .. } => Some(Loss::NotAwaited(synchronous_commit)),
            Durability { names_replicas: false, .. } => Some(Loss::NoSynchronousReplica),
        };
        state = State::Writable(Writable { started, timeline, is_blocked, lock, loss });
    }
    within(DEADLINE, connection.close()).await.map(|()| state)
}
