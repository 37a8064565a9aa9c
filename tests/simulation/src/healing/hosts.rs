//! E1 and E4 in a cluster of followers at rest: what must come of a host that is unfit, lets go late, or refuses shards.

use super::{healed, stands_still, unserved, violated};
use crate::chaos::order;
use crate::cluster::{Cluster, EXECUTORS};
use crate::invariants::Violation;
use crate::process::Prepares;
use crate::world::{LEASE, shards};

/// An unfit host keeps its shards from others until it lets go, and gets its share back when it is fit.
pub fn unfit(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let host = EXECUTORS[0];
    cluster.trace.say(&format!("{host} is unfit and lets go late, and nothing else happens"));
    order(cluster, host, |orders| (orders.unfit, orders.lets_go_late) = (true, true));
    cluster.pass(LEASE + LEASE / 2)?;
    order(cluster, host, |orders| orders.lets_go_late = false);
    served_without(cluster, host)?;
    order(cluster, host, |orders| orders.unfit = false);
    healed(cluster, EXECUTORS.len(), LEASE).map(drop)
}

/// A host that refuses every shard is tried with one shard at a time, also by the next leader. It gets its share once it can load.
pub fn refusals(cluster: &mut Cluster<'_>) -> Result<(), Violation> {
    let host = EXECUTORS[0];
    cluster.trace.say(&format!("{host} refuses every shard, then the leader is deposed"));
    order(cluster, host, |orders| (orders.refused, orders.prepares) = (u16::MAX, Prepares::NotAtAll));
    cluster.pass(LEASE * 2)?;
    for deposed in [false, true] {
        if deposed {
            cluster.storage.depose(true);
        }
        let until = cluster.now() + LEASE * 2;
        while cluster.now() < until {
            if let unserved @ [_, _, ..] = unserved(cluster).as_slice() {
                return violated("E4", format!("trying {host} again has taken shards {unserved:?} out of service"));
            }
            cluster.step()?;
        }
    }
    order(cluster, host, |orders| orders.refused = 0);
    healed(cluster, EXECUTORS.len(), LEASE * 10)?;
    cluster.pass(LEASE)?;
    stands_still(cluster, LEASE)
}

/// Within a lease the others serve every shard, and then nothing moves.
fn served_without(cluster: &mut Cluster<'_>, host: &str) -> Result<(), Violation> {
    cluster.pass(LEASE)?;
    let processes = cluster.world.processes();
    let served = |shard| processes.iter().any(|process| process.host != host && process.admits(shard).is_some());
    match shards().find(|shard| !served(*shard)) {
        Some(shard) => violated("E4", format!("{host} cannot serve shard {shard}, and nobody else does")),
        None => stands_still(cluster, LEASE / 2),
    }
}
