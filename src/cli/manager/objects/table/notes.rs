//! Reads what the present owners of the shards have noted on a table. The notes of earlier owners are left out.

use super::Claimed;
use crate::cli::Failure;
use crate::operator::namespace::unread;
use leasehold_model::ShardId;
use leasehold_objects_storage::tables::{TableNote, read_notes};

pub(super) struct Notes {
    pub shard_count: usize,
    /// Each note with its shard. A table for inserts has one for each kind that uses it.
    pub current: Vec<(u32, TableNote)>,
}

impl Notes {
    pub async fn read(table: &Claimed) -> Result<Self, Failure> {
        let routing = table.namespace.routing_table().await?;
        let shards = Vec::from_iter((0..).take(routing.routes.len()));
        let mut current =
            read_notes(&table.store, &table.namespace.name, &table.name, &shards).await.map_err(unread)?;

        current.retain(|(shard, note)| routing.owner(ShardId(*shard)).is_some_and(|(_, it)| it.get() == note.epoch));
        Ok(Self { shard_count: shards.len(), current })
    }

    /// A note that declares the table as derived.
    pub fn derived(&self) -> Option<&TableNote> {
        self.current.iter().map(|(_, note)| note).find(|note| note.table.is_derived())
    }

    /// Whether some owners derive the table in another way than others.
    pub fn differ(&self) -> bool {
        let Some(one) = self.derived() else { return false };
        self.current.iter().any(|(_, other)| !is_same_declaration(one, other))
    }
}

pub(super) fn is_same_declaration(one: &TableNote, other: &TableNote) -> bool {
    one.kind == other.kind && one.table == other.table
}
