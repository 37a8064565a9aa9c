//! Turns a write into etcd transactions, which are limited in size.
//!
//! A write that is too large for one transaction is split into *parts*. The writer may die between them, so the
//! operations are ordered such that the state is valid after each one (see `leasehold_model::rows`). Shards are stored
//! in groups, called *chunks*, with one key for each. So the shards of one chunk change together. Records have no safe
//! order, so the `journal` makes their changes atomic instead.

use super::journal;
use super::keys::Keys;
use super::values::{HeadValue, encode, encode_chunk, encode_executor, encode_oplog_store};
use crate::cluster::{Transaction, history};
use crate::etcd::Limit;
use leasehold_model::rows::RowChange;
use leasehold_model::state::{CHUNK, ClusterState, Executor, Head, Shard};
use leasehold_model::{ClusterName, ExecutorId, Revision, ShardCount};
use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

/// The size limits of one etcd transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    /// The most operations, including the one that writes the head.
    pub operations: usize,
    /// The most bytes of keys and values.
    pub bytes: usize,
}

impl Default for Limits {
    /// etcd allows 128 operations, and 1.5 MiB in a request, unless its flags say otherwise.
    fn default() -> Self {
        Self { operations: 120, bytes: 1 << 20 }
    }
}

impl Limits {
    /// Lowers `limit` to half the size of the `refused` part. Returns `None` if that part cannot be split, because it
    /// has only one key beside the head.
    pub fn tightened(self, limit: Limit, refused: &Part) -> Option<Self> {
        let operations = refused.ops.len() + 1;
        let bytes: usize = refused.ops.iter().map(Op::bytes).sum();
        if operations <= 2 {
            return None;
        }
        Some(match limit {
            Limit::Operations => Self { operations: operations.div_ceil(2), ..self },
            Limit::Bytes => Self { bytes: (HEAD_BYTES + bytes) / 2, ..self },
        })
    }
}

/// A generous estimate of an operation's size without its key and value.
const OPERATION_BYTES: usize = 24;
/// A generous estimate of the size of the head and the transaction's conditions.
const HEAD_BYTES: usize = 2048;

/// The rows of one revision.
#[derive(Debug, Clone)]
pub(super) struct Rows {
    pub cluster: ClusterName,
    pub shard_count: ShardCount,
    pub revision: Revision,
    pub excludes_older_managers: bool,
    chunks: Vec<Arc<Vec<Shard>>>,
    executors: BTreeMap<ExecutorId, Arc<Executor>>,
}

/// Puts `value` under `key`, or deletes the key.
#[derive(Debug, Clone)]
pub(super) struct Op {
    pub key: String,
    pub value: Option<Vec<u8>>,
}

impl Op {
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Vec::len) + OPERATION_BYTES
    }
}

/// One transaction: some operations, and the head that is written with them.
#[derive(Debug)]
pub(super) struct Part {
    pub ops: Vec<Op>,
    pub head: HeadValue,
}

/// A write as transactions.
#[derive(Debug)]
pub(super) struct Planned {
    /// The transactions in order. There is at least one.
    pub parts: Vec<Part>,
    /// The rows after the last part.
    pub after: Rows,
    /// The range of operations that must take effect together. If the write is split, they go through a journal. This
    /// is `None` once the journal has been added.
    atomic: Option<Range<usize>>,
}

impl Rows {
    pub fn of(state: &ClusterState) -> Self {
        let all: Vec<Shard> = state.shards().map(|(_, row)| *row).collect();
        Self {
            cluster: state.cluster.clone(),
            shard_count: state.shard_count,
            revision: state.revision,
            excludes_older_managers: false,
            chunks: all.chunks(CHUNK).map(|chunk| Arc::new(chunk.to_vec())).collect(),
            executors: state.executors().map(|(id, row)| (id, Arc::clone(row))).collect(),
        }
    }

    /// Returns the rows after `write`, and the operations that lead there. The state is valid after each operation.
    fn apply(&self, keys: &Keys, write: &Transaction) -> (Self, Vec<Op>) {
        let mut after = Self { revision: write.next, ..self.clone() };
        let mut ops = Vec::new();
        let mut rows = write.changes.rows(|id| self.executors.get(&id)).peekable();
        while let Some(row) = rows.next() {
            let op = match row {
                RowChange::Executor(id, row) => {
                    let value = Some(encode_executor(&row));
                    after.executors.insert(id, row);
                    Op { key: keys.executor(id), value }
                }
                RowChange::Shard(shard, row) => {
                    let at = shard.index() / CHUNK;
                    let chunk = Arc::make_mut(&mut after.chunks[at]);
                    chunk[shard.index() % CHUNK] = row;
                    // One operation writes the whole chunk, so take in its other changed shards too.
                    while let Some(RowChange::Shard(shard, row)) = rows.peek()
                        && shard.index() / CHUNK == at
                    {
                        chunk[shard.index() % CHUNK] = *row;
                        rows.next();
                    }
                    Op { key: keys.chunk(at), value: Some(encode_chunk(Keys::first_shard(at), chunk)) }
                }
                RowChange::Removed(id) => {
                    after.executors.remove(&id);
                    Op { key: keys.executor(id), value: None }
                }
            };
            ops.push(op);
        }
        (after, ops)
    }

