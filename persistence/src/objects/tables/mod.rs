//! The user's own tables, whose rows a commit stores together with its object.
//!
//! A *derived* table has, for each object of one kind, the rows that a function of its state gives. Its *key column*
//! holds the object's key. A commit names all rows of its object, and the store deletes, updates and inserts what
//! differs. Into any other table, rows are only *inserted*.
//!
//! A commit has one *step* for each of its turns that has rows. The steps are applied and checked one after the other,
//! so that a turn gets the same verdict whether or not it shares its commit.

#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) mod column_type;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod decimal;
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) mod shape;
mod value;

pub use value::{Value, read_rows};

use super::Error;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// The schema of a table whose name has none.
const DEFAULT_SCHEMA: &str = "public";

/// The rows of one batch may take the time of a commit divided by this.
pub const TIME_SHARE: u32 = 5;

/// A row of a query's result: each column's name with its value.
pub type NamedRow = Vec<(String, Value)>;

/// The name of a table, as the database spells it. SQLite ignores the schema.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct TableName {
    /// Its schema.
    pub schema: Arc<str>,
    /// Its name within the schema.
    pub table: Arc<str>,
}

impl From<&str> for TableName {
    fn from(name: &str) -> Self {
        let (schema, table) = name.split_once('.').unwrap_or((DEFAULT_SCHEMA, name));
        Self { schema: schema.into(), table: table.into() }
    }
}

impl From<String> for TableName {
    fn from(name: String) -> Self {
        name.as_str().into()
    }
}

impl From<TableName> for String {
    fn from(name: TableName) -> Self {
        name.to_string()
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

/// A table, as a kind declares it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Table {
    /// Its name.
    pub name: TableName,
    /// The columns for which each row has a value, in the order of those values.
    pub columns: Vec<String>,
    /// The key column, if the table is derived.
    pub key: Option<String>,
    /// The version of a derived table's function. The user raises it when the same state gives other rows.
    #[serde(default)]
    pub version: u32,
}

impl Table {
    /// Whether its rows follow the states of objects.
    #[must_use]
    pub const fn is_derived(&self) -> bool {
        self.key.is_some()
    }
}

/// What one turn gives one table: all rows of its object if the table is derived, and otherwise the rows to insert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rows {
    /// The table.
    pub table: Arc<Table>,
    /// The rows to store.
    pub written: Vec<Vec<Value>>,
    /// Derived rows that stay as they are, whether they are stored, outdated or missing.
    pub untouched: Vec<Vec<Value>>,
}

impl Rows {
    /// Rows that are all stored.
    #[must_use]
    pub const fn new(table: Arc<Table>, written: Vec<Vec<Value>>) -> Self {
        Self { table, written, untouched: Vec::new() }
    }
}

/// What a commit stores in the user's tables.
#[derive(Debug, Clone, Default)]
pub struct TableChanges {
    /// The steps, in order. A step names a table at most once.
    pub steps: Vec<Vec<Rows>>,
    /// The size of their values.
    pub bytes: usize,
    /// Whether several turns share the commit. If it is refused, they are repeated one by one.
    pub is_shared: bool,
}

impl TableChanges {
    /// The tables that the steps name, each once, in the order of their names.
    #[must_use]
    pub fn tables(&self) -> Vec<Arc<Table>> {
        let mut tables = Vec::from_iter(self.steps.iter().flatten().map(|rows| Arc::clone(&rows.table)));
        tables.sort_by(|one, other| one.name.cmp(&other.name));
        tables.dedup_by(|one, other| one.name == other.name);
        tables
    }
}

/// The sort of a constraint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ConstraintSort {
    /// A primary key, a unique constraint or a unique index.
    Unique,
    /// A foreign key.
    ForeignKey,
    /// A `CHECK`, or a trigger that raises its SQLSTATE.
    Check,
    /// A `NOT NULL`.
    NotNull,
    /// An `EXCLUDE`.
    Exclusion,
}

impl fmt::Display for ConstraintSort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unique => "unique",
            Self::ForeignKey => "foreign-key",
            Self::Check => "check",
            Self::NotNull => "not-null",
            Self::Exclusion => "exclusion",
        })
    }
}

/// The constraint that has refused a commit. It has no values, since those may be another row's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the {sort} constraint {constraint:?} of the table {table} refuses the change")]
pub struct Violation {
    /// The table that has the constraint, with its schema.
    pub table: String,
    /// The constraint's name. For `NOT NULL` it is that of the column.
    pub constraint: String,
    /// Its sort.
    pub sort: ConstraintSort,
}

/// What keeps a table from being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The table, a column or a privilege is missing, or it cannot be used for another lasting reason.
    Unusable,
    /// Another transaction has locked the table.
    Locked,
    /// Another transaction has locked a row that some commit needs, or there was a deadlock.
    RowLocked,
    /// The statement has run out of time.
    Slow,
    /// A trigger has raised an error.
    Trigger,
}

