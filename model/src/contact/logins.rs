//! Notices that a unit can open no new session with the database, although it still reads the rows.
//!
//! A firewall rule or a slow link may spare a session that is already open. The unit's rows then show nothing, while
//! its application can neither load nor store. Logins are too costly to try all the time. So the unit begins to try
//! them when an executor reports that its database fails, or its own rounds are slow, and goes on until one succeeds. The
//! report alone would not do: it also appears when one partition is away for all units, and it ends when the executor has
//! given up its shards.
//!
//! A unit that has stepped aside for any reason also tries them, so that it does not return only to fail.

use crate::time::Tick;
use std::time::Duration;

/// How long logins must fail. An executor reports a failing database after 10 s, so the link has then failed for 15 s.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default)]
pub(super) struct Logins {
    /// Whether to try logins until one succeeds, whatever the executors report.
    are_in_doubt: bool,
    /// Since when every login has failed, while the database worked for another unit.
    failing_since: Option<Tick>,
    /// Whether the last of those logins has failed [`PATIENCE`] or more after the first.
    keep_failing: bool,
}

impl Logins {
    pub const fn doubt(&mut self) {
        self.are_in_doubt = true;
    }

    pub const fn are_in_doubt(&self) -> bool {
        self.are_in_doubt
    }

    pub const fn keep_failing(&self) -> bool {
        self.keep_failing
    }

    pub fn failed(&mut self, now: Tick) {
        self.doubt();
        let since = *self.failing_since.get_or_insert(now);
        self.keep_failing = now.since(since) >= PATIENCE;
    }

    /// Forgets the failures, because a login has succeeded or no other unit does better.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}
