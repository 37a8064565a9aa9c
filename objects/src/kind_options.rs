//! What a service may set when it declares a kind.

use crate::tables::Tables;
use crate::{DerivedTable, Row, Table};
use leasehold_objects_storage::entries::Collection;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The options of [`Store::objects_with`](crate::Store::objects_with).
///
/// ```
/// let options = leasehold_objects::KindOptions::default().migrate(|row| {
///     if let Some(name) = row.as_object_mut().and_then(|fields| fields.remove("name"))
///         && row.get("title").is_none()
///     {
///         row["title"] = name;
///     }
/// });
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct KindOptions {
    pub(crate) store_initial: bool,
    pub(crate) migrate: Migration,
    migrate_entries: BTreeMap<Collection, Migration>,
    pub(crate) tables: Tables,
}

type Migrate = dyn Fn(&mut Value) + Send + Sync;

/// The user's function that changes stored JSON before it is decoded, if there is one.
#[derive(Clone, Default)]
pub(crate) struct Migration(Option<Arc<Migrate>>);

impl Migration {
    /// The migrated text, or `None` if `text` stays as it is.
    pub fn apply(&self, text: &str) -> serde_json::Result<Option<String>> {
        let Some(migrate) = &self.0 else { return Ok(None) };
        let stored: Value = serde_json::from_str(text)?;
        let mut value = stored.clone();
        migrate(&mut value);
        Ok((value != stored).then(|| value.to_string()))
    }
}

impl fmt::Debug for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Migration").field(&self.0.is_some()).finish()
    }
}

impl KindOptions {
    /// Changes nothing: a turn always fails if it would drop a stored field that the Rust type of the state or entry
    /// lacks.
    ///
    /// # Panics
    /// If `strict` is false.
    pub const fn strict(self, strict: bool) -> Self {
        assert!(strict, "strict(false) is not accepted; remove it, and drop a stored field with `migrate`");
        self
    }

    /// If set, the first turn of a new object stores the object, even if the turn changes nothing.
    ///
    /// That also happens without this option if two initial states differ, as they do with a random id.
    pub const fn store_initial(mut self, store_initial: bool) -> Self {
        self.store_initial = store_initial;
        self
    }

    /// Sets a function that changes a stored JSON state before it is decoded, for example to rename or remove a field.
    ///
    /// The function runs on every row, including rows that already have the new form, so it must leave those unchanged.
    /// Fields that it does not remove stay in the row, even if the Rust type lacks them.
    pub fn migrate(mut self, migrate: impl Fn(&mut Value) + Send + Sync + 'static) -> Self {
        self.migrate = Migration(Some(Arc::new(migrate)));
        self
    }

    /// Like [`migrate`](Self::migrate), for each entry of the log `name`. It applies in turns and for
    /// [`Client::at`](crate::Client::at).
    pub fn migrate_log(mut self, name: &str, migrate: impl Fn(&mut Value) + Send + Sync + 'static) -> Self {
        self.migrate_entries.insert(Collection { is_log: true, name: name.into() }, Migration(Some(Arc::new(migrate))));
        self
    }

    /// Like [`migrate_log`](Self::migrate_log), for the map `name`.
    pub fn migrate_map(mut self, name: &str, migrate: impl Fn(&mut Value) + Send + Sync + 'static) -> Self {
        self.migrate_entries
            .insert(Collection { is_log: false, name: name.into() }, Migration(Some(Arc::new(migrate))));
        self
    }

    /// Lets the kind's turns [insert](crate::Effects::insert) rows into `table`. Several kinds may list the same table.
    pub fn inserts<R: Row>(mut self, table: Table<R>) -> Self {
        self.tables.allow_inserts(table);
        self
    }

    /// Adds a table whose rows follow the kind's states.
    pub fn derives(mut self, table: DerivedTable) -> Self {
        self.tables.derived.push(table);
        self
    }

    pub(crate) fn migration(&self, of: &Collection) -> Migration {
        self.migrate_entries.get(of).cloned().unwrap_or_default()
    }
}

impl fmt::Debug for KindOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut options = f.debug_struct("KindOptions");
        options.field("store_initial", &self.store_initial).finish_non_exhaustive()
    }
}
