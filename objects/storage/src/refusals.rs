//! Keeps this process from holding shards for as long as there is any reason against its database.

use crate::{AnyShards, lock};
use std::sync::{Arc, Mutex};

/// The reasons that hold now. The oldest is the one that is reported.
pub(crate) struct Refusals {
    shards: AnyShards,
    reasons: Mutex<Vec<Arc<str>>>,
}

/// One reason why this process takes no shards. It holds until this is dropped.
pub struct Refusal {
    refusals: Arc<Refusals>,
    why: Arc<str>,
}

impl Refusals {
    pub fn new(shards: &AnyShards) -> Arc<Self> {
        Arc::new(Self { shards: shards.clone(), reasons: Mutex::default() })
    }

    /// Adds a reason. Anybody may read its text at the health path.
    pub fn add(self: &Arc<Self>, why: &str) -> Refusal {
        let why = Arc::<str>::from(why);
        self.change(|reasons| reasons.push(Arc::clone(&why)));
        Refusal { refusals: Arc::clone(self), why }
    }

    fn change(&self, change: impl FnOnce(&mut Vec<Arc<str>>)) {
        let mut reasons = lock(&self.reasons);
        change(&mut reasons);
        self.shards.refuse_database(reasons.first().map(AsRef::as_ref));
    }
}

impl Drop for Refusal {
    fn drop(&mut self) {
        self.refusals.change(|reasons| reasons.retain(|why| !Arc::ptr_eq(why, &self.why)));
    }
}
