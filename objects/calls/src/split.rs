//! Notices that executors of one cluster keep their objects in different databases, which splits the data.
//!
//! An owner records the epoch of each shard before it serves that. So an executor that has shards for a while, none of which
//! is recorded in our database, writes elsewhere. Each executor looks only in its first minutes: a later one looks for itself.

use leasehold_model::message::RoutingTable;
use leasehold_model::{ExecutorId, ShardId};
use leasehold_objects_storage::{AnyShards, Storage};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The pause before each look. An executor must be unrecorded at two looks in a row.
const PAUSES: [Duration; 4] =
    [Duration::from_secs(5), Duration::from_secs(15), Duration::from_secs(40), Duration::from_secs(120)];

/// Logs the first such executor, and then returns.
pub(crate) async fn look(storage: Arc<Storage>, shards: AnyShards) {
    let Some(reach) = shards.reach() else { return };
    let ((store, namespace), (dialer, addresses)) = (storage.store(), reach.managers);
    let mut earlier = BTreeMap::new();
    for pause in PAUSES {
        sleep(pause).await;
        // The table is read first, so that the records are not older. Other log lines tell of a manager or a database that is away.
        let Ok(routing) = Managers::dial(dialer.clone(), &addresses).routing().await else { continue };
        let Ok(epochs) = store.epochs(namespace).await else { continue };
        let mut found = unrecorded(&routing.table, &epochs.into_iter().collect());
        found.retain(|_, (shard, _)| shards.lease(*shard).is_none());
        let lasting = routing
            .table
            .owners
            .iter()
            .find(|it| found.contains_key(&it.executor) && earlier.contains_key(&it.executor));
        if let Some(owner) = lasting {
            let (shard, epoch) = found[&owner.executor];
            return tracing::error!(
                executor = %owner.name,
                shard,
                epoch,
                namespace = &**namespace,
                "another executor has shards that our database of objects has no record of. Unless it is still loading them or \
                 cannot reach the database, its `store` or `namespace` differs, and objects lose their state when they move. \
                 Give all executors the same `store`; a SQLite file serves one machine, and needs an absolute path"
            );
        }
        earlier = found;
    }
}

/// The executors of which no shard is recorded under its present epoch, each with one such shard and that epoch.
fn unrecorded(table: &RoutingTable, recorded: &BTreeMap<u32, u64>) -> BTreeMap<ExecutorId, (u32, u64)> {
    let owned = || (0..).take(table.routes.len()).filter_map(|shard| Some((shard, table.owner(ShardId(shard))?)));
    let mut found = BTreeMap::from_iter(owned().map(|(shard, (owner, epoch))| (owner.executor, (shard, epoch.get()))));
    for (shard, (owner, epoch)) in owned() {
        if recorded.get(&shard).is_some_and(|recorded| *recorded >= epoch.get()) {
            found.remove(&owner.executor);
        }
    }
    found
}
