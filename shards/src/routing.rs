//! Keeps a copy of the routing table, for redirects. A stale table costs time and never correctness.

use crate::member::Member;
use futures::StreamExt;
use leasehold_model::error::CallError;
use leasehold_model::routing::Pace;
use leasehold_rpc::backoff::Backoff;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::routing;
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
            let mut tables = routing::tables(managers.watch_routing(Pace::Coalesced).await?);
            while let Some(routing) = tables.next().await.transpose()? {
                let table = &routing.table;
                if table.cluster != member.identity.cluster {
                    managers.pass_over();
                    return Err(CallError::Unreachable(format!("a manager of cluster {} answered", table.cluster)));
                }
                member.set_routing(routing);
                backoff.reset();
                warned = false;
            }
            Ok(())
        };
        if let Err(error) = watch.await
            && !std::mem::replace(&mut warned, true)
        {
            tracing::warn!(%error, "cannot watch the routing table; redirects use the last one");
        }
        sleep(backoff.next(rand::random())).await;
    }
}
