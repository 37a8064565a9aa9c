//! Checks the tables that a kind declares, and the rows that its turns give them.

use super::KindTable;
use leasehold_objects_storage::limits::{self, MAX_DRAFT_BYTES, MAX_ROWS, MAX_TABLES};
use leasehold_objects_storage::tables::{Rows, Table, TableChanges, Value, read_rows};
use leasehold_objects_storage::{Commit, Error, RowStep, error};
use serde::Deserialize;
use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex};

/// PostgreSQL cuts a longer name.
const MAX_NAME_BYTES: usize = 63;

/// A table, as the application declares it.
#[derive(Debug, Clone, Deserialize)]
pub struct Declaration {
    /// Its name, with or without a schema. Steps and requests for rows name it in the same way.
    pub name: Arc<str>,
    /// The columns of its rows.
    pub columns: Vec<String>,
    /// The column that holds the object's key, if the table is derived.
    pub key: Option<String>,
    /// The version of a derived table's function.
    #[serde(default)]
    pub version: u32,
}

/// The tables of one kind, by their declared names.
pub(super) struct KindTables(BTreeMap<Arc<str>, Arc<KindTable>>);

fn check_names(table: &Table) -> Result<(), Error> {
    let check =
        |what: &str, name: &str| limits::check_text(&format!("table {}: {what}", table.name), name, MAX_NAME_BYTES);
    check("schema", &table.name.schema)?;
    check("name", &table.name.table)?;
    table.columns.iter().chain(&table.key).try_for_each(|column| check("column", column))?;

    let mut seen = HashSet::new();
    if let Some(twice) = table.columns.iter().find(|column| !seen.insert(*column)) {
        return Err(Error::InvalidField(format!("table {}: the column {twice:?} is there twice", table.name)));
    }
    if table.columns.is_empty() && !table.is_derived() {
        return Err(Error::InvalidField(format!("table {}: its rows have no columns", table.name)));
    }
    Ok(())
}

/// Parses the rows that one turn gives `table`.
pub(super) fn parse_rows(table: &Table, text: &str) -> Result<Vec<Vec<Value>>, Error> {
    let about = |why: String| Error::InvalidState(format!("table {}: {why}", table.name));
    limits::check_size("rows", text.len(), MAX_DRAFT_BYTES).map_err(about)?;

    let rows = read_rows(text, table.columns.len()).map_err(|why| about(why.to_string()))?;
    if rows.len() > MAX_ROWS {
        return Err(about(error::too_large(format!("a turn gives it {} rows; the limit is {MAX_ROWS}", rows.len()))));
    }
    Ok(rows)
}

impl KindTables {
    /// Checks the `declarations` of `kind`, also against those of the `others`.
    pub fn new<'a>(
        kind: &Arc<str>,
        declarations: Vec<Declaration>,
        others: impl Iterator<Item = &'a Self>,
    ) -> Result<Self, Error> {
        if declarations.len() > MAX_TABLES {
            return Err(Error::InvalidField(format!(
                "tables: {kind} has {}; the limit is {MAX_TABLES}",
                declarations.len()
            )));
        }

        let mut known = Vec::from_iter(others.flat_map(Self::all).cloned());
        let mut tables = BTreeMap::new();
        for Declaration { name, columns, key, version } in declarations {
            let table = Arc::new(Table { name: (*name).into(), columns, key, version });
            check_names(&table)?;

            // The commits of a derived table delete every row with their key that they do not give.
            let excludes = |other: &&Arc<KindTable>| {
                other.table.name == table.name
                    && (other.kind == *kind || other.table.is_derived() || table.is_derived())
            };
            if let Some(other) = known.iter().find(excludes) {
                return Err(Error::InvalidField(format!(
                    "table {}: {} declares it already; only tables for inserts can be shared, between kinds",
                    table.name, other.kind
                )));
            }

            let table = Arc::new(KindTable { kind: kind.clone(), table, complete: Mutex::default() });
            known.push(Arc::clone(&table));
            tables.insert(name, table);
        }
        Ok(Self(tables))
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.0.keys().eq(other.0.keys()) && self.all().map(|it| &it.table).eq(other.all().map(|it| &it.table))
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<KindTable>> {
        self.0.values()
    }

    pub fn derived(&self) -> impl Iterator<Item = &Arc<KindTable>> {
        self.all().filter(|it| it.table.is_derived())
    }

    /// The name by which the application knows `table`.
    pub fn declared_name(&self, table: &Table) -> Option<&Arc<str>> {
        self.0.iter().find(|(_, it)| it.table.name == table.name).map(|(name, _)| name)
    }

    /// See [`Tables::changes`](super::Tables::changes). Derived rows that equal those of the step before are left out.
    pub fn changes(
        &self,
        commit: &Commit,
        steps: Vec<RowStep>,
        is_shared: bool,
    ) -> Result<Option<TableChanges>, Error> {
        let mut changes = TableChanges { is_shared, ..TableChanges::default() };
        let mut latest = RowStep::new();
        for given in steps {
            let mut step = Vec::new();
            for (name, text) in given {
                let unknown = || Error::InvalidField(format!("rows: {} has not declared {name}", commit.id.kind));
                let table = &self.0.get(&name).ok_or_else(unknown)?.table;
                if table.is_derived() && latest.insert(name, text.clone()).is_some_and(|before| before == text) {
                    continue;
                }
                changes.bytes += text.len();
                step.push(Rows::new(Arc::clone(table), parse_rows(table, &text)?));
            }
            if !step.is_empty() {
                changes.steps.push(step);
            }
        }

        limits::check_size("the rows of a turn", changes.bytes, MAX_DRAFT_BYTES).map_err(Error::InvalidState)?;
        if commit.change.state().is_some() && latest.len() < self.derived().count() {
            return Err(Error::InvalidField("rows: a new state needs those of each derived table".to_owned()));
        }
        Ok(if changes.steps.is_empty() { None } else { Some(changes) })
    }

    /// `commit` with a last step that removes the derived rows of its object.
    pub fn with_removal(&self, commit: &Commit) -> Commit {
        let mut changes = commit.tables.as_deref().cloned().unwrap_or_default();
        changes.steps.push(self.derived().map(|it| Rows::new(Arc::clone(&it.table), Vec::new())).collect());
        Commit { tables: Some(Arc::new(changes)), ..commit.clone() }
    }
}
