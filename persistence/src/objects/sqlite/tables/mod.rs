//! The user's own tables in SQLite, in the file of the objects. [`crate::objects::tables`] explains the terms.

mod describe;
mod errors;
mod rows;
mod scratch;

pub(super) use describe::OUR_TABLES;
pub(super) use rows::RowWriter;
pub(in crate::objects) use scratch::Scratch;

use super::{Group, SqliteObjectStore};
use crate::objects::Error;
use crate::objects::tables::shape::quoted;
use crate::objects::tables::{
    OrphanPage, OrphanScan, RowError, Rows, Table, TableFault, TableName, TableStore, Usable, claims,
};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{AssertSqlSafe, query, query_as, query_scalar, raw_sql};
use std::sync::Arc;

pub(super) const CLAIMS: Group = Group {
    versions: "table_claims_versions",
    tables: include_str!("../../../../migrations/objects/table_claims_0001.sql"),
};

/// Why a transaction has stopped.
pub(in crate::objects) enum Stop {
    /// The user's tables refuse it.
    Rows(RowError),
    Sql(sqlx::Error),
    /// `COMMIT` has failed, and may have taken effect.
    AtCommit(sqlx::Error),
}

impl<E: Into<RowError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Rows(error.into())
    }
}

impl From<sqlx::Error> for Stop {
    fn from(error: sqlx::Error) -> Self {
        Self::Sql(error)
    }
}

impl Stop {
    /// The reason for a failed statement on our own tables, which a user's index may have refused.
    pub(super) async fn of_our_statement(db: &mut SqliteConnection, error: sqlx::Error) -> Self {
        match errors::users_index(db, &error).await {
            Ok(Some(violation)) => violation.into(),
            Ok(None) => Self::Sql(error),
            Err(later_error) => Self::Sql(later_error),
        }
    }
}

/// Commits the open transaction. If a foreign key refuses that, the transaction stays open.
pub(super) async fn commit(db: &mut SqliteConnection) -> Result<(), Stop> {
    match query("COMMIT").execute(&mut *db).await {
        Ok(_) => Ok(()),
        Err(error) if errors::code(&error) == Some(errors::FOREIGN_KEY) => Err(errors::foreign_key(db).await?.into()),
        Err(error) => Err(Stop::AtCommit(error)),
    }
}

/// Rolls back the open transaction. A trigger may have done so already, so the savepoint opens one if there is none.
pub(super) async fn roll_back(db: &mut SqliteConnection) -> sqlx::Result<()> {
    raw_sql("SAVEPOINT any; ROLLBACK").execute(db).await.map(drop)
}

/// Claims `table` for `namespace`, unless another has it.
pub(super) async fn claim(db: &mut SqliteConnection, namespace: &str, table: &TableName) -> Result<(), Stop> {
    let name = table.to_string();
    let claimant: String = match query_scalar(claims::READ).bind(&name).fetch_optional(&mut *db).await? {
        Some(claimant) => claimant,
        None => query_scalar(claims::ADD).bind(&name).bind(namespace).fetch_one(db).await?,
    };
    Ok(claims::check(table, &claimant, namespace)?)
}

/// Writes `rows` to see whether that changes anything, and undoes it.
async fn has_rows(db: &mut SqliteConnection, key: &str, rows: &Rows) -> Result<bool, Stop> {
    query("SAVEPOINT comparison").execute(&mut *db).await?;
    let changed = RowWriter::default().write(db, key, rows).await?;
    query("ROLLBACK TO comparison").execute(db).await?;
    Ok(changed == 0)
}

async fn check(db: &mut SqliteConnection, namespace: &str, table: &Arc<Table>) -> Result<Usable, Stop> {
    let shape = describe::shape(db, table).await?;
    claim(db, namespace, &table.name).await?;
    Ok(Usable { lacks_key_index: shape.lacks_key_index })
}

async fn orphans(db: &mut SqliteConnection, scan: &OrphanScan<'_>) -> Result<OrphanPage, Stop> {
    describe::shape(db, scan.table).await?;
    let name = &scan.table.name;
    let key = quoted(scan.table.key.as_deref().ok_or_else(|| TableFault::unusable(name, "it is not derived"))?);
    let start = if scan.after.is_some() { "> ?4" } else { "IS NOT ?4" };

    let sql = format!(
        "SELECT CAST(value AS TEXT), \
             EXISTS (SELECT 1 FROM objects WHERE namespace = ?1 AND kind = ?2 AND key = CAST(value AS TEXT)) \
         FROM (SELECT DISTINCT {key} AS value FROM {} WHERE {key} {start} ORDER BY 1 LIMIT ?3) ORDER BY value",
        quoted(&name.table)
    );
    let select = query_as(AssertSqlSafe(sql)).bind(scan.namespace).bind(scan.kind).bind(scan.limit).bind(scan.after);
    Ok(scan.page(select.fetch_all(db).await?))
}

#[async_trait]
impl TableStore for SqliteObjectStore {
    async fn check_table(&self, namespace: &str, table: &Arc<Table>) -> Result<Result<Usable, RowError>, Error> {
        self.prepare_group(&self.table_claims, CLAIMS).await?;
        self.writer.with_rows((namespace, table), |db, (namespace, table)| Box::pin(check(db, namespace, table))).await
    }

    async fn has_rows(&self, _: &str, key: &str, rows: &Rows) -> Result<Result<bool, RowError>, Error> {
        self.writer.with_rows((key, rows), |db, (key, rows)| Box::pin(has_rows(db, key, rows))).await
    }

    async fn orphans(&self, scan: OrphanScan<'_>) -> Result<Result<OrphanPage, RowError>, Error> {
        self.reader.with_rows(scan, |db, scan| Box::pin(orphans(db, scan))).await
    }

    async fn claimed_tables(&self) -> Result<Vec<(TableName, String)>, Error> {
        if !self.has_table("table_claims").await? {
            return Ok(Vec::new());
        }
        let rows: Vec<(String, String)> =
            self.reader.transaction((), |db, ()| Box::pin(query_as(claims::LIST).fetch_all(db))).await?;
        Ok(rows.into_iter().map(|(name, namespace)| (name.into(), namespace)).collect())
    }

    async fn release_table(&self, name: &TableName) -> Result<(), Error> {
        if self.has_table("table_claims").await? {
            let remove = query(claims::REMOVE).bind(name.to_string());
            self.writer.transaction((), |db, ()| Box::pin(remove.execute(db))).await?;
        }
        Ok(())
    }
}
