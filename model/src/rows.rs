//! What a write changes, row by row, for stores that cannot take a large one whole.
//!
//! The order is such that what is stored after *each* row is a sound state that a successor can lead from, with nothing half-owned and no
//! epoch lost:
//! 1. new and changed executors, superseded ones first (one life per name);
//! 2. shards, each in its final form: whoever owns one is stored by now, and whoever leaves still is;
//! 3. removed executors: nothing refers to them any more.
//!
//! A name that passes from a removed executor to a new one would need 3 before 1. Its old life is stored as superseded first, which
//! is what it is: it gets nothing any more, and is removed at the end.

use crate::command::Changes;
use crate::ids::{ExecutorId, ExecutorName, ShardId};
use crate::state::{Executor, Shard};
use std::collections::HashSet;
use std::sync::Arc;

/// A row that a write changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowChange {
    /// The executor's row becomes this.
    Executor(ExecutorId, Arc<Executor>),
    /// The shard's row becomes this.
    Shard(ShardId, Shard),
    /// The executor's row is deleted.
    Removed(ExecutorId),
}

impl Changes {
    /// Every changed row, in the order above; shards ascending. `stored` has the executors' rows before the write.
    pub fn rows<'a>(
        &'a self,
        stored: impl Fn(ExecutorId) -> Option<&'a Arc<Executor>> + 'a,
    ) -> impl Iterator<Item = RowChange> + 'a {
        let new_names: HashSet<&ExecutorName> =
            self.executors.values().filter(|row| !row.superseded).map(|row| &row.name).collect();
        let leaves_its_name = move |id: &ExecutorId| {
            let row = stored(*id).filter(|row| !row.superseded && new_names.contains(&row.name))?;
            Some(RowChange::Executor(*id, Arc::new(Executor { superseded: true, ..Executor::clone(row) })))
        };
        let executors = |superseded: bool| {
            let executors = self.executors.iter().filter(move |(_, row)| row.superseded == superseded);
            executors.map(|(id, row)| RowChange::Executor(*id, Arc::clone(row)))
        };
        (self.removed.iter().filter_map(leaves_its_name))
            .chain(executors(true))
            .chain(executors(false))
            .chain(self.shards.iter().map(|(shard, row)| RowChange::Shard(*shard, *row)))
            .chain(self.removed.iter().map(|id| RowChange::Removed(*id)))
    }

    /// The first `rows` rows of this write, as a write of their own: what a successor finds if the writer died after them. `moves` and `touched`
    /// are empty.
    #[must_use]
    pub fn beginning<'a>(&'a self, stored: impl Fn(ExecutorId) -> Option<&'a Arc<Executor>> + 'a, rows: usize) -> Self {
        let mut beginning = Self { first: self.first.clone(), ..Self::default() };
        for row in self.rows(stored).take(rows) {
            match row {
                RowChange::Executor(id, row) => {
                    beginning.executors.insert(id, row);
                }
                RowChange::Shard(shard, row) => {
                    beginning.shards.insert(shard, row);
                }
                RowChange::Removed(id) => {
                    beginning.executors.remove(&id);
                    beginning.removed.insert(id);
                }
            }
        }
        beginning
    }
}
