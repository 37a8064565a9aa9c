//! The user's tables in a testkit: an SQLite database in memory, beside the objects of the store in memory.
//!
//! Its calls block, because a testkit takes a task that waits for another thread for one that has nothing to do.

use super::rows::with_cells;
use super::{RowWriter, Stop, commit, describe, roll_back};
use crate::objects::tables::column_type::{ColumnType, Dialect};
use crate::objects::tables::{NamedRow, RowError, Rows, Table, TableChanges, Usable, Value};
use crate::objects::{Commit, Error};
use futures::executor::block_on;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqliteRow};
use sqlx::{AssertSqlSafe, Column, ConnectOptions, Row, TypeInfo, ValueRef, query, raw_sql};
use std::sync::Arc;

#[derive(Default)]
pub(in crate::objects) struct Scratch {
    /// `None` until its first use.
    connection: Option<SqliteConnection>,
}

fn failed(error: &sqlx::Error) -> Error {
    Error::Invalid(error.as_database_error().map_or_else(|| error.to_string(), |said| said.message().to_owned()))
}

fn separated<T>(outcome: Result<T, Stop>) -> Result<Result<T, RowError>, Error> {
    match outcome {
        Ok(value) => Ok(Ok(value)),
        Err(Stop::Rows(error)) => Ok(Err(error)),
        Err(Stop::Sql(error) | Stop::AtCommit(error)) => Err(failed(&error)),
    }
}

fn named(row: &SqliteRow) -> sqlx::Result<NamedRow> {
    let mut values = Vec::new();
    for column in row.columns() {
        let at = column.ordinal();
        let raw = row.try_get_raw(at)?;
        let value = match raw.type_info().name() {
            _ if raw.is_null() => Value::Null,
            "INTEGER" => Value::Number(row.try_get_unchecked::<i64, _>(at)?.to_string()),
            "REAL" => Value::Number(format!("{:?}", row.try_get_unchecked::<f64, _>(at)?)),
            "BLOB" => Value::Bytes(row.try_get_unchecked(at)?),
            _ => Value::Text(row.try_get_unchecked(at)?),
        };
        values.push((column.name().to_owned(), value));
    }
    Ok(values)
}

impl Scratch {
    fn db(&mut self) -> Result<&mut SqliteConnection, Error> {
        if self.connection.is_none() {
            let options = SqliteConnectOptions::new().in_memory(true).disable_statement_logging();
            self.connection = Some(block_on(options.connect()).map_err(|error| failed(&error))?);
        }
        Ok(self.connection.as_mut().expect("it has just been opened"))
    }

    /// Runs the test's own SQL. Without parameters it may have several statements.
    pub fn sql(&mut self, sql: &str, parameters: &[Value]) -> Result<Vec<NamedRow>, Error> {
        let mut cells = Vec::new();
        for (number, value) in (1..).zip(parameters) {
            let column =
                if matches!(value, Value::List(_) | Value::Json(_)) { ColumnType::Json } else { ColumnType::Any };
            let cell = column.convert(value, Dialect::Sqlite);
            cells.push(cell.map_err(|why| Error::Invalid(format!("parameter {number}: {why}")))?);
        }

        let db = self.db()?;
        let rows = if cells.is_empty() {
            block_on(raw_sql(AssertSqlSafe(sql.to_owned())).fetch_all(db))
        } else {
            block_on(with_cells(sql, &cells).persistent(false).fetch_all(db))
        };
        rows.and_then(|rows| rows.iter().map(named).collect()).map_err(|error| failed(&error))
    }

    pub fn check(&mut self, table: &Arc<Table>) -> Result<Result<Usable, RowError>, Error> {
        let shape = block_on(describe::shape(self.db()?, table));
        separated(shape.map(|it| Usable { lacks_key_index: it.lacks_key_index }))
    }

    pub fn has_rows(&mut self, key: &str, rows: &Rows) -> Result<Result<bool, RowError>, Error> {
        let db = self.db()?;
        separated(block_on(async {
            query("BEGIN").execute(&mut *db).await?;
            let has_rows = super::has_rows(db, key, rows).await;
            roll_back(db).await?;
            has_rows
        }))
    }

    pub fn can_judge(&mut self, changes: &TableChanges) -> Result<bool, Error> {
        block_on(RowWriter::can_judge(self.db()?, changes)).map_err(|error| failed(&error))
    }

    /// Stores the rows of all `commits`, or of none.
    pub fn write(&mut self, commits: &[&Commit]) -> Result<Result<(), RowError>, Error> {
        let db = self.db()?;
        separated(block_on(async {
            query("BEGIN").execute(&mut *db).await?;
            let written = async {
                let mut writer = RowWriter::default();
                for Commit { id, tables, .. } in commits {
                    if let Some(changes) = tables {
                        writer.apply(db, &id.key, changes).await?;
                    }
                }
                commit(db).await
            };
            let written = written.await;
            if written.is_err() {
                roll_back(db).await?;
            }
            written
        }))
    }
}
