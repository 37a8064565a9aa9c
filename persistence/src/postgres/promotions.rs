//! Watches each host of the URL for a promotion. Sessions on a former primary would not notice one.

use super::primary::Role;
use super::{Failed, Server, within};
use sqlx::Connection;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How closely the hosts are watched.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// How often a replica is asked, on a session that stays open.
    ask: Duration,
    /// How often a writable host is connected to again, because its name may lead to another server by then.
    reconnect: Duration,
}

pub(crate) const MANAGER: Pace = Pace { ask: Duration::from_millis(200), reconnect: Duration::from_secs(2) };
/// Executors ask less often, because there may be many of them, and their grants also tell them of a promotion.
pub(crate) const EXECUTOR: Pace = Pace { ask: Duration::from_millis(500), reconnect: Duration::from_secs(30) };

/// A standby manager waits this much longer before it reconnects to a writable host, as long as it has a stream from
/// the leader. The leader watches for promotions during that time.
const RECONNECT_BESIDE_LEADER: Duration = Duration::from_secs(30);
/// The pause after an attempt to ask a host has failed.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How often to reconnect to a host that refuses to tell its timeline. The interval is long, because the server logs
/// each refusal.
const RECONNECT_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// Keeps [`Server::primary`] current until the returned tasks are dropped.
pub(crate) fn watch(server: &Arc<Server>, runtime: &Handle, pace: Pace) -> JoinSet<()> {
    watch_unless(server, runtime, pace, &watch::channel(false).1)
}

/// As [`watch()`], but it seldom reconnects to a writable host while `leader_watches` is true. The leader does the
/// watching then, and resigns if it finds a promotion.
pub(crate) fn watch_unless(
    server: &Arc<Server>,
    runtime: &Handle,
    pace: Pace,
    leader_watches: &watch::Receiver<bool>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for index in 0..server.host_count() {
        tasks.spawn_on(watch_host(Arc::clone(server), index, pace, leader_watches.clone()), runtime);
    }
    tasks
}

async fn watch_host(server: Arc<Server>, index: usize, pace: Pace, mut leader_watches: watch::Receiver<bool>) {
    loop {
        let pause = match wait_until_writable(&server, index, pace).await {
            Ok(Some(_)) => {
                sleep(pace.reconnect).await;
                timeout(RECONNECT_BESIDE_LEADER, leader_watches.wait_for(|it| !it)).await.ok();
                continue;
            }
            Ok(None) => RECONNECT_AFTER_REFUSAL,
            Err(failed) => {
                // `status` reports the host.
                tracing::debug!(place = server.place, index, error = %failed, "a host could not be asked for its timeline");
                RETRY_AFTER
            }
        };
        sleep(pause).await;
    }
}

/// Polls the host at `index` until it accepts writes. Returns its timeline, unless it refuses to tell that.
async fn wait_until_writable(server: &Server, index: usize, pace: Pace) -> Result<Option<u32>, Failed> {
    server.pooler.allow()?;
    let address = server.address().await;
    let limit = server.timeouts().connect;
    let mut session = server.primary.dial(&address.hosts[index], address.connect_timeout.unwrap_or(limit)).await?;
    loop {
        match server.primary.role(&mut session, limit).await? {
            Role::ReadOnly => sleep(pace.ask).await,
            Role::Writable(timeline) => return within(limit, session.connection.close()).await.map(|()| timeline),
        }
    }
}
