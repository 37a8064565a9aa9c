//! The rows of all executors, indexed by name.

use super::Executor;
use crate::ids::{ExecutorId, ExecutorName};
use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The executors' rows, in persistent maps: a clone shares all that does not change.
#[derive(Debug, Clone, Default)]
pub(crate) struct Executors {
    rows: OrdMap<ExecutorId, Arc<Executor>>,
    /// The executors that are not superseded. A valid state has each name once.
    by_name: OrdSet<(ExecutorName, ExecutorId)>,
}

/// Compares only the rows, since the index follows from them.
impl PartialEq for Executors {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl Eq for Executors {}

impl Hash for Executors {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.rows.len().hash(state);
        self.rows.hash(state);
    }
}

impl Executors {
    pub fn get(&self, id: ExecutorId) -> Option<&Arc<Executor>> {
        self.rows.get(&id)
    }

    pub fn contains(&self, id: ExecutorId) -> bool {
        self.rows.contains_key(&id)
    }

    /// All executors, ascending by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (ExecutorId, &Arc<Executor>)> {
        self.rows.iter().map(|(id, row)| (*id, row))
    }

    /// The executors that have `name` and are not superseded.
    pub fn named(&self, name: &ExecutorName) -> impl Iterator<Item = ExecutorId> + use<'_> {
        let first = (name.clone(), ExecutorId::from_u128(0));
        let last = (name.clone(), ExecutorId::from_u128(u128::MAX));
        self.by_name.range(first..=last).map(|(_, id)| *id)
    }

    pub fn insert(&mut self, id: ExecutorId, row: Arc<Executor>) {
        let indexed_name = if row.superseded { None } else { Some(row.name.clone()) };
        if let Some(before) = self.rows.insert(id, row) {
            self.by_name.remove(&(before.name.clone(), id));
        }
        if let Some(name) = indexed_name {
            self.by_name.insert((name, id));
        }
    }

    pub fn remove(&mut self, id: ExecutorId) -> Option<Arc<Executor>> {
        let row = self.rows.remove(&id)?;
        self.by_name.remove(&(row.name.clone(), id));
        Some(row)
    }

    /// The executors that were added, changed or removed since `before`, ascending. Parts that the two maps share are
    /// not visited.
    pub fn changed_since(&self, before: &Self) -> impl Iterator<Item = ExecutorId> {
        before.rows.diff(&self.rows).map(|item| match item {
            DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } | DiffItem::Remove(id, _) => *id,
        })
    }
}
