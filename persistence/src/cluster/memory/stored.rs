//! The rows of a store in memory.

use crate::cluster::{Error, Transaction};
use leasehold_model::history::Entry;
use leasehold_model::oplog_store::OplogStoreRef;
use leasehold_model::state::{ClusterState, Executor, Head, Shard};
use leasehold_model::{ClusterName, ExecutorId, Revision, ShardCount, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A backup of a store in memory.
#[derive(Debug, Clone)]
pub struct Snapshot(pub(super) Stored);

/// The stored data. It is kept as separate rows, as in a database. So if a write omits a row that it should have
/// changed, the next load shows the mistake.
#[derive(Debug, Clone, Default)]
pub(super) struct Stored {
    /// The head, and the tag of the last write.
    head: Option<(Head, u128)>,
    shards: BTreeMap<ShardId, Shard>,
    executors: BTreeMap<ExecutorId, Arc<Executor>>,
    oplog_store: Option<OplogStoreRef>,
    history: BTreeMap<Revision, Arc<Entry>>,
    records: BTreeMap<String, String>,
}

/// The tag of a simulated foreign write. No manager uses it.
const FOREIGN: u128 = u128::MAX;

impl Stored {
    pub fn head(&self) -> Option<&Head> {
        self.head.as_ref().map(|(head, _)| head)
    }

    pub fn tag(&self) -> Option<u128> {
        self.head.as_ref().map(|(_, tag)| *tag)
    }

    pub fn load(&self, cluster: &ClusterName, shard_count: ShardCount) -> Result<ClusterState, Error> {
        let Some(head) = self.head() else { return Ok(ClusterState::empty(cluster.clone(), shard_count)) };
        let shards = self.shards.iter().map(|(shard, row)| (*shard, *row));
        let executors = self.executors.iter().map(|(id, row)| (*id, Executor::clone(row)));
        ClusterState::from_rows(head.clone(), shards, executors)
            .map(|state| state.with_oplog_store(self.oplog_store.clone()))
            .map_err(|broken| Error::Corrupt { place: "memory".into(), what: broken.to_string() })?
            .with_records(self.records.clone())
            .map_err(|damaged| Error::Corrupt { place: format!("memory, record {}", damaged.key), what: damaged.what })
    }

    pub fn history(&self, after: Revision) -> Vec<Entry> {
        self.history.range(after.next()..).map(|(_, entry)| Entry::clone(entry)).collect()
    }

    /// Applies `write` if the store is at the expected revision. Returns how many rows it changed.
    pub fn apply(&mut self, write: &Transaction) -> Result<u64, Error> {
        let found = self.head().map_or(Revision(0), |head| head.revision);
        if found != write.expected {
            return Err(Error::Conflict { expected: write.expected, found });
        }

        let changes = &write.changes;
        match &mut self.head {
            Some((head, tag)) => {
                head.revision = write.next;
                *tag = write.tag;
            }
            None => self.head = changes.first.clone().map(|head| (head, write.tag)),
        }
        if let Some(store) = &write.oplog_store {
            self.oplog_store = Some(store.clone());
        }

        self.history.extend(write.history.put.iter().map(|entry| (entry.revision, Arc::clone(entry))));
        for revision in &write.history.delete {
            self.history.remove(revision);
        }
        write.records.apply_to(&mut self.records);

        self.shards.extend(&changes.shards);
        self.executors.extend(changes.executors.iter().map(|(id, row)| (*id, Arc::clone(row))));
        for id in &changes.removed {
            self.executors.remove(id);
        }
        Ok(write.rows())
    }

    /// Simulates another writer's commit, which only raises the revision. An empty store stays empty.
    pub fn write_foreign(&mut self) {
        if let Some((head, tag)) = &mut self.head {
            head.revision = head.revision.next();
            *tag = FOREIGN;
        }
    }
}
