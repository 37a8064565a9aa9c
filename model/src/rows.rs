//! Splits a write into rows, for stores that cannot take a large write in one transaction.
//!
//! The writer may die after any row. So the rows are ordered such that the stored state is valid after *each* of them,
//! and a successor can lead from it:
//! 1. New and changed executors. Superseded ones come first, because a name may have only one executor that is not
//!    superseded.
//! 2. Shards, each in its final form. Their new owners are stored by now, and their former owners still are.
//! 3. Removed executors, to which no shard refers any more.
//!
//! If a name passes from a removed executor to a new one, both would have it between steps 1 and 3. So the removed
//! executor is first stored as superseded.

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
    /// Every changed row, in the order that the module describes. Shards are ascending.
    ///
    /// `stored` looks up an executor's row as it was before the write.
    pub fn rows<'a>(
        &'a self,
        stored: impl Fn(ExecutorId) -> Option<&'a Arc<Executor>> + 'a,
    ) -> impl Iterator<Item = RowChange> + 'a {
        let new_names: HashSet<&ExecutorName> =
            self.executors.values().filter(|row| !row.superseded).map(|row| &row.name).collect();
        let supersede_if_name_is_reused = move |id: &ExecutorId| {
            let row = stored(*id).filter(|row| !row.superseded && new_names.contains(&row.name))?;
            Some(RowChange::Executor(*id, Arc::new(Executor { superseded: true, ..Executor::clone(row) })))
        };
        let executors = |superseded: bool| {
            let executors = self.executors.iter().filter(move |(_, row)| row.superseded == superseded);
            executors.map(|(id, row)| RowChange::Executor(*id, Arc::clone(row)))
        };

        self.removed
            .iter()
            .filter_map(supersede_if_name_is_reused)
            .chain(executors(true))
            .chain(executors(false))
            .chain(self.shards.iter().map(|(shard, row)| RowChange::Shard(*shard, *row)))
            .chain(self.removed.iter().map(|id| RowChange::Removed(*id)))
    }

    /// The first `rows` rows of this write, as a write of their own: what a successor finds if the writer died after
    /// them. `moves` and `touched` are empty.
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
