//! Builds the statements on the user's tables.
//!
//! One statement applies one step of many commits, to all their tables. Foreign keys are checked at its end, so the
//! order of the tables does not matter. Each column's values travel as an array of text, and are cast to its type.
//!
//! Old and new rows are compared as text. Not every type has an equality, and some ignore differences such as case.

use super::super::literal::Element;
use crate::objects::tables::TableName;
use crate::objects::tables::column_type::Cell;
use crate::objects::tables::shape::{Converted, Identity, Shape, quoted};
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::QueryAs;
use sqlx::{FromRow, Postgres};
use std::fmt::Write;

pub(super) fn qualified(name: &TableName) -> String {
    format!("{}.{}", quoted(&name.schema), quoted(&name.table))
}

/// The text that PostgreSQL parses as `cell`.
fn text(cell: &Cell) -> Option<String> {
    Some(match cell {
        Cell::Null => return None,
        Cell::Integer(number) => number.to_string(),
        Cell::Real(number) => format!("{number:e}"),
        Cell::Text(text) => text.clone(),
        Cell::Bytes(bytes) => {
            let mut hex = String::from(r"\x");
            for byte in bytes {
                write!(hex, "{byte:02x}").expect("writing to a String cannot fail");
            }
            hex
        }
        Cell::Array(items) => format!("{{{}}}", Vec::from_iter(items.iter().map(element)).join(",")),
    })
}

fn element(cell: &Cell) -> String {
    if matches!(cell, Cell::Array(_)) {
        return text(cell).unwrap_or_default();
    }
    let mut quoted = String::new();
    text(cell).write(&mut quoted);
    quoted
}

/// The parameters of one table in one statement.
pub(super) struct Parameters {
    /// For each column, its value in each row.
    columns: Vec<Vec<Option<String>>>,
    /// For a derived table: the keys of the objects, and whether each row is written.
    derived: Option<(Vec<Option<String>>, Vec<bool>)>,
}

impl Parameters {
    /// Parameters without rows.
    pub fn new(shape: &Shape) -> Self {
        let derived = shape.identity.as_ref().map(|_| Default::default());
        Self { columns: vec![Vec::new(); shape.columns.len()], derived }
    }

    pub fn add(&mut self, rows: &Converted) {
        for row in rows.written.iter().chain(&rows.untouched) {
            for (values, cell) in self.columns.iter_mut().zip(row) {
                values.push(text(cell));
            }
        }

        if let Some((keys, are_written)) = &mut self.derived {
            keys.extend(rows.key.as_ref().map(text));
            are_written.extend(rows.written.iter().map(|_| true));
            are_written.extend(rows.untouched.iter().map(|_| false));
        }
    }

    pub fn bind<'a, T: for<'r> FromRow<'r, PgRow>>(
        &'a self,
        mut statement: QueryAs<'a, Postgres, T, PgArguments>,
    ) -> QueryAs<'a, Postgres, T, PgArguments> {
        for values in &self.columns {
            statement = statement.bind(values);
        }
        match &self.derived {
            Some((keys, are_written)) => statement.bind(keys).bind(are_written),
            None => statement,
        }
    }
}

/// Writes the `WITH` clauses of one table. In them, `nN` is the new value of the column at position `N`, and `oN` the
/// old one. The names of the clauses end with the number of the table's first parameter.
struct Clauses<'a> {
    shape: &'a Shape,
    /// The number of the table's first parameter.
    first: usize,
}

fn joined(parts: impl IntoIterator<Item = String>, separator: &str) -> String {
    Vec::from_iter(parts).join(separator)
}

fn as_text(value: &str) -> String {
    format!("{value}::text COLLATE \"C\"")
}

