//! Keeps the executors of one cluster from storing their objects in different databases, which would split the data.
//!
//! An owner records the epoch of each shard in its database before it serves that shard. An executor is *unrecorded* if
//! our database has no such record for any of its shards. It then uses another database, or is still loading, or has no
//! objects.
//!
//! A *newcomer* is an executor that is starting. If all other owners are unrecorded, it sends them a read, which makes
//! them record a shard. If an owner answers and our database still has no record, that owner uses another database.
//!
//! Executors that start together have no shards to check yet. So each executor also checks the others during its first
//! minutes, and logs what it finds.

use crate::client::{Client, key_of_each_owner};
use crate::metrics::Metrics;
use crate::secret::Secret;
use crate::wire::Query;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_actors::extension::Reach;
use leasehold_model::message::RoutingTable;
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ExecutorId, ShardCount, ShardId};
use leasehold_objects_storage::{AnyShards, Database, Error, ObjectId, Storage, recorded_epochs};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause before each of the checks in the first minutes. An executor is reported if two checks in a row find it
/// unrecorded.
const PAUSES: [Duration; 4] =
    [Duration::from_secs(5), Duration::from_secs(15), Duration::from_secs(40), Duration::from_secs(120)];

/// How long a newcomer waits for the leader's routing table.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);
/// How long a newcomer waits for an owner to answer a read.
const OWNER_PATIENCE: Duration = Duration::from_secs(3);
/// How long a newcomer waits for the records of executors that have only just started.
const RECORD_PATIENCE: Duration = Duration::from_millis(100);
/// How many keys a newcomer reads. One is not enough, because its shard may be moving to the newcomer.
const ASKED_KEYS: u32 = 16;
const REMEDY: &str =
    "Give all executors the same `store`; a SQLite file serves one machine, and needs an absolute path";

/// Checks a newcomer's `database` against the owners in `cluster`. `own` is its id, once it has joined.
///
/// # Errors
/// It is proven that the owners use another database. A leader, owner or database that cannot be reached proves
/// nothing, and is logged elsewhere.
pub async fn refuse_other_store(
    database: &Database,
    cluster: Option<Reach>,
    own: Option<ExecutorId>,
) -> Result<(), Error> {
    let Some(reach) = cluster else { return Ok(()) };
    let namespace = Arc::from(database.settings().namespace.as_deref().unwrap_or(reach.cluster.as_str()));
    let Some(owner) = Box::pin(owner_elsewhere(database, &namespace, reach, own)).await else { return Ok(()) };
    Err(Error::InvalidField(format!(
        "store: the executor {owner} does not keep its objects in this database and the namespace {namespace:?}, so they would \
         lose their state here. {REMEDY}. To change it, stop all executors first"
    )))
}

/// The name of an owner that is proven to keep its objects in another database or namespace.
async fn owner_elsewhere(
    database: &Database,
    namespace: &Arc<str>,
    reach: Reach,
    own: Option<ExecutorId>,
) -> Option<String> {
    let store = database.store();
    let managers = Managers::dial(reach.managers.0.clone(), &reach.managers.1);
    let table = timeout(LEADER_PATIENCE, managers.routing()).await.ok()?.ok()?.table;
    let mut others = key_of_each_owner(&table);
    others.retain(|executor, _| Some(*executor) != own);

    let none_is_recorded = || async {
        let Ok(epochs) = recorded_epochs(store, namespace).await else { return false };
        let found = unrecorded(&table, &epochs.into_iter().collect());
        others.keys().all(|executor| found.contains_key(executor))
    };
    if others.is_empty() || !none_is_recorded().await {
        return None;
    }

    // Executors that have only just started record their shards in a moment.
    sleep(RECORD_PATIENCE).await;
    if !none_is_recorded().await {
        return None;
    }

    // An owner must record a shard before it answers a read of it.
    let client = &Client::new(None, Some(reach), Arc::new(Secret::of_executor(store, namespace)), Metrics::default());
    let mut answers = FuturesUnordered::new();
    let count = ShardCount::new(u32::try_from(table.routes.len()).ok()?).ok()?;
    for key in (0..ASKED_KEYS).map(|number| Arc::from(number.to_string())).chain(others.values().take(1).cloned()) {
        let owner = table.owner(shard_of_key(&key, count)).map(|(owner, _)| owner.executor);
        let Some(executor) = owner.filter(|executor| others.contains_key(executor)) else { continue };
        let object = ObjectId { kind: "leasehold".into(), key };
        answers.push(async move {
            (executor, client.query(object, Query::State { seen: None, cached: false }, OWNER_PATIENCE).await)
        });
    }

    while let Some((executor, answer)) = answers.next().await {
        // An owner with an unrelated database refuses our secret. An owner with a copy of our database answers, but
        // records its shard in that copy. Either way, our database still has no record.
        if matches!(answer, Ok(_) | Err(Error::BadSecret(_))) {
            if !none_is_recorded().await {
                return None;
            }
            return table.owners.iter().find(|it| it.executor == executor).map(|it| it.name.to_string());
        }
    }
    None
}

/// Checks the other executors during this executor's first minutes. Logs the first one that stays unrecorded, and then
/// returns.
pub(crate) async fn report_other_store(storage: Arc<Storage>, shards: AnyShards) {
    let Some(reach) = shards.reach() else { return };
    let (store, namespace) = storage.store();
    let (dialer, addresses) = reach.managers;

    let mut earlier = BTreeMap::new();
    for pause in PAUSES {
        sleep(pause).await;

        // The routing table is read first, so that the records are at least as new as the table. A manager or a
        // database that does not answer is logged elsewhere.
        let Ok(routing) = Managers::dial(dialer.clone(), &addresses).routing().await else { continue };
        let Ok(epochs) = recorded_epochs(store, namespace).await else { continue };
        let mut found = unrecorded(&routing.table, &epochs.into_iter().collect());
        found.remove(&shards.executor());

        let lasting = routing
            .table
            .owners
            .iter()
            .find(|it| found.contains_key(&it.executor) && earlier.contains_key(&it.executor));
        if let Some(owner) = lasting {
            let (shard, epoch) = found[&owner.executor];
            tracing::error!(
                executor = %owner.name,
                shard,
                epoch,
                namespace = &**namespace,
                "another executor has shards that our database of objects has no record of. Unless it is still loading them or \
                 cannot reach the database, its `store` or `namespace` differs, and objects lose their state when they move. \
                 {REMEDY}"
            );
            return;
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
