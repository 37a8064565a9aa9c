//! The marks of namespaces in PostgreSQL. [`crate::objects::database_mark`] explains them.

use super::PostgresObjectStore;
use super::late::LateGroup;
use crate::objects::database_mark::{DatabaseMarkStore, IfMarked};
use crate::objects::{Error, columns};
use crate::postgres::TableGroup;
use async_trait::async_trait;
use leasehold_model::StoreMark;
use sqlx::query_as;

pub(super) const TABLES: LateGroup = LateGroup {
    group: TableGroup::new(
        "database_marks_versions",
        &[(1, "database marks", include_str!("../../../migrations/objects_postgres/database_marks_0001.sql"))],
    ),
    tables: &["database_marks"],
    views: &[],
    trigger: None,
    add_columns: &[],
};

#[async_trait]
impl DatabaseMarkStore for PostgresObjectStore {
    async fn database_mark(&self, namespace: &str) -> Result<Option<StoreMark>, Error> {
        if !self.look_for(&self.database_marks).await? {
            return Ok(None);
        }

        let select = query_as(columns::DATABASE_MARK).bind(namespace);
        let rows: Vec<(String,)> = self.run_on(&self.database_marks, &self.readers, select, 0).await?;
        rows.first().map(|(mark,)| columns::database_mark(mark)).transpose()
    }

    async fn store_database_mark(
        &self,
        namespace: &str,
        mark: StoreMark,
        if_marked: IfMarked,
    ) -> Result<StoreMark, Error> {
        let store = query_as(columns::STORE_DATABASE_MARK).bind(namespace).bind(mark.to_string());
        let store = store.bind(if_marked == IfMarked::Replace);
        let rows: Vec<(String,)> = self.run_on(&self.database_marks, &self.writers, store, 0).await?;
        let (stored,) = rows.first().ok_or_else(|| Error::Invalid("database_marks took no row".into()))?;
        columns::database_mark(stored)
    }

    async fn has_objects(&self, namespace: &str) -> Result<bool, Error> {
        let has_table = query_as("SELECT to_regclass('objects') IS NOT NULL");
        if self.run(&self.readers, has_table).await?.pop() != Some((true,)) {
            return Ok(false);
        }
        Ok(!self.run::<()>(&self.readers, query_as(columns::ANY_OBJECT).bind(namespace)).await?.is_empty())
    }
}