    /// Splits `write` into transactions.
    ///
    /// Every part writes a head with the write's final revision. The reason is that an early part may store shards that
    /// are `Releasing` since that revision. If the writer dies then, the next leader must continue from that revision,
    /// not from the previous one. The revision is not announced until the last part is stored.
    ///
    /// # Panics
    /// When the write changes a shard that does not exist.
    pub fn plan(&self, keys: &Keys, write: &Transaction, limits: Limits) -> Planned {
        let (mut after, mut ops) = self.apply(keys, write);
        if let Some(store) = &write.oplog_store {
            // This goes first, so that no executor is stored without the oplog store that it named when it joined.
            ops.insert(0, Op { key: keys.oplog_store(), value: Some(encode_oplog_store(store)) });
        }

        let records = &write.records;
        after.excludes_older_managers |= records.excludes_older_managers;
        // A manager of an older build knows no journal, and would use the stored rows without finishing it. So while
        // such a manager can still take over, only the records go through the journal.
        let atomic_from = if after.excludes_older_managers { 0 } else { ops.len() };
        ops.extend(
            records.put.iter().map(|(key, value)| Op { key: keys.record(key), value: Some(value.clone().into()) }),
        );
        ops.extend(records.delete.iter().map(|key| Op { key: keys.record(key), value: None }));
        let atomic = (!records.is_empty()).then_some(atomic_from..ops.len());

        // The history goes last, so that no entry is stored without the change that it describes.
        for entry in &write.history.put {
            ops.push(Op { key: keys.history_entry(entry.revision), value: Some(history::encode(entry)) });
        }
        ops.extend(write.history.delete.iter().map(|revision| Op { key: keys.history_entry(*revision), value: None }));

        if let Some(first) = &write.changes.first {
            after.cluster = first.cluster.clone();
            after.shard_count = first.shard_count;
        }
        let head = Head { cluster: after.cluster.clone(), shard_count: after.shard_count, revision: after.revision };
        let mut head = HeadValue::new(&head, write.tag, 0, 0);
        if after.excludes_older_managers {
            head.exclude_older_managers();
        }

        let mut planned = Planned { parts: vec![Part { ops, head }], after, atomic };
        planned.split_smaller(keys, 0, limits);
        planned
    }
}

/// Divides `ops`, in order, into groups that are as large as `limits` allow.
pub(super) fn groups_of(ops: Vec<Op>, limits: Limits) -> Vec<Vec<Op>> {
    let mut groups = vec![Vec::new()];
    let mut bytes = HEAD_BYTES;
    for op in ops {
        let group = groups.last_mut().expect("there is one at least");
        // Leave room for the operation that writes the head.
        if !group.is_empty() && (group.len() + 1 >= limits.operations || bytes + op.bytes() > limits.bytes) {
            groups.push(Vec::new());
            bytes = HEAD_BYTES;
        }
        bytes += op.bytes();
        groups.last_mut().expect("there is one at least").push(op);
    }
    groups
}

/// Divides `ops` into parts. `landed` parts are stored already, so the new ones are numbered from `landed + 1`.
fn parts_of(ops: Vec<Op>, limits: Limits, landed: usize, head: &HeadValue) -> Vec<Part> {
    let groups = groups_of(ops, limits);
    let parts = landed + groups.len();
    let part = |(at, ops)| Part { ops, head: head.at_part(landed + at + 1, parts) };
    groups.into_iter().enumerate().map(part).collect()
}

impl Planned {
    /// Divides the operations after the first `landed` parts anew, to fit `limits`. Stored parts keep their numbers.
    pub fn split_smaller(&mut self, keys: &Keys, landed: usize, limits: Limits) {
        let left = self.parts.split_off(landed);
        let Some(first) = left.first() else { return };
        let head = first.head.clone();
        let ops = |parts: Vec<Part>| parts.into_iter().flat_map(|part| part.ops).collect();
        let mut parts = parts_of(ops(left), limits, landed, &head);

        if parts.len() > 1
            && let Some(atomic) = self.atomic.take()
        {
            parts = parts_of(journal::around(keys, ops(parts), atomic), limits, landed, &head);
        }
        self.parts.extend(parts);
    }
}

/// Leaves out the puts of keys that `ops` also deletes, because etcd refuses a transaction that has both.
///
/// That happens when one transaction both supersedes and removes an executor.
fn without_what_is_deleted_at_once(ops: &[Op]) -> impl Iterator<Item = &Op> {
    let deleted: HashSet<&str> = ops.iter().filter(|op| op.value.is_none()).map(|op| op.key.as_str()).collect();
    ops.iter().filter(move |op| op.value.is_none() || !deleted.contains(op.key.as_str()))
}

impl Part {
    /// The part's operations, followed by the put of the head, which names `leadership` as its writer.
    pub fn with_head(&self, keys: &Keys, leadership: i64) -> impl Iterator<Item = Op> {
        let mut head = self.head.clone();
        head.leadership = leadership;
        let head = Op { key: keys.head(), value: Some(encode(&head)) };
        without_what_is_deleted_at_once(&self.ops).cloned().chain([head])
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
