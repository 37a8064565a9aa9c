//! Decides how long a new process waits for a port or a file that its predecessor still has.
//!
//! The wait is short unless the predecessor is seen to be leaving, so a second copy that is started by mistake fails soon.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a predecessor has to begin leaving. A supervisor may start the new process before it stops the old one.
const OVERLAP: Duration = Duration::from_secs(7);
/// A shorter wait is not logged.
const QUIET: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_millis(50);

/// One wait for a predecessor.
#[derive(Debug)]
pub struct Wait {
    what: String,
    join_timeout: Duration,
    began: Instant,
    saw_leaving: bool,
    logged: bool,
}

impl Wait {
    /// Begins to wait for the process that has `what`.
    #[must_use]
    pub fn new(what: impl ToString, join_timeout: Duration) -> Self {
        Self { what: what.to_string(), join_timeout, began: Instant::now(), saw_leaving: false, logged: false }
    }

    /// Sleeps until the next attempt. `is_leaving` says whether the predecessor was just seen to be leaving.
    ///
    /// # Errors
    /// The wait has lasted too long. The text completes a sentence about the predecessor.
    pub async fn pause(&mut self, is_leaving: bool) -> Result<(), &'static str> {
        self.saw_leaving |= is_leaving;
        let waited = self.began.elapsed();
        if waited >= OVERLAP && !self.saw_leaving {
            return Err("is not stopping");
        }
        if waited >= OVERLAP.max(self.join_timeout) {
            return Err("has not finished stopping within join_timeout");
        }

        if waited >= QUIET && !self.logged {
            self.logged = true;
            tracing::warn!(holds = self.what, "waiting for an earlier process to leave");
        }
        sleep(POLL).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_duplicate_gives_up_soon_and_a_successor_at_its_join_timeout() {
        for (is_leaving, join_timeout, expected) in [(false, 60, 7), (true, 60, 60), (true, 1, 7)] {
            let mut wait = Wait::new("a", Duration::from_secs(join_timeout));
            while wait.pause(is_leaving).await.is_ok() {}
            assert_eq!(wait.began.elapsed().as_secs(), expected);
        }
    }
}
