//! The names of a cluster's keys in etcd. They all begin with the cluster's prefix.
//!
//! Shards are stored in *chunks*: one key has [`CHUNK`] consecutive shards. The *head* is the key that has the
//! cluster's name, shard count and revision.

use crate::etcd::prefix;
use leasehold_model::state::CHUNK;
use leasehold_model::{ClusterName, ExecutorId, Revision};

/// The keys of one cluster.
#[derive(Debug, Clone)]
pub(super) struct Keys {
    prefix: String,
}

impl Keys {
    pub fn of(cluster: &ClusterName) -> Self {
        Self { prefix: prefix(cluster) }
    }

    pub fn head(&self) -> String {
        format!("{}head", self.prefix)
    }

    /// The key of the cluster's oplog store. It is no field of the head, because older builds refuse unknown fields.
    pub fn oplog_store(&self) -> String {
        format!("{}oplog-store", self.prefix)
    }

    /// The beginning of every chunk's key.
    pub fn chunks(&self) -> String {
        format!("{}shards/", self.prefix)
    }

    /// The beginning of every executor's key.
    pub fn executors(&self) -> String {
        format!("{}executors/", self.prefix)
    }

    /// The beginning of every key of the history.
    pub fn history(&self) -> String {
        format!("{}history/", self.prefix)
    }

    /// The key of a history entry. The revision is padded, so that the keys sort by it.
    pub fn history_entry(&self, revision: Revision) -> String {
        format!("{}{:019}", self.history(), revision.0)
    }

    /// The beginning of every record's key.
    pub fn records(&self) -> String {
        self.absolute("records/")
    }

    pub fn record(&self, key: &str) -> String {
        self.records() + key
    }

    /// The beginning of every key of the journal.
    pub fn journal(&self) -> String {
        self.absolute("journal/")
    }

    /// The key of the journal's piece with the index `at`. The key itself counts from 1.
    pub fn journal_piece(&self, at: usize, pieces: usize) -> String {
        format!("{}{:06}-of-{pieces:06}", self.journal(), at + 1)
    }

    /// One of this cluster's keys without the cluster's prefix.
    pub fn relative<'a>(&self, key: &'a str) -> &'a str {
        &key[self.prefix.len()..]
    }

    pub fn absolute(&self, relative: &str) -> String {
        format!("{}{relative}", self.prefix)
    }

    /// The key of a chunk. Its number is padded, so that the keys sort by it.
    pub fn chunk(&self, chunk: usize) -> String {
        format!("{}{chunk:02}", self.chunks())
    }

    pub fn executor(&self, id: ExecutorId) -> String {
        format!("{}{id}", self.executors())
    }

    /// The number of the chunk whose key this is.
    pub fn chunk_of(&self, key: &str) -> Option<usize> {
        let chunk = key.strip_prefix(&self.chunks())?.parse().ok()?;
        (self.chunk(chunk) == key).then_some(chunk)
    }

    /// The executor whose key this is.
    pub fn executor_of(&self, key: &str) -> Option<ExecutorId> {
        let id = key.strip_prefix(&self.executors())?.parse().ok()?;
        (self.executor(id) == key).then_some(id)
    }

    /// The first shard of a chunk.
    pub fn first_shard(chunk: usize) -> u32 {
        u32::try_from(chunk * CHUNK).expect("chunks are bounded by shard_count")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_says_whose_it_is_and_nobody_elses() {
        let keys = Keys::of(&ClusterName::new("a").unwrap());
        assert_eq!(keys.chunk(7), "/leasehold/a/shards/07");
        assert_eq!(keys.chunk_of("/leasehold/a/shards/07"), Some(7));
        let id = ExecutorId::from_u128(1);
        assert_eq!(keys.executor_of(&keys.executor(id)), Some(id));
        for foreign in
            ["/leasehold/a/shards/7", "/leasehold/a/shards/007", "/leasehold/b/shards/07", "/leasehold/a/shards/x"]
        {
            assert_eq!(keys.chunk_of(foreign), None, "{foreign}");
        }
        let upper = keys.executor(id).to_uppercase();
        assert_eq!((keys.executor_of(&upper), keys.executor_of("/leasehold/a/executors/exec-1")), (None, None));
    }
}
