//! Records for each shard how far a table is filled, so that stale rows are noticed (X5).
//!
//! Each owner that declares a table stores a *note* with its own epoch. The next owner believes that note only if its
//! epoch is the one that the shard's record had before. Otherwise somebody in between has lacked the table, and may
//! have changed objects without their rows.

use super::{Table, TableName};
use crate::messages::unavailable;
use crate::request::Request;
use crate::restores::no_object;
use crate::{Change, Commit, Error, Storage, StoreError, lock, partitions};
use futures::future::try_join_all;
use leasehold_persistence::objects::ObjectStore;
use leasehold_persistence::objects::memos::{Action, FOR_GOOD_MS, MemoChange, MemoRead, Sort};
use leasehold_shards::Lease;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The most notes of one table in one shard: one for each kind that uses it.
const MAX_KINDS: u32 = 64;

/// What an owner has done for one table in one shard. It is stored, so later releases must still read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableNote {
    /// The kind that declares the table.
    pub kind: Arc<str>,
    /// That declaration.
    pub table: Arc<Table>,
    /// The epoch of the owner that has stored the note.
    pub epoch: u64,
    /// The last key that the present pass over the objects has visited. It is empty at the start, and `None` at the end.
    pub cursor: Option<Arc<str>>,
    /// How many objects that pass has visited.
    pub visited: u64,
    /// How many of those have rows that cannot be stored.
    pub refused: u64,
    /// How many owners in a row have begun to fill, and have ended without any progress.
    pub interruptions: u32,
}

impl TableNote {
    /// The note of a pass that has not begun. A table that is not derived needs none.
    #[must_use]
    pub fn new(kind: &Arc<str>, table: &Arc<Table>, epoch: u64) -> Self {
        let cursor = if table.is_derived() { Some("".into()) } else { None };
        Self { kind: kind.clone(), table: Arc::clone(table), epoch, cursor, visited: 0, refused: 0, interruptions: 0 }
    }

    /// Whether every object of the shard has its rows.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.cursor.is_none() && self.refused == 0
    }
}

/// How the ids of a table's notes begin. The kind follows.
fn prefix(table: &TableName) -> String {
    format!("{table}:")
}

/// Reads the notes on `table` of each of `shards`. A note that cannot be read is left out, and so counts as a gap.
///
/// # Errors
/// The database is away.
pub async fn read_notes(
    store: &Arc<dyn ObjectStore>,
    namespace: &str,
    table: &TableName,
    shards: &[u32],
) -> Result<Vec<(u32, TableNote)>, StoreError> {
    if !store.find_effects().await? {
        return Ok(Vec::new());
    }

    let stores = partitions::stores(store);
    let from = Arc::<str>::from(prefix(table));

    let read_partition = async |(number, store): (usize, &Arc<dyn ObjectStore>)| {
        let own_shards = shards.iter().filter(|shard| **shard as usize % stores.len() == number);
        let read = |&shard| MemoRead { sort: Sort::Table, shard, from: from.clone(), limit: MAX_KINDS };
        let reads = Vec::from_iter(own_shards.map(read));
        if reads.is_empty() { Ok(Vec::new()) } else { store.memos(namespace, &Vec::from_iter(&reads)).await }
    };
    let mut reads = Vec::new();
    for partition in stores.iter().enumerate() {
        reads.push(read_partition(partition));
    }

    let memos = try_join_all(reads).await?.into_iter().flatten().flatten();
    let notes = memos.filter_map(|memo| Some((memo.shard, serde_json::from_str::<TableNote>(&memo.json).ok()?)));
    Ok(notes.filter(|(_, note)| note.table.name == *table).collect())
}

impl Storage {
    /// The leases of the shards that the service has loaded.
    #[must_use]
    pub fn loaded_leases(&self) -> Vec<Lease> {
        let shards = lock(&self.shards);
        shards.values().filter(|it| it.is_loaded.load(Ordering::Acquire)).map(|it| it.lease.clone()).collect()
    }

    /// The note with which the owner of `lease` begins: the stored one if it still holds, and otherwise a new one.
    ///
    /// # Errors
    /// The database is away, or the lease is over.
    pub async fn inherit_note(
        self: &Arc<Self>,
        lease: &Lease,
        kind: &Arc<str>,
        table: &Arc<Table>,
    ) -> Result<TableNote, Error> {
        let shard = self.shard(lease);
        let id = format!("{}{kind}", prefix(&table.name));
        let memo = self.memo(lease, &no_object(&shard), Sort::Table, &id).await?.filter(|memo| *memo.id == id);

        let has_no_gap = |note: &TableNote| [shard.previous_epoch(), lease.epoch()].contains(&note.epoch);
        Ok(match memo.and_then(|it| serde_json::from_str::<TableNote>(&it.json).ok()) {
            Some(note) if has_no_gap(&note) && note.table == *table => TableNote { epoch: lease.epoch(), ..note },
            Some(_) | None => TableNote::new(kind, table, lease.epoch()),
        })
    }

    /// Stores the note of the shard of `lease`.
    ///
    /// # Errors
    /// As [`Storage::commit`].
    pub async fn store_note(self: &Arc<Self>, lease: &Lease, note: &TableNote) -> Result<(), Error> {
        let json = serde_json::to_string(note).expect("it has no map").into();
        let id = format!("{}{}", prefix(&note.table.name), note.kind).into();
        let memos = vec![MemoChange { sort: Sort::Table, id, action: Action::Put { json, kept_ms: FOR_GOOD_MS } }];

        let commit = Commit { memos, ..Commit::new(no_object(&self.shard(lease)), 0, Change::Keep) };
        Request::new(self, lease, &commit.id, 0, self.deadline())?.write(&commit).await.map(drop)
    }

    /// See [`read_notes`].
    ///
    /// # Errors
    /// The database is away.
    pub async fn notes(&self, table: &TableName, shards: &[u32]) -> Result<Vec<(u32, TableNote)>, Error> {
        read_notes(&self.store, &self.namespace, table, shards).await.map_err(unavailable)
    }
}
