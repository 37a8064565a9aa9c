//! Hands out idempotency keys for calls that have none. [`leasehold_model::generated_key`] explains their series.

use leasehold_model::generated_key::GeneratedKey;
use leasehold_model::poison::abort_or_recover;
use std::sync::Mutex;

/// The most series that wait for a call. Beyond that, a series is abandoned, and its last key stays in the store.
const MAX_IDLE_SERIES: usize = 4096;

/// The next key of each series that no call is using.
#[derive(Debug, Default)]
pub(super) struct GeneratedKeys(Mutex<Vec<GeneratedKey>>);

impl GeneratedKeys {
    /// A key that was never used. Its series ends with it, unless [`Self::spend`] follows.
    pub(super) fn take(&self) -> GeneratedKey {
        let idle = self.0.lock().unwrap_or_else(abort_or_recover).pop();
        idle.unwrap_or_else(|| GeneratedKey::first(rand::random()))
    }

    /// Lets the series of `key` go on, which allows stores to forget `key`. No attempt under it may still be on its way,
    /// and no caller may know it.
    pub(super) fn spend(&self, key: GeneratedKey) {
        let mut idle = self.0.lock().unwrap_or_else(abort_or_recover);
        if idle.len() < MAX_IDLE_SERIES {
            idle.extend(key.next());
        }
    }
}
