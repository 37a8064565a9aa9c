//! The *mark* of a namespace: a random id by which a cluster recognises the database of its objects.
//!
//! It is a row of the table `database_marks`, so it goes wherever the objects go: into a backup, into a copy, and away
//! with a dropped schema.

use super::Error;
use async_trait::async_trait;
use leasehold_model::StoreMark;

/// What [`DatabaseMarkStore::store_database_mark`] does if the namespace has a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfMarked {
    /// That mark stays.
    Keep,
    /// The new mark replaces it.
    Replace,
}

/// Stores the marks of namespaces. They belong to no partition.
#[async_trait]
pub trait DatabaseMarkStore {
    /// The mark of `namespace`, if it has one. This makes no table.
    async fn database_mark(&self, namespace: &str) -> Result<Option<StoreMark>, Error>;

    /// Gives `namespace` this `mark`, and returns the mark that it has afterwards.
    ///
    /// # Errors
    /// [`Error::Invalid`] if this login may neither create nor write the table.
    async fn store_database_mark(
        &self,
        namespace: &str,
        mark: StoreMark,
        if_marked: IfMarked,
    ) -> Result<StoreMark, Error>;

    /// Whether any object is stored in `namespace`. It is `false` if the table of objects is gone.
    async fn has_objects(&self, namespace: &str) -> Result<bool, Error>;
}
