//! Writes rows into the user's tables, one statement for each row.

use super::Stop;
use super::describe::{self, has_foreign_keys};
use super::errors::row_error;
use crate::objects::tables::column_type::Cell;
use crate::objects::tables::shape::{Converted, Identity, Shape, quoted};
use crate::objects::tables::{Rows, Table, TableChanges};
use sqlx::query::Query;
use sqlx::sqlite::{SqliteArguments, SqliteConnection};
use sqlx::{AssertSqlSafe, Row, Sqlite, query};
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

/// Binds `cells` as ?1, ?2 and so on.
pub(super) fn with_cells<'a>(
    sql: &str,
    cells: impl IntoIterator<Item = &'a Cell>,
) -> Query<'static, Sqlite, SqliteArguments> {
    let mut statement = query(AssertSqlSafe(sql.to_owned()));
    for cell in cells {
        statement = match cell {
            Cell::Null => statement.bind(None::<i64>),
            Cell::Integer(number) => statement.bind(*number),
            Cell::Real(number) => statement.bind(*number),
            Cell::Text(text) => statement.bind(text.clone()),
            Cell::Bytes(bytes) => statement.bind(bytes.clone()),
            Cell::Array(_) => unreachable!("for SQLite, an array is converted to JSON"),
        };
    }
    statement
}

fn joined(parts: impl IntoIterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(parts).join(separator)
}

fn insert_sql(shape: &Shape) -> String {
    let names = joined(shape.columns.iter().map(|column| quoted(&column.name)), ", ");
    let values = vec!["?"; shape.columns.len()].join(", ");
    // `OR ABORT` overrides a table's own `ON CONFLICT REPLACE`, which would remove another object's row.
    format!("INSERT OR ABORT INTO {} ({names}) VALUES ({values})", quoted(&shape.table.name.table))
}

/// Makes a derived table have exactly `rows` for their object. Returns how many rows that changes.
async fn derive(db: &mut SqliteConnection, shape: &Shape, identity: &Identity, rows: &Converted) -> sqlx::Result<u64> {
    let Some(key) = &rows.key else { return Ok(0) };
    let table = quoted(&shape.table.name.table);
    let name = |at: &usize| quoted(&shape.columns[*at].name);
    let equals = |at: &usize| format!("{} IS ?{} COLLATE BINARY", name(at), at + 1);
    let has_identity = joined(identity.columns.iter().map(equals), " AND ");
    let identity_text = joined(identity.columns.iter().map(|at| format!("quote({})", name(at))), " || ',' || ");

    // Find the stored rows that stay.
    let find = format!("SELECT {identity_text} FROM {table} WHERE {has_identity}");
    let mut staying = Vec::<Option<String>>::new();
    for row in rows.written.iter().chain(&rows.untouched) {
        let found = with_cells(&find, row).fetch_optional(&mut *db).await?;
        staying.push(found.map(|it| it.try_get(0)).transpose()?);
    }

    // Delete the others first, so that a row can take a unique value that another has given up.
    let delete = format!(
        "DELETE FROM {table} WHERE {key} = ?1 AND {key} = ?1 COLLATE BINARY \
         AND {identity_text} NOT IN (SELECT value FROM json_each(?2))",
        key = name(&identity.key)
    );
    let kept = Cell::Text(serde_json::Value::from_iter(staying.iter().flatten().cloned()).to_string());
    let mut changed = with_cells(&delete, [key, &kept]).execute(&mut *db).await?.rows_affected();

    let others = Vec::from_iter((0..shape.columns.len()).filter(|at| !identity.columns.contains(at)));
    if !others.is_empty() {
        let assignments = joined(others.iter().map(|at| format!("{} = ?{}", name(at), at + 1)), ", ");
        let is_unchanged = joined(others.iter().map(equals), " AND ");
        let update = format!("UPDATE OR ABORT {table} SET {assignments} WHERE {has_identity} AND NOT ({is_unchanged})");
        for (row, _) in rows.written.iter().zip(&staying).filter(|(_, stored)| stored.is_some()) {
            changed += with_cells(&update, row).execute(&mut *db).await?.rows_affected();
        }
    }

    let insert = insert_sql(shape);
    for (row, _) in rows.written.iter().zip(&staying).filter(|(_, stored)| stored.is_none()) {
        changed += with_cells(&insert, row).execute(&mut *db).await?.rows_affected();
    }
    Ok(changed)
}

async fn insert(db: &mut SqliteConnection, shape: &Shape, rows: &Converted) -> sqlx::Result<u64> {
    let insert = insert_sql(shape);
    for row in &rows.written {
        with_cells(&insert, row).execute(&mut *db).await?;
    }
    Ok(rows.written.len() as u64)
}

/// Writes the rows of one transaction. It describes each table once.
#[derive(Default)]
pub(in super::super) struct RowWriter {
    shapes: HashMap<Arc<Table>, Shape>,
}

impl RowWriter {
    /// Whether each turn of `changes` can get its own verdict. Foreign keys are checked only at the commit, so the turns
    /// of a shared commit must then be repeated one by one.
    pub async fn can_judge(db: &mut SqliteConnection, changes: &TableChanges) -> sqlx::Result<bool> {
        if changes.is_shared && changes.steps.len() > 1 {
            for table in changes.tables() {
                if has_foreign_keys(db, &table.name.table).await? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    pub async fn apply(&mut self, db: &mut SqliteConnection, key: &str, changes: &TableChanges) -> Result<(), Stop> {
        for rows in changes.steps.iter().flatten() {
            self.write(db, key, rows).await?;
        }
        Ok(())
    }

    /// Writes the rows of the object with `key`, and returns how many that changes.
    pub(super) async fn write(&mut self, db: &mut SqliteConnection, key: &str, rows: &Rows) -> Result<u64, Stop> {
        let shape = match self.shapes.entry(Arc::clone(&rows.table)) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                // This lasts until the transaction ends. It makes the order of the tables irrelevant.
                query("PRAGMA defer_foreign_keys = ON").persistent(false).execute(&mut *db).await?;
                unknown.insert(describe::shape(db, &rows.table).await?)
            }
        };

        let converted = shape.convert(key, rows)?;
        let written = match &shape.identity {
            Some(identity) => derive(db, shape, identity, &converted).await,
            None => insert(db, shape, &converted).await,
        };
        match written {
            Ok(changed) => Ok(changed),
            Err(error) => Err(row_error(db, &error, &rows.table.name).await?.map_or(Stop::Sql(error), Stop::Rows)),
        }
    }
}
