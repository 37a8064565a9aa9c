//! What a service may set when it declares a kind.

use serde_json::Value;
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
    pub(crate) strict: bool,
    pub(crate) store_initial: bool,
    pub(crate) migrate: Option<Arc<Migrate>>,
}

type Migrate = dyn Fn(&mut Value) + Send + Sync;

impl KindOptions {
    /// Refuses a turn that would lose a field that the state's type does not know. Default: the loss is logged once.
    pub const fn strict(mut self, strict: bool) -> Self {
        self.strict = strict;
        self
    }

    /// The first turn of a new object stores it, even unchanged. Set it if the initial state has a new id or the time.
    pub const fn store_initial(mut self, store_initial: bool) -> Self {
        self.store_initial = store_initial;
        self
    }

    /// Renames or removes fields of each JSON row, old or new, before it is decoded. Other unknown fields stay in the row.
    pub fn migrate(mut self, migrate: impl Fn(&mut Value) + Send + Sync + 'static) -> Self {
        self.migrate = Some(Arc::new(migrate));
        self
    }
}

impl fmt::Debug for KindOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut options = f.debug_struct("KindOptions");
        options.field("strict", &self.strict).field("store_initial", &self.store_initial).finish_non_exhaustive()
    }
}
