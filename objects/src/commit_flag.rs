//! Lets a read from memory wait for the commit that is under way.
//!
//! A commit is visible in the database before the owner gets the answer and updates its memory. In that gap, a caller
//! may already see the commit's entries or receive its messages. A read from memory would then give that caller an
//! older state.

use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

/// Whether an object has a commit under way. It has one at a time.
#[derive(Default)]
pub(crate) struct CommitFlag {
    is_raised: AtomicBool,
    lowered: Notify,
}

/// Lowers the flag when it is dropped.
pub(crate) struct Committing<'a>(&'a CommitFlag);

impl CommitFlag {
    /// Raises the flag. Call it before the commit is sent, and keep the guard until the outcome is in memory.
    pub fn raise(&self) -> Committing<'_> {
        self.is_raised.store(true, Ordering::SeqCst);
        Committing(self)
    }

    /// Waits for the commit that is under way now, if there is one, and for no later one.
    pub async fn wait(&self) {
        // This future is created before the check, so that it is woken even if the commit ends just after the check.
        let lowered = self.lowered.notified();
        if self.is_raised.load(Ordering::SeqCst) {
            lowered.await;
        }
    }
}

impl Drop for Committing<'_> {
    fn drop(&mut self) {
        self.0.is_raised.store(false, Ordering::SeqCst);
        self.0.lowered.notify_waiters();
    }
}
