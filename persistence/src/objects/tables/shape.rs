//! Matches a declared table with what the database says of it, and converts rows for it.
//!
//! A derived row keeps its place for as long as its *identity* stays: the values in the key column and in the columns
//! of the primary key. If the rows do not give the primary key, as with a serial number, another unique constraint
//! serves instead.

use super::column_type::{Cell, ColumnType, Dialect};
use super::{ConstraintSort, RowError, Rows, Table, TableFault, Value, Violation};
use serde::Deserialize;
use std::collections::HashSet;
use std::fmt::Display;
use std::sync::Arc;

/// A column, as the database describes it.
#[derive(Debug, Clone)]
pub struct Column {
    pub name: String,
    /// Its type, as SQL.
    pub type_name: String,
    /// That type, or its base type if it is a domain.
    pub base_type: ColumnType,
}

/// An index over plain columns and all rows.
#[derive(Debug, Clone, Deserialize)]
pub struct Index {
    pub name: String,
    pub columns: Vec<String>,
    pub is_unique: bool,
}

/// A table, as the database describes it.
pub struct Description {
    pub columns: Vec<Column>,
    /// The primary key comes first.
    pub indexes: Vec<Index>,
}

/// What identifies the rows of a derived table.
#[derive(Debug)]
pub struct Identity {
    /// The position of the key column.
    pub key: usize,
    /// The positions of all its columns, the key column first.
    pub columns: Vec<usize>,
    /// The name of the constraint that makes it unique.
    constraint: String,
}

/// A table that has all that its declaration needs.
#[derive(Debug)]
pub struct Shape {
    pub table: Arc<Table>,
    /// The declared columns, followed by the key column unless it is among them.
    pub columns: Vec<Column>,
    /// `None` unless the table is derived.
    pub identity: Option<Identity>,
    pub lacks_key_index: bool,
    dialect: Dialect,
}

/// One object's rows in one table, with a cell for each of [`Shape::columns`].
#[derive(Debug, Default)]
pub struct Converted {
    /// The object's key. `None` if the table is not derived, or if the object has no rows and can have none.
    pub key: Option<Cell>,
    pub written: Vec<Vec<Cell>>,
    /// These have only the cells of their identity. The others are null.
    pub untouched: Vec<Vec<Cell>>,
}

/// Quotes `name` as an identifier of SQL.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The fault of a table that the database does not have.
pub fn missing(table: &Table) -> TableFault {
    TableFault::unusable(&table.name, "it does not exist; create it by your own migration")
}

impl Shape {
    /// # Errors
    /// The table lacks a column, or a derived one has no identity.
    pub fn new(table: &Arc<Table>, description: &Description, dialect: Dialect) -> Result<Self, TableFault> {
        let added_key = table.key.iter().filter(|key| !table.columns.contains(key));
        let mut columns = Vec::new();
        for name in table.columns.iter().chain(added_key) {
            let Some(column) = description.columns.iter().find(|it| it.name == *name) else {
                return Err(TableFault::unusable(&table.name, format!("it has no column {name:?}; add that first")));
            };
            columns.push(column.clone());
        }

        let mut shape = Self { table: Arc::clone(table), columns, identity: None, lacks_key_index: false, dialect };
        if let Some(key) = &table.key {
            shape.identity = Some(shape.find_identity(key, &description.indexes)?);
            shape.lacks_key_index = !description.indexes.iter().any(|index| index.columns.first() == Some(key));
        }
        Ok(shape)
    }

    fn find_identity(&self, key: &str, indexes: &[Index]) -> Result<Identity, TableFault> {
        let position = |name: &str| self.columns.iter().position(|column| column.name == name);
        let key = position(key).expect("the key column is among the columns");

        for index in indexes.iter().filter(|it| it.is_unique) {
            let Some(positions) = index.columns.iter().map(|name| position(name)).collect::<Option<Vec<_>>>() else {
                continue;
            };
            let columns = [key].into_iter().chain(positions.into_iter().filter(|it| *it != key)).collect();
            return Ok(Identity { key, columns, constraint: index.name.clone() });
        }

        let why = "a derived table needs a primary key or a unique constraint whose columns its rows give";
        Err(TableFault::unusable(&self.table.name, why))
    }

