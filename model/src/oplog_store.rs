//! Which oplog store a cluster uses.
//!
//! All executors must use the same store. An executor with another one would find every agent empty, and the writes
//! that it acknowledges would be lost when the shard moves. So a cluster remembers the store of the first executor that
//! names one, and refuses executors that name another.

use crate::error::Refusal;
use crate::ids::{InvalidValue, StoreMark};
use serde::Serialize;
use std::fmt;

/// Identifies an oplog store by its *mark*, a random id that is kept inside it.
///
/// Locations are never compared: one store can have many URLs, and one path can be a different disk on each machine.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize)]
pub struct OplogStoreRef {
    mark: StoreMark,
    location: String,
}

impl OplogStoreRef {
    /// The most bytes of a location.
    pub const MAX_LOCATION: usize = 256;

    /// The store with `mark`. `location` is cut to [`Self::MAX_LOCATION`] bytes and loses its control characters.
    #[must_use]
    pub fn new(mark: StoreMark, location: &str) -> Self {
        let location = location[..location.floor_char_boundary(Self::MAX_LOCATION)].replace(char::is_control, "");
        Self { mark, location }
    }

    /// The mark inside the store.
    #[must_use]
    pub const fn mark(&self) -> StoreMark {
        self.mark
    }

    /// Where an executor found the store, for people. Empty if none has said so yet.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Checks this store against the one that the cluster has `remembered`.
    pub(crate) fn check(&self, remembered: Option<&Self>) -> Result<(), Refusal> {
        let Some(remembered) = remembered else { return Ok(()) };
        if remembered.mark == self.mark {
            return Ok(());
        }

        let accepted = format!(
            "the oplog store of this cluster, {remembered}. Give all executors an oplog.url that leads to that store. To move the \
             cluster to this executor's store on purpose, stop all executors and run `shard-manager set-oplog-store {}`",
            self.mark
        );
        // `InvalidValue::new` would cut the location short.
        Err(Refusal::InvalidField(InvalidValue { field: "oplog_store".to_owned(), value: self.to_string(), accepted }))
    }
}

impl fmt::Display for OplogStoreRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.location.as_str() {
            "" => write!(f, "mark {}", self.mark),
            location => write!(f, "{location} (mark {})", self.mark),
        }
    }
}