/// A table that cannot be written now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("table {table}: {why}")]
pub struct TableFault {
    /// The table.
    pub table: TableName,
    /// The sort of the cause.
    pub trouble: Trouble,
    /// The cause, and the remedy if one is known.
    pub why: String,
}

impl TableFault {
    /// A fault that lasts until somebody changes the table or the code.
    #[must_use]
    pub fn unusable(table: &TableName, why: impl Into<String>) -> Self {
        Self { table: table.clone(), trouble: Trouble::Unusable, why: why.into() }
    }

    /// The fault of a table whose rows were not written in time.
    #[must_use]
    pub fn slow(table: &TableName) -> Self {
        let why = "writing it takes too long; look at its triggers and indexes".to_owned();
        Self { table: table.clone(), trouble: Trouble::Slow, why }
    }
}

/// Why the user's tables or constraints have refused a batch. Nothing of it was stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// A constraint refuses a row.
    #[error(transparent)]
    Violation(#[from] Violation),
    /// A value would not arrive as it was given. The text names the table and the column.
    #[error("{0}")]
    Value(String),
    /// A table cannot be written.
    #[error(transparent)]
    Table(#[from] TableFault),
}

impl RowError {
    /// Whether a part of the batch may fare better without the rest.
    #[must_use]
    pub const fn may_be_of_one_commit(&self) -> bool {
        !matches!(self, Self::Table(TableFault { trouble: Trouble::Unusable | Trouble::Locked, .. }))
    }
}

/// A table that can be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usable {
    /// Whether it is derived, and no index begins with its key column. Each commit then reads the whole table.
    pub lacks_key_index: bool,
}

/// A page of the values in a key column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrphanPage {
    /// The values that are not the key of a stored object.
    pub keys: Vec<String>,
    /// The last value that was read, unless the table has no more.
    pub next: Option<String>,
}

/// Looks at the user's tables. None of these calls needs a fence, or changes a row.
///
/// A table serves one namespace: the first that uses it *claims* it, and it is unusable for all others.
#[async_trait]
pub trait TableStore {
    /// Checks that the commits of `namespace` can write `table`.
    async fn check_table(&self, namespace: &str, table: &Arc<Table>) -> Result<Result<Usable, RowError>, Error>;

    /// Whether a derived table has exactly these rows for the object with `key`.
    async fn has_rows(&self, namespace: &str, key: &str, rows: &Rows) -> Result<Result<bool, RowError>, Error>;

    /// Reads up to `limit` values of a derived table's key column, beginning after `after`, and looks for their objects.
    async fn orphans(&self, scan: OrphanScan<'_>) -> Result<Result<OrphanPage, RowError>, Error>;

    /// The claimed tables, each with its namespace.
    async fn claimed_tables(&self) -> Result<Vec<(TableName, String)>, Error>;

    /// Removes the claim of a table. A running service that writes it claims it again within seconds.
    async fn release_table(&self, name: &TableName) -> Result<(), Error>;
}

/// See [`TableStore::orphans`].
#[derive(Debug, Clone, Copy)]
pub struct OrphanScan<'a> {
    /// The namespace.
    pub namespace: &'a str,
    /// The kind from which the table is derived.
    pub kind: &'a str,
    /// The table.
    pub table: &'a Arc<Table>,
    /// [`OrphanPage::next`] of the page before.
    pub after: Option<&'a str>,
    /// The most values to read.
    pub limit: u32,
}

impl OrphanScan<'_> {
    /// The page for these values, each with whether it has an object.
    #[cfg(any(feature = "sqlite", feature = "postgres"))]
    pub(super) fn page(&self, values: Vec<(String, bool)>) -> OrphanPage {
        let is_full = values.len() >= self.limit as usize;
        let next = if is_full { values.last().map(|(key, _)| key.clone()) } else { None };
        let keys = values.into_iter().filter(|(_, has_object)| !has_object).map(|(key, _)| key).collect();
        OrphanPage { keys, next }
    }
}

/// The statements on claims, which both databases understand.
#[cfg(any(feature = "sqlite", feature = "postgres"))]
pub(super) mod claims {
    use super::{TableFault, TableName};

    pub const READ: &str = "SELECT namespace FROM table_claims WHERE name = $1";
    pub const ADD: &str = "INSERT INTO table_claims VALUES ($1, $2) \
         ON CONFLICT (name) DO UPDATE SET namespace = table_claims.namespace RETURNING namespace";
    pub const LIST: &str = "SELECT name, namespace FROM table_claims ORDER BY name";
    pub const REMOVE: &str = "DELETE FROM table_claims WHERE name = $1 RETURNING 1";

    /// Fails unless `claimant` is the own `namespace`.
    pub fn check(table: &TableName, claimant: &str, namespace: &str) -> Result<(), TableFault> {
        if claimant == namespace {
            return Ok(());
        }
        let why = format!(
            "it serves the namespace {claimant:?}. Use another table; or if that namespace is done with it, run \
             `shard-manager objects table {table} --release`"
        );
        Err(TableFault::unusable(table, why))
    }
}
