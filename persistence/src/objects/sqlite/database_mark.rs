//! The marks of namespaces in SQLite. [`crate::objects::database_mark`] explains them.

use super::{Group, SqliteObjectStore};
use crate::objects::database_mark::{DatabaseMarkStore, IfMarked};
use crate::objects::{Error, columns};
use async_trait::async_trait;
use leasehold_model::StoreMark;
use sqlx::{query, query_scalar};

pub(super) const TABLES: Group = Group {
    versions: "database_marks_versions",
    tables: include_str!("../../../migrations/objects/database_marks_0001.sql"),
};

#[async_trait]
impl DatabaseMarkStore for SqliteObjectStore {
    async fn database_mark(&self, namespace: &str) -> Result<Option<StoreMark>, Error> {
        if !self.has_table("database_marks").await? {
            return Ok(None);
        }

        let select = query_scalar(columns::DATABASE_MARK).bind(namespace.to_owned());
        let mark: Option<String> = self.reader.transaction((), |db, ()| Box::pin(select.fetch_optional(db))).await?;
        mark.as_deref().map(columns::database_mark).transpose()
    }

    async fn store_database_mark(
        &self,
        namespace: &str,
        mark: StoreMark,
        if_marked: IfMarked,
    ) -> Result<StoreMark, Error> {
        self.prepare_group(&self.database_marks, TABLES).await?;

        let store = query_scalar(columns::STORE_DATABASE_MARK).bind(namespace.to_owned()).bind(mark.to_string());
        let store = store.bind(if_marked == IfMarked::Replace);
        let stored: String = self.writer.transaction((), |db, ()| Box::pin(store.fetch_one(db))).await?;
        columns::database_mark(&stored)
    }

    async fn has_objects(&self, namespace: &str) -> Result<bool, Error> {
        if !self.has_table("objects").await? {
            return Ok(false);
        }

        let select = query(columns::ANY_OBJECT).bind(namespace.to_owned());
        Ok(self.reader.transaction((), |db, ()| Box::pin(select.fetch_optional(db))).await?.is_some())
    }
}
