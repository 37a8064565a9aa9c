//! Finds out what a user's table is like, and whether this namespace may use it.

use super::super::PostgresObjectStore;
use super::statement::qualified;
use super::{Outcome, Stop};
use crate::objects::Error;
use crate::objects::tables::column_type::{ColumnType, Dialect};
use crate::objects::tables::shape::{self, Column, Description, Index, Shape, quoted};
use crate::objects::tables::{Table, TableFault, TableName, claims};
use leasehold_model::poison::abort_or_recover;
use serde::Deserialize;
use sqlx::query_as;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// A table that is in use is described again after this long, so that commits follow the user's migrations.
const TRUSTED_FOR: Duration = Duration::from_secs(1);

/// A table that was found usable.
pub(super) struct Described {
    pub shape: Shape,
    /// The statements that give this role all that it needs of the table.
    pub grants: String,
    /// For each column of the shape, whether the database takes any value that has passed our own checks, except null.
    pub are_free: Vec<bool>,
    pub has_triggers: bool,
    /// The targets of its foreign keys.
    pub parents: Vec<TableName>,
    at: Instant,
}

/// A namespace, and a table as that declares it.
type Declared = (String, Arc<Table>);

#[derive(Default)]
pub(in super::super) struct Descriptions(Mutex<HashMap<Declared, Arc<Described>>>);

/// The answer of describe.sql.
#[derive(Deserialize)]
struct Catalog {
    role: String,
    columns: Vec<CatalogColumn>,
    indexes: Vec<Index>,
    has_triggers: bool,
    parents: Vec<TableName>,
    may_use_schema: bool,
    denied_sequences: Vec<String>,
}

#[derive(Deserialize)]
struct CatalogColumn {
    name: String,
    type_name: String,
    base_type: String,
    is_free: bool,
    labels: Vec<String>,
}

impl Catalog {
    fn grants(&self, table: &Table) -> String {
        let role = quoted(&self.role);
        let privileges = if table.is_derived() { "SELECT, INSERT, UPDATE, DELETE" } else { "INSERT" };

        let mut grants = vec![format!("GRANT {privileges} ON {} TO {role}", qualified(&table.name))];
        if !self.may_use_schema {
            grants.push(format!("GRANT USAGE ON SCHEMA {} TO {role}", quoted(&table.name.schema)));
        }
        for sequence in &self.denied_sequences {
            grants.push(format!("GRANT USAGE ON SEQUENCE {sequence} TO {role}"));
        }
        grants.join("; ")
    }

    fn description(&self) -> Description {
        let column = |it: &CatalogColumn| Column {
            name: it.name.clone(),
            type_name: it.type_name.clone(),
            base_type: ColumnType::of(&it.base_type, &it.labels, Dialect::Postgres),
        };
        Description { columns: self.columns.iter().map(column).collect(), indexes: self.indexes.clone() }
    }

    /// See [`Described::are_free`]. Only the server can check the values of some types.
    fn is_free(&self, column: &Column) -> bool {
        let is_checked_here = !matches!(column.base_type, ColumnType::Other | ColumnType::Array(_));
        is_checked_here && self.columns.iter().any(|it| it.name == column.name && it.is_free)
    }
}

/// The fault of a table on which this role lacks a privilege.
pub(super) fn denied(table: &Table, grants: &str) -> TableFault {
    TableFault::unusable(&table.name, format!("permission denied; run {grants}"))
}

impl PostgresObjectStore {
    /// Describes `table`, and claims it for `namespace`.
    pub(super) async fn described(&self, namespace: &str, table: &Arc<Table>) -> Outcome<Arc<Described>> {
        let known = || self.descriptions.0.lock().unwrap_or_else(abort_or_recover);
        let entry = (namespace.to_owned(), Arc::clone(table));
        if let Some(described) = known().get(&entry).filter(|it| it.at.elapsed() < TRUSTED_FOR) {
            return Ok(Arc::clone(described));
        }

        let described = Arc::new(Box::pin(self.describe(table)).await?);
        Box::pin(self.claim(namespace, table)).await?;
        known().insert(entry, Arc::clone(&described));
        Ok(described)
    }

    async fn describe(&self, table: &Arc<Table>) -> Outcome<Described> {
        let name = &table.name;
        if self.is_on_citus {
            return Err(TableFault::unusable(name, "objects on Citus cannot write your own tables").into());
        }
        if ["leasehold", "leasehold_objects", "leasehold_partitions"].contains(&&*name.schema) {
            return Err(TableFault::unusable(name, "that schema is Leasehold's; use one of your own").into());
        }

        let at = Instant::now();
        let select = query_as(include_str!("describe.sql")).bind(&*name.schema).bind(&*name.table).bind(&table.columns);
        let found: Option<(String,)> = self.run(&self.readers, select).await?.pop();
        let (json,) = found.ok_or_else(|| shape::missing(table))?;
        let catalog: Catalog = serde_json::from_str(&json).map_err(|why| Error::Invalid(format!("{name}: {why}")))?;

        let grants = catalog.grants(table);
        if !catalog.may_use_schema || !catalog.denied_sequences.is_empty() {
            return Err(denied(table, &grants).into());
        }
        let shape = Shape::new(table, &catalog.description(), Dialect::Postgres)?;
        let are_free = shape.columns.iter().map(|column| catalog.is_free(column)).collect();
        Ok(Described { shape, grants, are_free, has_triggers: catalog.has_triggers, parents: catalog.parents, at })
    }

    async fn claim(&self, namespace: &str, table: &Table) -> Outcome<()> {
        let name = table.name.to_string();
        let claimant = async {
            let read = query_as(claims::READ).bind(&name);
            if let Some((claimant,)) = self.run_on(&self.table_claims, &self.readers, read, 0).await?.pop() {
                return Ok(claimant);
            }
            let add = query_as(claims::ADD).bind(&name).bind(namespace);
            let added: Option<(String,)> = self.run_on(&self.table_claims, &self.writers, add, 0).await?.pop();
            added.map(|(claimant,)| claimant).ok_or_else(|| Error::Invalid("table_claims took no row".into()))
        };

        match claimant.await {
            Ok(claimant) => Ok(claims::check(&table.name, &claimant, namespace)?),
            Err(Error::Invalid(why)) => Err(TableFault::unusable(&table.name, why).into()),
            // It does no harm to claim again, and the caller's own work has not begun.
            Err(Error::Unavailable(why) | Error::Unknown(why)) => Err(Stop::Store(Error::Unavailable(why))),
        }
    }
}
