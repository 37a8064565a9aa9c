//! Keeps a copy of the routing table, so that a refused call can be redirected to the shard's owner.
//!
//! The leader streams a whole table and then its differences. A stale table costs time and never correctness.

use crate::member::Member;
use futures::StreamExt;
use leasehold_model::backoff::Backoff;
use leasehold_model::error::CallError;
use leasehold_model::routing::{Pace, Update};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The shortest and the longest pause before a watch is opened again.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The first pause between two requests for the list of managers.
const LIST_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// The longest such pause. The list is polled even while the routing table does not change, because a manager that runs
/// without an application can start or stop without affecting the table.
const LIST_EVERY: Duration = Duration::from_secs(30);

/// Watches the leader's table. A watch ends with the leadership, the connection or a gap in its updates, and is then opened again.
pub(crate) async fn follow(member: &Member, managers: &Managers) -> Infallible {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut warned = false;
    loop {
        let watch = async {
            let mut updates = managers.watch_routing(Pace::Coalesced).await?;
            while let Some(update) = updates.next().await.transpose()? {
                apply_update(member, managers, update.update())?;
                backoff.reset();
                warned = false;
            }
            Ok::<_, CallError>(())
        };
        if let Err(error) = watch.await
            && !warned
        {
            warned = true;
            tracing::warn!(%error, "cannot watch the routing table; redirects use the last one");
        }

        // Try again only once registered: a manager that is too busy to register this process should not be asked
        // for tables as well.
        member.joined.wait().await;
        sleep(backoff.next(rand::random())).await;
    }
}

/// Keeps the list of managers current, by asking the leader. An executor under `shard-manager up` dials the manager
/// that runs inside that `up` process. If `up` is killed, the executor must know other managers, so that it can still
/// hand its shards over.
pub(crate) async fn follow_managers(member: &Member, managers: &Managers) -> Infallible {
    // A new unit's manager may be listed later than its executor. So after each change, ask repeatedly with growing
    // pauses.
    let mut backoff = Backoff::new(LIST_AGAIN_AFTER, LIST_EVERY);
    loop {
        if timeout(backoff.next(rand::random()), member.executors_changed.notified()).await.is_ok() {
            backoff.reset();
        }
        if let Err(error) = managers.list_managers().await {
            tracing::debug!(%error, "no leader has listed the managers; the last list stays");
        }
    }
}

/// Applies one update of the watch. An error ends the watch.
fn apply_update(member: &Member, managers: &Managers, update: &Update) -> Result<(), CallError> {
    match update {
        Update::Table(routing) if routing.table.cluster != member.identity.cluster => {
            managers.pass_over();
            Err(CallError::unreachable(format!("a manager of cluster {} answered", routing.table.cluster)))
        }
        Update::Table(routing) => {
            member.set_routing(routing.clone());
            member.executors_changed.notify_one();
            Ok(())
        }
        Update::Failures(_) => Ok(()),
        Update::Difference(difference) => {
            if !difference.owners.is_empty() {
                member.executors_changed.notify_one();
            }
            member
                .change_routing(difference)
                .map_err(|invalid| CallError::Unknown(format!("the answer is not usable: {invalid}")))
        }
    }
}
