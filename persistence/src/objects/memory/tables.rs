//! The user's tables beside the store in memory. They are in SQLite, so without that feature there are none.

use super::{MemoryObjectStore, Namespace};
#[cfg(feature = "sqlite")]
pub(super) use crate::objects::sqlite::tables::Scratch;
use crate::objects::tables::{
    NamedRow, OrphanPage, OrphanScan, RowError, Rows, Table, TableName, TableStore, Usable, Value,
};
use crate::objects::{Error, Write, Written};
use async_trait::async_trait;
use std::sync::Arc;

#[cfg(not(feature = "sqlite"))]
#[derive(Default)]
pub(super) struct Scratch;

#[cfg(not(feature = "sqlite"))]
impl Scratch {
    fn absent<T>() -> Result<T, Error> {
        Err(Error::Invalid("tables in a testkit need the cargo feature `sqlite`".to_owned()))
    }

    fn sql(&self, _: &str, _: &[Value]) -> Result<Vec<NamedRow>, Error> {
        Self::absent()
    }

    fn check(&self, _: &Arc<Table>) -> Result<Result<Usable, RowError>, Error> {
        Self::absent()
    }

    fn has_rows(&self, _: &str, _: &Rows) -> Result<Result<bool, RowError>, Error> {
        Self::absent()
    }

    fn can_judge(&self, _: &crate::objects::tables::TableChanges) -> Result<bool, Error> {
        Self::absent()
    }

    fn write(&self, _: &[&crate::objects::Commit]) -> Result<Result<(), RowError>, Error> {
        Self::absent()
    }
}

impl MemoryObjectStore {
    /// Runs a test's SQL on the user's tables of `namespace`, and returns its rows.
    ///
    /// # Errors
    /// [`Error::Invalid`] with SQLite's message.
    pub fn sql(&self, namespace: &str, sql: &str, parameters: &[Value]) -> Result<Vec<NamedRow>, Error> {
        self.within(namespace, |it| it.users_tables.sql(sql, parameters))?
    }
}

impl Namespace {
    /// Like `write`, for a batch with rows. It stores the rows first, because only they can be rolled back.
    pub(super) fn write_with_rows(&mut self, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        let mut answers = Vec::new();
        let mut accepted = Vec::new();
        for write @ (_, commit) in writes {
            let answer = match (self.refusal(write), &commit.tables) {
                (Some(refusal), _) => refusal,
                (None, Some(changes)) if !self.users_tables.can_judge(changes)? => Written::Conflict,
                (None, _) => Written::Applied,
            };
            if answer == Written::Applied {
                accepted.push(commit);
            }
            answers.push(answer);
        }

        if let Err(error) = self.users_tables.write(&accepted)? {
            return Ok(Written::all_refused(error, writes.len()));
        }
        for (write, _) in writes.iter().zip(&answers).filter(|(_, answer)| **answer == Written::Applied) {
            self.apply(write);
        }
        Ok(answers)
    }
}

/// Each namespace has tables of its own here, so nothing is claimed.
#[async_trait]
impl TableStore for MemoryObjectStore {
    async fn check_table(&self, namespace: &str, table: &Arc<Table>) -> Result<Result<Usable, RowError>, Error> {
        self.within(namespace, |it| it.users_tables.check(table))?
    }

    async fn has_rows(&self, namespace: &str, key: &str, rows: &Rows) -> Result<Result<bool, RowError>, Error> {
        self.within(namespace, |it| it.users_tables.has_rows(key, rows))?
    }

    async fn orphans(&self, _: OrphanScan<'_>) -> Result<Result<OrphanPage, RowError>, Error> {
        Err(Error::Invalid("an operator's commands do not reach a store in memory".to_owned()))
    }

    async fn claimed_tables(&self) -> Result<Vec<(TableName, String)>, Error> {
        Ok(Vec::new())
    }

    async fn release_table(&self, _: &TableName) -> Result<(), Error> {
        Ok(())
    }
}
