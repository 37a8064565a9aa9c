//! What happens when a lock is used after a panic has poisoned it.
//!
//! A restart replaces a failed actor's own state, but not the data that it shares with others behind a lock. The panic
//! may have left that data half updated. So our binaries abort at the next use of such a lock. As a library, Leasehold
//! must not end its user's process, and continues with the data.

use std::sync::{OnceLock, PoisonError};

static ABORT: OnceLock<fn() -> !> = OnceLock::new();

/// Makes every later use of a poisoned lock call `abort`. Only the first call in a process has an effect.
pub fn abort_with(abort: fn() -> !) {
    ABORT.get_or_init(|| abort);
}

/// For `lock().unwrap_or_else(..)`: ends the process if [`abort_with`] was called, and else returns the guard.
pub fn abort_or_recover<T>(poisoned: PoisonError<T>) -> T {
    if let Some(abort) = ABORT.get() {
        abort();
    }
    poisoned.into_inner()
}
