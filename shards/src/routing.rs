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
use tokio::time::sleep;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Watches the leader's table. A watch ends with the leadership, the connection or a gap in its updates, and is then opened again.
pub(crate) async fn follow(member: &Member, managers: Managers) -> Infallible {
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    let mut warned = false;
    loop {
        let watch = async {
            let mut updates = managers.watch_routing(Pace::Coalesced).await?;
            while let Some(update) = updates.next().await.transpose()? {
                take(member, &managers, update.update())?;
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

fn take(member: &Member, managers: &Managers, update: &Update) -> Result<(), CallError> {
    match update {
        Update::Table(routing) if routing.table.cluster != member.identity.cluster => {
            managers.pass_over();
            Err(CallError::Unreachable(format!("a manager of cluster {} answered", routing.table.cluster)))
        }
        Update::Table(routing) => {
            member.set_routing(routing.clone());
            Ok(())
        }
        Update::Failures(_) => Ok(()),
        Update::Difference(difference) => member
            .change_routing(difference)
            .map_err(|invalid| CallError::Unknown(format!("the answer is not usable: {invalid}"))),
    }
}
