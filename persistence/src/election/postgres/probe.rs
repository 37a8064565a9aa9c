//! Asks the servers of the URL what they are, for `status`.

use super::database::Database;
use crate::cluster::postgres::error::{Failed, code, refused};
use crate::cluster::postgres::host::Host;
use crate::cluster::postgres::primary::{self, within};
use sqlx::{Connection, query_as, query_scalar};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long the database may take to answer. `status` divides its time among all managers, so this is short.
pub(super) const DEADLINE: Duration = Duration::from_millis(800);
/// When a probe that failed is repeated, from its start. The election has looked at its server again by then.
const REPEAT_AFTER: Duration = Duration::from_millis(300);
const TOO_MANY_CONNECTIONS: &str = "53300";

/// How one server answered.
#[derive(Clone)]
pub(super) struct Probe {
    pub endpoint: String,
    pub state: State,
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
    /// Whether it has replicas, and waits for none.
    pub can_lose_commits: bool,
}

impl Probe {
    /// Ends within [`DEADLINE`].
    pub async fn of(database: &Database, host: &Host) -> Self {
        let (began, endpoint) = (Instant::now(), host.endpoint());
        let twice = async {
            if let Ok(state) = ask(database, host).await {
                return Ok(state);
            }
            sleep_until(began + REPEAT_AFTER).await;
            ask(database, host).await
        };
        let state = match timeout_at(began + DEADLINE, twice).await.unwrap_or(Err(Failed::Silent(DEADLINE))) {
            Ok(state) => state,
            Err(_) if database.has_answered(&endpoint, began) => State::InUse,
            Err(failed) if code(&failed) == Some(TOO_MANY_CONNECTIONS) => State::Full,
            Err(failed) => State::Failed(failed.to_string()),
        };
        Self { endpoint, state }
    }

    pub const fn writable(&self) -> Option<&Writable> {
        if let State::Writable(writable) = &self.state { Some(writable) } else { None }
    }
}

async fn ask(database: &Database, host: &Host) -> Result<State, Failed> {
    const COMMITS: &str = "SELECT pg_postmaster_start_time()::text, current_setting('synchronous_standby_names') = '', \
         EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query_start < now() - interval '2 seconds')";
    const HAS_REPLICAS: &str = "SELECT EXISTS (SELECT FROM pg_stat_replication \
         FULL JOIN pg_replication_slots ON pid = active_pid WHERE slot_type IS DISTINCT FROM 'logical')";
    let server = &database.server;
    let mut connected = server.primary.dial(host, DEADLINE).await?;
    let (role, mut connection) = (server.primary.role(&mut connected, DEADLINE).await?, connected.connection);
    let mut state = State::ReadOnly;
    if let primary::Role::Writable(timeline) = role {
        let (started, is_asynchronous, is_blocked) =
            within(DEADLINE, query_as(COMMITS).fetch_one(&mut connection)).await?;
        let has_replicas = match within(DEADLINE, query_scalar(HAS_REPLICAS).fetch_one(&mut connection)).await {
            // A server that hides its replicas may have some.
            Err(failed) if refused(&failed) => true,
            answer => answer? || server.host_count() > 1,
        };
        let can_lose_commits = is_asynchronous && has_replicas;
        state = State::Writable(Writable { started, timeline, is_blocked, can_lose_commits });
    }
    within(DEADLINE, connection.close()).await.map(|()| state)
}
