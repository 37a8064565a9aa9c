//! The user's own tables in PostgreSQL. [`crate::objects::tables`] explains the terms.

mod describe;
mod errors;
mod rounds;
mod statement;
mod transaction;
mod write;

pub(super) use describe::Descriptions;
pub(super) use errors::violation;

use super::late::LateGroup;
use super::{PostgresObjectStore, Statement, TIMEOUTS};
use crate::objects::Error;
use crate::objects::tables::shape::Identity;
use crate::objects::tables::{
    OrphanPage, OrphanScan, RowError, Rows, Table, TableFault, TableName, TableStore, Usable, claims,
};
use crate::postgres::TableGroup;
use async_trait::async_trait;
use describe::Described;
use rounds::Tables;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, FromRow, query_as};
use statement::Parameters;
use std::sync::Arc;
use transaction::Transaction;

pub(super) const CLAIMS: LateGroup = LateGroup {
    group: TableGroup::new(
        "table_claims_versions",
        &[(1, "claims of tables", include_str!("../../../../migrations/objects_postgres/table_claims_0001.sql"))],
    ),
    tables: &["table_claims"],
    views: &[],
    trigger: None,
    add_columns: &[],
};

type Outcome<T> = Result<T, Stop>;

/// Why work on a user's table has stopped.
enum Stop {
    Rows(RowError),
    Store(Error),
}

impl<E: Into<RowError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Rows(error.into())
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

/// Separates the failures of the table from those of the database.
fn separated<T>(outcome: Outcome<T>) -> Result<Result<T, RowError>, Error> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(Stop::Rows(error)) => Ok(Err(error)),
        Err(Stop::Store(error)) => Err(error),
    }
}

fn identity(table: &Described) -> Result<&Identity, TableFault> {
    table.shape.identity.as_ref().ok_or_else(|| TableFault::unusable(&table.shape.table.name, "it is not derived"))
}

impl PostgresObjectStore {
    /// Runs a statement that only reads `table`.
    async fn read_table<T>(&self, table: &Described, statement: Statement<'_, T>) -> Outcome<Vec<T>>
    where
        T: for<'r> FromRow<'r, PgRow> + Send + Unpin,
    {
        let mut transaction = Transaction::new(self, self.table_writers.lend().await.map_err(Error::from)?);
        let rows = match transaction.begin(TIMEOUTS.lock).await {
            Ok(()) => transaction.run(statement, 0).await,
            Err(failed) => Err(failed),
        };
        transaction.end(rows).await.map_err(|failed| match errors::row_error(&failed, table) {
            Some(error) => Stop::Rows(error),
            None => Stop::Store(self.uncommitted(&failed)),
        })
    }

    async fn check(&self, namespace: &str, table: &Arc<Table>) -> Outcome<Usable> {
        let described = self.described(namespace, table).await?;
        let usable = Usable { lacks_key_index: described.shape.lacks_key_index };

        let mut transaction = Transaction::new(self, self.table_writers.lend().await.map_err(Error::from)?);
        let found = self.find_unwritable(&mut transaction, &Tables(vec![described])).await;
        match transaction.end(found).await.map_err(|failed| self.uncommitted(&failed))? {
            Some(error) => Err(error.into()),
            None => Ok(usable),
        }
    }

    async fn compare(&self, namespace: &str, key: &str, rows: &Rows) -> Outcome<bool> {
        let table = self.described(namespace, &rows.table).await?;
        let mut parameters = Parameters::new(&table.shape);
        parameters.add(&table.shape.convert(key, rows)?);

        let compare = query_as::<_, (bool,)>(AssertSqlSafe(statement::compare(&table.shape, identity(&table)?)));
        Ok(self.read_table(&table, parameters.bind(compare)).await? == [(true,)])
    }

    async fn scan(&self, scan: OrphanScan<'_>) -> Outcome<OrphanPage> {
        let table = self.described(scan.namespace, scan.table).await?;
        let sql = statement::orphans(&table.shape, identity(&table)?, scan.after.is_some());

        let mut select = query_as(AssertSqlSafe(sql)).bind(scan.namespace).bind(scan.kind).bind(i64::from(scan.limit));
        if let Some(after) = scan.after {
            select = select.bind(after);
        }
        Ok(scan.page(self.read_table(&table, select).await?))
    }
}

#[async_trait]
impl TableStore for PostgresObjectStore {
    async fn check_table(&self, namespace: &str, table: &Arc<Table>) -> Result<Result<Usable, RowError>, Error> {
        separated(self.check(namespace, table).await)
    }

    async fn has_rows(&self, namespace: &str, key: &str, rows: &Rows) -> Result<Result<bool, RowError>, Error> {
        separated(self.compare(namespace, key, rows).await)
    }

    async fn orphans(&self, scan: OrphanScan<'_>) -> Result<Result<OrphanPage, RowError>, Error> {
        separated(self.scan(scan).await)
    }

    async fn claimed_tables(&self) -> Result<Vec<(TableName, String)>, Error> {
        if !self.look_for(&self.table_claims).await? {
            return Ok(Vec::new());
        }
        let rows: Vec<(String, String)> =
            self.run_on(&self.table_claims, &self.readers, query_as(claims::LIST), 0).await?;
        Ok(rows.into_iter().map(|(name, namespace)| (name.into(), namespace)).collect())
    }

    async fn release_table(&self, name: &TableName) -> Result<(), Error> {
        if self.look_for(&self.table_claims).await? {
            let remove = query_as(claims::REMOVE).bind(name.to_string());
            self.run_on::<()>(&self.table_claims, &self.writers, remove, 0).await?;
        }
        Ok(())
    }
}