    /// Converts the rows of the object with `key`.
    ///
    /// # Errors
    /// A value does not fit, or two rows have the same identity.
    pub fn convert(&self, key: &str, rows: &Rows) -> Result<Converted, RowError> {
        let mut written = Vec::with_capacity(rows.written.len());
        for row in &rows.written {
            let cells = row.iter().enumerate().map(|(position, value)| self.cell(position, value));
            written.push(cells.collect::<Result<Vec<_>, _>>()?);
        }
        let Some(identity) = &self.identity else { return Ok(Converted { written, ..Converted::default() }) };

        let key = match self.key_cell(identity.key, key) {
            Ok(key) => key,
            Err(_) if written.is_empty() => return Ok(Converted::default()),
            Err(refusal) => return Err(refusal),
        };
        for row in &mut written {
            match row.get(identity.key) {
                None => row.push(key.clone()),
                Some(given) if *given == key => {}
                Some(_) => return Err(self.refusal(identity.key, "a row must have its own object's key")),
            }
        }
        self.check_distinct(identity, &written)?;

        // A row whose identity does not fit its columns cannot be stored, so there is nothing to leave untouched.
        let untouched = rows.untouched.iter().filter_map(|row| self.identity_cells(identity, &key, row).ok()).collect();
        Ok(Converted { key: Some(key), written, untouched })
    }

    fn cell(&self, position: usize, value: &Value) -> Result<Cell, RowError> {
        self.columns[position].base_type.convert(value, self.dialect).map_err(|why| self.refusal(position, why))
    }

    /// Converts an object's key. It must read back as the same text, or two objects could share their rows.
    fn key_cell(&self, position: usize, key: &str) -> Result<Cell, RowError> {
        let cell = self.cell(position, &Value::Text(key.to_owned()))?;
        match &cell {
            Cell::Text(text) if text == key => Ok(cell),
            Cell::Integer(number) if number.to_string() == key => Ok(cell),
            Cell::Null | Cell::Integer(_) | Cell::Real(_) | Cell::Text(_) | Cell::Bytes(_) | Cell::Array(_) => {
                Err(self.refusal(position, "it would change the object's key"))
            }
        }
    }

    fn identity_cells(&self, identity: &Identity, key: &Cell, row: &[Value]) -> Result<Vec<Cell>, RowError> {
        let mut cells = vec![Cell::Null; self.columns.len()];
        cells[identity.key] = key.clone();
        for &position in &identity.columns[1..] {
            cells[position] = self.cell(position, &row[position])?;
        }
        Ok(cells)
    }

    /// If two rows had the identity of a stored one, the database would update that with either, and report nothing.
    fn check_distinct(&self, identity: &Identity, rows: &[Vec<Cell>]) -> Result<(), RowError> {
        let mut seen = HashSet::new();
        for row in rows {
            if let Some(&position) = identity.columns.iter().find(|position| row[**position] == Cell::Null) {
                return Err(self.violation(&self.columns[position].name, ConstraintSort::NotNull));
            }
            if rows.len() > 1 {
                let cells = Vec::from_iter(identity.columns.iter().map(|position| &row[*position]));
                if !seen.insert(format!("{cells:?}")) {
                    return Err(self.violation(&identity.constraint, ConstraintSort::Unique));
                }
            }
        }
        Ok(())
    }

    fn violation(&self, constraint: &str, sort: ConstraintSort) -> RowError {
        Violation { table: self.table.name.to_string(), constraint: constraint.to_owned(), sort }.into()
    }

    fn refusal(&self, position: usize, why: impl Display) -> RowError {
        let Column { name, type_name, .. } = &self.columns[position];
        RowError::Value(format!("table {}, column {name:?} ({type_name}): {why}", self.table.name))
    }
}
