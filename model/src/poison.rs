//! What happens when a lock is used after a panic has poisoned it.
//!
//! A restart replaces a failed actor's own state, but not what the actor shares with others behind a lock. That may be half
//! updated. So a binary ends at the next use of such a lock. A library leaves the decision to its program, and goes on.

use std::sync::{OnceLock, PoisonError};

static ABORT: OnceLock<fn() -> !> = OnceLock::new();

/// From now on, the use of a poisoned lock calls `abort`. The first call in a process counts.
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
