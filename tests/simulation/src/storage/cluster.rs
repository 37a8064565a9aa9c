//! The manager's store over a connection.

use super::{Connection, Kind, Storage};
use crate::bugs::{self, Around};
use crate::world::{Event, lock};
use async_trait::async_trait;
use leasehold_model::state::{ClusterState, Executor, Head};
use leasehold_model::{ClusterName, Revision, ShardCount};
use leasehold_persistence::StateStore;
use leasehold_persistence::cluster::{Error, Transaction};
use leasehold_persistence::election::MemoryElections;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// One leadership's way to the store.
pub struct SimCluster {
    connection: Connection,
    inner: Arc<dyn StateStore>,
}

impl SimCluster {
    pub fn new(connection: Connection, inner: Arc<dyn StateStore>) -> Self {
        Self { connection, inner }
    }
}

const FAILS: super::Fails<Error> = (Error::Unavailable, Error::Unavailable);

/// What a successor takes for the stored state.
fn misread(storage: &Storage, state: ClusterState) -> ClusterState {
    if bugs::is(Around::StaleLoad) {
        let Some(mut older) = lock(&storage.previous).clone() else { return state };
        older.revision = state.revision;
        return older;
    }
    if !bugs::is(Around::LoadsByJoin) {
        return state;
    }
    let head = Head { cluster: state.cluster.clone(), shard_count: state.shard_count, revision: state.revision };
    let joined = state.executors().filter(|(id, _)| state.shards().any(|(_, row)| row.state.executor() == Some(*id)));
    let executors = joined.map(|(id, row)| (id, Executor::clone(row)));
    let shards = state.shards().map(|(shard, row)| (shard, *row));
    ClusterState::from_rows(head, shards, executors).expect("whoever has a shard is there")
}

fn report_commit(storage: &Storage, host: &str, write: &Transaction) {
    let stored = |server: Arc<MemoryElections>| Arc::new(server.data().peek().expect("something was just written"));
    let Some(former) = storage.former_primary(host) else {
        return storage.world.happen(Event::Committed { state: stored(storage.primary()) });
    };
    if !write.changes.moves.is_empty() {
        storage.world.reach("store: a former primary moved a shard");
    }
    storage.world.happen(Event::LostCommit { state: stored(former) });
}

#[async_trait]
impl StateStore for SimCluster {
    async fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        let (inner, cluster) = (Arc::clone(&self.inner), cluster.clone());
        let Connection { storage, host, .. } = self.connection.clone();
        let load = async move {
            let loaded = inner.load(&cluster, shard_count).await;
            if loaded.is_ok() {
                storage.world.happen(Event::TookOver { host });
            }
            loaded.map(|state| misread(&storage, state))
        };
        self.connection.call((Kind::Load, true), load, FAILS).await
    }

    /// No invariant is about the history, so it is not read again.
    async fn history(&self, _: Revision) -> Result<Vec<leasehold_model::history::Entry>, Error> {
        Ok(Vec::new())
    }

    fn keeps_records(&self) -> bool {
        true
    }

    async fn commit(&self, write: &Transaction) -> Result<(), Error> {
        let (inner, write) = (Arc::clone(&self.inner), write.clone());
        let Connection { storage, host, .. } = self.connection.clone();
        let commit = async move {
            if bugs::is(Around::StaleLoad) {
                *lock(&storage.previous) = storage.primary().data().peek();
            }
            let torn = storage.torn(&host, &write);
            let committed = match &torn {
                // As on etcd: records come last, and the next leader completes a write that changes quotas.
                Some(torn) if !write.records.excludes_older_managers => inner.commit(torn).await,
                Some(_) | None => inner.commit(&write).await,
            };
            match &committed {
                Ok(()) => report_commit(&storage, &host, &write),
                Err(Error::Conflict { .. }) => {
                    let why = format!("expected revision {}", write.expected);
                    storage.world.happen(Event::Misjudged { host: host.clone(), why });
                }
                Err(_) => {}
            }
            if torn.is_some() && committed.is_ok() {
                storage.world.reach("store: write torn");
                storage.world.says_ended(&host, "it died in the middle of a write".to_owned());
                std::future::pending::<()>().await;
            }
            committed
        };
        let committed = self.connection.call((Kind::Commit, true), commit, (Error::Unavailable, Error::Unknown));
        if bugs::is(Around::LookUpDoesNotSettle) {
            // Given up on after a moment, and still under way.
            let late = |_| Err(Error::Unknown("no answer yet".to_owned()));
            return timeout(Duration::from_millis(100), committed).await.unwrap_or_else(late);
        }
        committed.await
    }

    async fn outcome(&self, tag: u128) -> Result<bool, Error> {
        let (inner, world) = (Arc::clone(&self.inner), Arc::clone(&self.connection.storage.world));
        let outcome = async move {
            let outcome = inner.outcome(tag).await;
            if let Ok(there) = outcome {
                world.reach(if there { "unknown write: it was there" } else { "unknown write: it was not there" });
            }
            outcome
        };
        let ordered = !bugs::is(Around::LookUpDoesNotSettle);
        self.connection.call((Kind::Outcome, ordered), outcome, FAILS).await
    }

    async fn confirm_leadership(&self) -> Result<(), Error> {
        let inner = Arc::clone(&self.inner);
        if bugs::is(Around::ConfirmedByNobody) {
            return Ok(());
        }
        self.connection.call((Kind::Confirm, false), async move { inner.confirm_leadership().await }, FAILS).await
    }

    async fn timeline(&self) -> Result<Option<u32>, Error> {
        self.inner.timeline().await
    }

    async fn compact(&self, upto: Revision) -> Result<(), Error> {
        let inner = Arc::clone(&self.inner);
        self.connection.call((Kind::Outcome, true), async move { inner.compact(upto).await }, FAILS).await
    }
}
