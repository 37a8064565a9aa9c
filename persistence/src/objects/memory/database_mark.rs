//! The marks of namespaces, in memory.

use super::MemoryObjectStore;
use crate::objects::Error;
use crate::objects::database_mark::{DatabaseMarkStore, IfMarked};
use async_trait::async_trait;
use leasehold_model::StoreMark;

#[async_trait]
impl DatabaseMarkStore for MemoryObjectStore {
    async fn database_mark(&self, namespace: &str) -> Result<Option<StoreMark>, Error> {
        self.within(namespace, |stored| stored.database_mark)
    }

    async fn store_database_mark(
        &self,
        namespace: &str,
        mark: StoreMark,
        if_marked: IfMarked,
    ) -> Result<StoreMark, Error> {
        self.within(namespace, |stored| match if_marked {
            IfMarked::Keep => *stored.database_mark.get_or_insert(mark),
            IfMarked::Replace => *stored.database_mark.insert(mark),
        })
    }

    async fn has_objects(&self, namespace: &str) -> Result<bool, Error> {
        self.within(namespace, |stored| !stored.objects.is_empty())
    }
}
