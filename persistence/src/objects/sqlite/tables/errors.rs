//! Turns SQLite's errors into those that PostgreSQL gives for the same tables.
//!
//! SQLite has a code for the sort of a constraint, but names it only in its message, as in `UNIQUE constraint failed:
//! members.email`.

use super::describe::{OUR_TABLES, constraint_name, indexes};
use crate::objects::tables::{ConstraintSort, RowError, TableFault, TableName, Trouble, Violation};
use sqlx::sqlite::SqliteConnection;
use sqlx::{query_as, query_scalar};

const GENERIC_ERROR: i32 = 1;
const MISMATCH: i32 = 20;
const CHECK: i32 = 275;
pub(super) const FOREIGN_KEY: i32 = 787;
const NOT_NULL: i32 = 1299;
const PRIMARY_KEY: i32 = 1555;
const TRIGGER: i32 = 1811;
const UNIQUE: i32 = 2067;
const DATA_TYPE: i32 = 3091;

/// SQLite's extended code of an error.
pub(super) fn code(error: &sqlx::Error) -> Option<i32> {
    error.as_database_error()?.code()?.parse().ok()
}

fn violation(table: &str, constraint: &str, sort: ConstraintSort) -> Violation {
    Violation { table: TableName::from(table).to_string(), constraint: constraint.to_owned(), sort }
}

/// What the failure of a statement on `table` means. `None` if the database is at fault, and not the table.
pub(super) async fn row_error(
    db: &mut SqliteConnection,
    error: &sqlx::Error,
    table: &TableName,
) -> sqlx::Result<Option<RowError>> {
    let (Some(code), Some(said)) = (code(error), error.as_database_error()) else { return Ok(None) };
    let message = said.message();
    // Not our text.
    let subject = message.split_once(": ").map_or("", |(_, subject)| subject);

    let mut found = match code {
        UNIQUE | PRIMARY_KEY => unique(db, subject).await?,
        NOT_NULL => {
            let (table, column) = subject.split_once('.').unwrap_or_default();
            violation(table, column, ConstraintSort::NotNull)
        }
        CHECK => violation(&table.table, subject, ConstraintSort::Check),
        MISMATCH | DATA_TYPE => return Ok(Some(RowError::Value(format!("table {table}: {message}")))),
        TRIGGER => {
            let why = format!("a trigger has failed: {message}");
            return Ok(Some(TableFault { table: table.clone(), trouble: Trouble::Trigger, why }.into()));
        }
        GENERIC_ERROR => return Ok(Some(TableFault::unusable(table, message).into())),
        _ => return Ok(None),
    };

    // SQLite does not know the schema that the declaration has given the table.
    if TableName::from(&*found.table).table == table.table {
        found.table = table.to_string();
    }
    Ok(Some(found.into()))
}

/// The user's unique index on our table of objects, if a statement of ours has violated one.
pub(super) async fn users_index(db: &mut SqliteConnection, error: &sqlx::Error) -> sqlx::Result<Option<Violation>> {
    // Not our text.
    let subject = error.as_database_error().and_then(|said| said.message().split_once(": "));
    let (Some(UNIQUE), Some((_, subject))) = (code(error), subject) else { return Ok(None) };

    let found = unique(db, subject).await?;
    let table = TableName::from(&*found.table).table;
    if &*table == "objects" {
        return Ok(Some(Violation { table: "leasehold_objects.objects".to_owned(), ..found }));
    }
    Ok(if OUR_TABLES.contains(&&*table) { None } else { Some(found) })
}

/// `subject` is `index 'NAME'` for an index on expressions, and otherwise `TABLE.COLUMN, TABLE.COLUMN`.
async fn unique(db: &mut SqliteConnection, subject: &str) -> sqlx::Result<Violation> {
    const TABLE_OF_INDEX: &str = "SELECT tbl_name FROM sqlite_schema WHERE name = ?";
    const PARTIAL_INDEX: &str = "SELECT name FROM pragma_index_list(?1) l WHERE partial AND \"unique\" \
         AND (SELECT group_concat(?1 || '.' || name, ', ') FROM pragma_index_info(l.name)) = ?2";

    if let Some(name) = subject.strip_prefix("index '").and_then(|rest| rest.strip_suffix('\'')) {
        let name = name.replace("''", "'");
        let table: String = query_scalar(TABLE_OF_INDEX).bind(&name).fetch_one(db).await?;
        return Ok(violation(&table, &name, ConstraintSort::Unique));
    }

    let (table, _) = subject.split_once('.').unwrap_or_default();
    for index in indexes(db, table).await? {
        let columns = Vec::from_iter(index.columns.iter().map(|column| format!("{table}.{column}")));
        if index.is_unique && columns.join(", ") == subject {
            return Ok(violation(table, &index.name, ConstraintSort::Unique));
        }
    }
    let partial: Option<String> = query_scalar(PARTIAL_INDEX).bind(table).bind(subject).fetch_optional(db).await?;
    Ok(violation(table, partial.as_deref().unwrap_or(subject), ConstraintSort::Unique))
}

/// The foreign key that the open transaction violates. SQLite's error names none, so this reads the tables.
pub(super) async fn foreign_key(db: &mut SqliteConnection) -> sqlx::Result<Violation> {
    const BROKEN: &str = "SELECT \"table\", fkid FROM pragma_foreign_key_check LIMIT 1";
    const COLUMNS: &str = "SELECT \"from\" FROM pragma_foreign_key_list(?) WHERE id = ? ORDER BY seq";
    const DEFINITION: &str = "SELECT sql FROM sqlite_schema WHERE name = ?";

    let (table, id): (String, i64) = query_as(BROKEN).fetch_one(&mut *db).await?;
    let columns: Vec<String> = query_scalar(COLUMNS).bind(&table).bind(id).fetch_all(&mut *db).await?;
    let definition: String = query_scalar(DEFINITION).bind(&table).fetch_one(db).await?;

    let name = constraint_name(&definition, &["foreign", "key"], &columns);
    let name = name.unwrap_or_else(|| format!("{table}_{}_fkey", columns.join("_")));
    Ok(violation(&table, &name, ConstraintSort::ForeignKey))
}