impl Clauses<'_> {
    fn table(&self) -> String {
        qualified(&self.shape.table.name)
    }

    fn name(&self, position: usize) -> String {
        quoted(&self.shape.columns[position].name)
    }

    fn each_column(&self, part: impl Fn(usize) -> String) -> String {
        joined((0..self.shape.columns.len()).map(part), ", ")
    }

    /// The number of the next table's first parameter.
    fn next(&self) -> usize {
        self.first + self.shape.columns.len() + if self.shape.identity.is_some() { 2 } else { 0 }
    }

    /// The select list that turns the parameters into rows.
    fn given(&self) -> String {
        self.each_column(|at| {
            format!("unnest(${}::text[])::{} AS n{at}", self.first + at, self.shape.columns[at].type_name)
        })
    }

    fn insert(&self, rows: &str) -> String {
        let names = self.each_column(|at| self.name(at));
        format!("added{} AS (INSERT INTO {} ({names}) {rows})", self.first, self.table())
    }

    /// Pairs each stored row of the objects with the new row that has its identity. `is_stored` is null where there is
    /// no stored row, and `is_written` where there is no new one.
    fn pairs(&self, identity: &Identity) -> String {
        let keys = self.first + self.shape.columns.len();
        let key = self.name(identity.key);
        let key_type = &self.shape.columns[identity.key].type_name;
        let same = |at: &usize| format!("{} = {}", as_text(&format!("o{at}")), as_text(&format!("n{at}")));
        let differs = format!(
            "ROW({}) IS DISTINCT FROM ROW({})",
            self.each_column(|at| as_text(&format!("o{at}"))),
            self.each_column(|at| as_text(&format!("n{at}")))
        );

        // `OFFSET 0` makes the planner look the rows up key by key, however small it believes the table to be.
        format!(
            "pairs{first} AS MATERIALIZED (SELECT *, {differs} AS differs FROM ( \
                 SELECT t.* FROM unnest(${keys}::text[]) k (key), LATERAL ( \
                     SELECT {old}, true AS is_stored FROM {table} t \
                     WHERE t.{key} = k.key::{key_type} AND t.{key_text} = k.key OFFSET 0 \
                 ) t \
             ) o FULL JOIN (SELECT {given}, unnest(${are_written}::bool[]) AS is_written) n ON {same})",
            first = self.first,
            old = self.each_column(|at| format!("t.{} AS o{at}", self.name(at))),
            table = self.table(),
            key_text = as_text(&key),
            given = self.given(),
            are_written = keys + 1,
            same = joined(identity.columns.iter().map(same), " AND "),
        )
    }

    /// Deletes, updates and inserts, in that order, so that a row can take a unique value that another has given up.
    /// Each clause counts the rows of the one before it, which makes that one run first.
    fn changes(&self, identity: &Identity) -> String {
        let first = self.first;
        let table = self.table();
        let is_paired = joined(identity.columns.iter().map(|at| format!("t.{} = p.o{at}", self.name(*at))), " AND ");
        let delete = format!(
            "removed{first} AS (DELETE FROM {table} t USING pairs{first} p \
             WHERE p.is_written IS NULL AND {is_paired} RETURNING 1)"
        );

        let others = (0..self.shape.columns.len()).filter(|at| !identity.columns.contains(at));
        let assignments = joined(others.map(|at| format!("{} = p.n{at}", self.name(at))), ", ");
        let update = if assignments.is_empty() {
            format!("changed{first} AS (TABLE removed{first})")
        } else {
            format!(
                "changed{first} AS (UPDATE {table} t SET {assignments} FROM pairs{first} p \
                 WHERE p.is_written AND p.differs AND {is_paired} AND (SELECT count(*) FROM removed{first}) >= 0 RETURNING 1)"
            )
        };

        let insert = self.insert(&format!(
            "SELECT {} FROM pairs{first} WHERE is_written AND is_stored IS NULL \
             AND (SELECT count(*) FROM removed{first}) + (SELECT count(*) FROM changed{first}) >= 0",
            self.each_column(|at| format!("n{at}"))
        ));
        [self.pairs(identity), delete, update, insert].join(", ")
    }
}

/// The statement that writes rows into these tables. It takes the [`Parameters`] of each, in order.
pub(super) fn write<'a>(shapes: impl IntoIterator<Item = &'a Shape>) -> String {
    let mut parts = Vec::new();
    let mut first = 1;
    for shape in shapes {
        let clauses = Clauses { shape, first };
        parts.push(match &shape.identity {
            Some(identity) => clauses.changes(identity),
            None => clauses.insert(&format!("SELECT {}", clauses.given())),
        });
        first = clauses.next();
    }
    format!("WITH {} SELECT true", parts.join(", "))
}

/// The statement that says whether a derived table has exactly the rows of its [`Parameters`].
pub(super) fn compare(shape: &Shape, identity: &Identity) -> String {
    let pairs = Clauses { shape, first: 1 }.pairs(identity);
    format!("WITH {pairs} SELECT NOT EXISTS (SELECT FROM pairs1 WHERE differs)")
}

/// The statement that reads up to $3 values of the key column, and says of each whether it is the key of an object of
/// the kind $2 in the namespace $1. With `has_start`, it begins after $4.
pub(super) fn orphans(shape: &Shape, identity: &Identity, has_start: bool) -> String {
    let column = &shape.columns[identity.key];
    let key = quoted(&column.name);
    let start = if has_start { format!("> $4::text::{}", column.type_name) } else { "IS NOT NULL".to_owned() };
    format!(
        "SELECT value::text, EXISTS (SELECT FROM leasehold_objects.objects \
             WHERE namespace = $1 AND kind = $2 AND key = {} OFFSET 0) \
         FROM (SELECT DISTINCT {key} AS value FROM {} WHERE {key} {start} ORDER BY 1 LIMIT $3) t ORDER BY t.value",
        as_text("value"),
        qualified(&shape.table.name)
    )
}
