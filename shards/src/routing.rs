//! Keeps a copy of the routing table, for redirects. A stale table costs time and never correctness.

use crate::member::Member;
use futures::StreamExt;
use leasehold_model::error::CallError;
use leasehold_model::routing::{Pace, Update};
use leasehold_rpc::backoff::Backoff;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
const LIST_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// A manager without an application comes and goes without a change of the table.
const LIST_EVERY: Duration = Duration::from_secs(30);

/// Watches the leader's table. A watch ends with the leadership, the connection or a gap in its updates, and is then opened again.
pub(crate) async fn follow(member: &Member, managers: &Managers) -> Infallible {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut warned = false;
    loop {
        let watch = async {
            let mut updates = managers.watch_routing(Pace::Coalesced).await?;
            while let Some(update) = updates.next().await.transpose()? {
                take(member, managers, update.update())?;
                backoff.reset();
                warned = false;
            }
            Ok::<_, CallError>(())
        };
        if let Err(error) = watch.await
            && !std::mem::replace(&mut warned, true)
        {
            tracing::warn!(%error, "cannot watch the routing table; redirects use the last one");
        }
        // A manager that is too busy to register this host is not asked for tables as well.
        member.joined.wait().await;
        sleep(backoff.next(rand::random())).await;
    }
}

/// Has the leader list the other managers, through which the executor of a unit hands over if that unit is killed.
pub(crate) async fn follow_managers(member: &Member, managers: &Managers) -> Infallible {
    // A new unit's manager may be listed later than its executor, so one question for each change is not enough.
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

fn take(member: &Member, managers: &Managers, update: &Update) -> Result<(), CallError> {
    match update {
        Update::Table(routing) if routing.table.cluster != member.identity.cluster => {
            managers.pass_over();
            Err(CallError::Unreachable(format!("a manager of cluster {} answered", routing.table.cluster)))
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
