//! Finds out what a user's table is like.

use super::Stop;
use crate::objects::tables::column_type::{ColumnType, Dialect};
use crate::objects::tables::shape::{self, Column, Description, Index, Shape};
use crate::objects::tables::{Table, TableFault};
use sqlx::sqlite::SqliteConnection;
use sqlx::{query_as, query_scalar};
use std::sync::Arc;

/// The tables and views that this store has, or makes at their first use. They share one name space with the user's.
pub(in super::super) const OUR_TABLES: [&str; 16] = [
    "namespaces",
    "shards",
    "objects",
    "results",
    "breakers",
    "lives",
    "ended_lives",
    "stored_entries",
    "entries",
    "messages",
    "outcomes",
    "secrets",
    "database_marks",
    "begun_work",
    "crash_marks",
    "table_claims",
];

pub(super) async fn shape(db: &mut SqliteConnection, table: &Arc<Table>) -> Result<Shape, Stop> {
    const COLUMNS: &str = "SELECT name, type FROM pragma_table_info(?)";

    let name = &*table.name.table;
    if OUR_TABLES.iter().any(|ours| ours.eq_ignore_ascii_case(name)) {
        return Err(TableFault::unusable(&table.name, "on SQLite, Leasehold has a table of that name").into());
    }

    let found: Vec<(String, String)> = query_as(COLUMNS).bind(name).fetch_all(&mut *db).await?;
    if found.is_empty() {
        return Err(shape::missing(table).into());
    }
    let column = |(name, type_name): (String, String)| Column {
        name,
        base_type: ColumnType::of(&type_name, &[], Dialect::Sqlite),
        type_name,
    };

    let description =
        Description { columns: found.into_iter().map(column).collect(), indexes: indexes(db, name).await? };
    Ok(Shape::new(table, &description, Dialect::Sqlite)?)
}

/// The primary key and the indexes over plain columns, with the names that PostgreSQL would give them.
pub(super) async fn indexes(db: &mut SqliteConnection, table: &str) -> sqlx::Result<Vec<Index>> {
    const DEFINITION: &str = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE";
    const PRIMARY_KEY: &str = "SELECT name FROM pragma_table_info(?) WHERE pk > 0 ORDER BY pk";
    const INDEXES: &str = "SELECT name, \"unique\", origin = 'u' FROM pragma_index_list(?) \
         WHERE origin <> 'pk' AND NOT partial ORDER BY seq DESC";
    const COLUMNS: &str = "SELECT name FROM pragma_index_info(?) ORDER BY seqno";

    let definition: Option<String> = query_scalar(DEFINITION).bind(table).fetch_optional(&mut *db).await?;
    let definition = definition.unwrap_or_default();

    let mut indexes = Vec::new();
    let columns: Vec<String> = query_scalar(PRIMARY_KEY).bind(table).fetch_all(&mut *db).await?;
    if !columns.is_empty() {
        let name = constraint_name(&definition, &["primary", "key"], &columns);
        indexes.push(Index { name: name.unwrap_or_else(|| format!("{table}_pkey")), columns, is_unique: true });
    }

    let listed: Vec<(String, bool, bool)> = query_as(INDEXES).bind(table).fetch_all(&mut *db).await?;
    for (mut name, is_unique, is_constraint) in listed {
        let columns: Vec<Option<String>> = query_scalar(COLUMNS).bind(&name).fetch_all(&mut *db).await?;
        // An expression has no name.
        let Some(columns) = columns.into_iter().collect::<Option<Vec<_>>>() else { continue };
        if is_constraint {
            let given = constraint_name(&definition, &["unique"], &columns);
            name = given.unwrap_or_else(|| format!("{table}_{}_key", columns.join("_")));
        }
        indexes.push(Index { name, columns, is_unique });
    }
    Ok(indexes)
}

/// Finds `CONSTRAINT name KEYWORDS (columns)` in a table's definition. SQLite keeps such a name nowhere else.
pub(super) fn constraint_name(definition: &str, keywords: &[&str], columns: &[String]) -> Option<String> {
    let wanted = Vec::from_iter(keywords.iter().copied().chain(columns.iter().map(String::as_str)));
    let is_separator = |it: char| !it.is_alphanumeric() && it != '_';

    for clause in definition.split(')') {
        let words = Vec::from_iter(clause.split(is_separator).filter(|word| !word.is_empty()));
        let Some(start) = words.len().checked_sub(wanted.len() + 2) else { continue };
        let is_wanted = words[start + 2..].iter().zip(&wanted).all(|(word, wanted)| word.eq_ignore_ascii_case(wanted));
        if is_wanted && words[start].eq_ignore_ascii_case("constraint") {
            return Some(words[start + 1].to_owned());
        }
    }
    None
}

/// Whether `table` has a foreign key, or is the target of one.
pub(super) async fn has_foreign_keys(db: &mut SqliteConnection, table: &str) -> sqlx::Result<bool> {
    const FIND: &str = "SELECT EXISTS (SELECT 1 FROM sqlite_schema s, pragma_foreign_key_list(s.name) k \
         WHERE s.type = 'table' AND (s.name = ?1 COLLATE NOCASE OR k.\"table\" = ?1 COLLATE NOCASE))";
    query_scalar(FIND).bind(table).fetch_one(db).await
}
