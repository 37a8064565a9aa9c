//! What a service may set when it declares a kind.

use leasehold_objects_storage::entries::Collection;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The options of [`Store::objects_with`](crate::Store::objects_with).
///
/// ```
/// let options = leasehold_objects::KindOptions::default().strict(true).migrate(|row| {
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
    /// `None` leaves the choice to the store.
    pub(crate) strict: Option<bool>,
    pub(crate) store_initial: bool,
    pub(crate) migrate: Migration,
    migrate_entries: BTreeMap<Collection, Migration>,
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
    /// Stored JSON may have fields that the Rust type of the state or entry lacks. If `strict` is set, a turn that
    /// would drop such a field fails. Otherwise the field is dropped and a warning is logged once.
    ///
    /// It is set by default for an [`object`](crate::object), and for every kind of a [`Service`](crate::Service).
    pub const fn strict(mut self, strict: bool) -> Self {
        self.strict = Some(strict);
        self
    }

    /// If set, the first turn of a new object stores the object, even if the turn changes nothing.
    ///
    /// Set it if the initial state differs each time, for example because it contains a random id or the current time.
    /// Otherwise the object gets a different initial state in each turn, until a turn changes it.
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

    pub(crate) fn is_strict(&self) -> bool {
        self.strict.unwrap_or(false)
    }

    pub(crate) fn migration(&self, of: &Collection) -> Migration {
        self.migrate_entries.get(of).cloned().unwrap_or_default()
    }
}

impl fmt::Debug for KindOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut options = f.debug_struct("KindOptions");
        options.field("strict", &self.is_strict()).field("store_initial", &self.store_initial).finish_non_exhaustive()
    }
}
