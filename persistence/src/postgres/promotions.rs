//! Watches each host of the URL for a promotion. Sessions on a former primary would not notice one.

use super::primary::Role;
use super::{Failed, Server, within};
use sqlx::Connection;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// How often a replica is asked, on a session that stays open.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// The pause before a host is tried again that could not be asked.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How often a writable host is connected to again, because its name may lead to another server by then.
const RECONNECT_EVERY: Duration = Duration::from_secs(2);
/// The same if it refuses to tell its timeline. It logs each refusal.
const RECONNECT_AFTER_REFUSAL: Duration = Duration::from_secs(60);

/// Keeps [`Server::primary`] current until the returned tasks are dropped.
pub(crate) fn watch(server: &Arc<Server>, runtime: &Handle) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for index in 0..server.host_count() {
        tasks.spawn_on(watch_host(Arc::clone(server), index), runtime);
    }
    tasks
}

async fn watch_host(server: Arc<Server>, index: usize) {
    loop {
        let pause = match wait_until_writable(&server, index).await {
            Ok(Some(_)) => RECONNECT_EVERY,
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

async fn wait_until_writable(server: &Server, index: usize) -> Result<Option<u32>, Failed> {
    let (address, limit) = (server.address().await, server.timeouts().connect);
    let mut session = server.primary.dial(&address.hosts[index], address.connect_timeout.unwrap_or(limit)).await?;
    loop {
        match server.primary.role(&mut session, limit).await? {
            Role::ReadOnly => sleep(ASK_EVERY).await,
            Role::Writable(timeline) => return within(limit, session.connection.close()).await.map(|()| timeline),
        }
    }
}
