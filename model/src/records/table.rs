//! The records of one kind, in a persistent map: copying and comparing cost little.

use super::Record;
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use std::sync::Arc;

/// Records in the order of their keys. Cloning only increments a reference count, and clones share what does not
/// change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Table<R: Record>(OrdMap<R::Key, Arc<R>>);

impl<R: Record> Table<R> {
    /// How many records there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is no record.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The record at `key`.
    #[must_use]
    pub fn get(&self, key: &R::Key) -> Option<&R> {
        self.0.get(key).map(Arc::as_ref)
    }

    /// Whether there is a record at `key`.
    #[must_use]
    pub fn contains_key(&self, key: &R::Key) -> bool {
        self.0.contains_key(key)
    }

    /// The record at `key`, for changing it. A record that ends up unchanged is not written to the store.
    pub fn get_mut(&mut self, key: &R::Key) -> Option<&mut R> {
        self.0.get_mut(key).map(Arc::make_mut)
    }

    /// Puts `record` at `key`. Returns whether that changed the table.
    pub fn insert(&mut self, key: R::Key, record: R) -> bool {
        let differs = self.get(&key) != Some(&record);
        if differs {
            self.0.insert(key, Arc::new(record));
        }
        differs
    }

    /// Removes the record at `key` and returns it.
    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        self.0.remove(key).map(Arc::unwrap_or_clone)
    }

    /// Every record, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (&R::Key, &R)> + Clone {
        self.0.iter().map(|(key, record)| (key, record.as_ref()))
    }

    /// The records at `key` and above, ascending.
    pub fn iter_from<'a>(&'a self, key: &R::Key) -> impl Iterator<Item = (&'a R::Key, &'a R)> + use<'a, R> {
        self.0.range(key.clone()..).map(|(key, record)| (key, record.as_ref()))
    }

    /// The keys whose records differ from those in `before`, ascending, each with its old and its new record.
    ///
    /// Parts that the two tables share are not visited.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (&'a R::Key, Option<&'a R>, Option<&'a R>)> {
        before.0.diff(&self.0).map(|item| match item {
            DiffItem::Add(key, new) => (key, None, Some(new.as_ref())),
            DiffItem::Update { old: (_, old), new: (key, new) } => (key, Some(old.as_ref()), Some(new.as_ref())),
            DiffItem::Remove(key, old) => (key, Some(old.as_ref()), None),
        })
    }
}

impl<R: Record> Default for Table<R> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}
