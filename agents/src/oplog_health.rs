//! Tracks whether the oplog store works, for the log and for the renewals.
//!
//! It never probes the store, and only watches the outcomes of the agents' own calls.

use leasehold_actors::throttle::Throttle;
use leasehold_model::Tick;
use leasehold_model::poison::abort_or_recover;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// If no call has failed for this long, the store does not count as failing any more. An older failure does not show
/// how the store is now.
pub const STALE_AFTER: Duration = Duration::from_secs(30);

/// Calls of the store, as metrics and logs name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreCall {
    /// Opens an oplog.
    Claim,
    /// Writes entries.
    Append,
    /// Reads entries.
    Read,
    /// Looks up an idempotency key.
    Find,
    /// Marks an agent as not running.
    Suspend,
    /// Deletes an agent.
    Delete,
    /// Lists the running agents of a shard.
    Running,
    /// Lists all agents of a shard.
    Agents,
    /// Writes entries straight to the archive layer.
    ArchiveAppend,
    /// Reads entries of an agent that writes there.
    ArchiveRead,
}

/// The part of the store that a call needs. Parts fail separately: a full disk can be read, and the archive can fail alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Reads,
    Writes,
    ArchiveReads,
    ArchiveWrites,
}

impl StoreCall {
    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Append => "append",
            Self::Read => "read",
            Self::Find => "find",
            Self::Suspend => "suspend",
            Self::Delete => "delete",
            Self::Running => "running",
            Self::Agents => "agents",
            Self::ArchiveAppend => "archive_append",
            Self::ArchiveRead => "archive_read",
        }
    }

    /// The same call of an agent whose entries go straight to the archive layer.
    pub(super) const fn of_ephemeral(self) -> Self {
        match self {
            Self::Append => Self::ArchiveAppend,
            Self::Read => Self::ArchiveRead,
            Self::Claim
            | Self::Find
            | Self::Suspend
            | Self::Delete
            | Self::Running
            | Self::Agents
            | Self::ArchiveAppend
            | Self::ArchiveRead => self,
        }
    }

    const fn part(self) -> Part {
        match self {
            Self::Claim | Self::Append | Self::Suspend | Self::Delete => Part::Writes,
            Self::Read | Self::Find | Self::Running | Self::Agents => Part::Reads,
            Self::ArchiveAppend => Part::ArchiveWrites,
            Self::ArchiveRead => Part::ArchiveReads,
        }
    }
}

/// What is to be logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Line {
    /// The store fails.
    Fails {
        /// How many failures were not logged since the previous line.
        suppressed: u64,
    },
    /// It works again.
    Works {
        /// How long it failed.
        failing: Duration,
        /// How many calls failed.
        failures: u64,
    },
}

/// One outage of the store, from its first failure on.
#[derive(Debug)]
struct Outage {
    began: Tick,
    /// The parts that must work again before the outage is over.
    failing: BTreeSet<Part>,
    failures: u64,
    logged: bool,
}

#[derive(Debug, Default)]
struct Account {
    outage: Option<Outage>,
    warnings: Throttle,
}

/// The health of one executor's oplog store.
#[derive(Debug, Default)]
pub struct OplogHealth {
    account: Mutex<Account>,
    /// When the outage began, in nanoseconds of the lease's clock, or 0 while the store works.
    began: AtomicU64,
    /// When a store call last failed.
    failed_at: AtomicU64,
}

impl OplogHealth {
    /// `call` failed at `now`. Returns what to log.
    pub fn failed(&self, now: Tick, call: StoreCall) -> Option<Line> {
        let mut account = self.account.lock().unwrap_or_else(abort_or_recover);
        let warn = account.warnings.admit(now);
        if now.since(Tick(self.failed_at.load(Ordering::Relaxed))) > STALE_AFTER {
            account.outage = None;
        }

        let outage =
            account.outage.get_or_insert(Outage { began: now, failing: BTreeSet::new(), failures: 0, logged: false });
        outage.failing.insert(call.part());
        outage.failures += 1;
        outage.logged |= warn.is_some();

        self.failed_at.store(now.0, Ordering::Relaxed);
        self.began.store(outage.began.0.max(1), Ordering::Relaxed);
        warn.map(|suppressed| Line::Fails { suppressed })
    }

    /// `call` worked at `now`. Returns what to log.
    pub fn worked(&self, now: Tick, call: StoreCall) -> Option<Line> {
        if self.began.load(Ordering::Relaxed) == 0 {
            return None;
        }

        let mut account = self.account.lock().unwrap_or_else(abort_or_recover);
        let outage = account.outage.as_mut()?;
        outage.failing.remove(&call.part());
        if !outage.failing.is_empty() {
            return None;
        }

        let Outage { began, failures, logged, .. } = account.outage.take()?;
        self.began.store(0, Ordering::Relaxed);
        account.warnings.told();
        logged.then_some(Line::Works { failing: now.since(began), failures })
    }

    /// For how long it has been failing at `now`; zero if it works, or if nothing has been tried for long.
    #[must_use]
    pub fn failing(&self, now: Tick) -> Duration {
        let began = self.began.load(Ordering::Relaxed);
        let failed_at = self.failed_at.load(Ordering::Relaxed);
        if began == 0 || now.since(Tick(failed_at)) > STALE_AFTER {
            return Duration::ZERO;
        }
        // Never zero, which would say that it works.
        now.since(Tick(began)).max(Duration::from_millis(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Tick {
        Tick(1_000_000_000).plus(Duration::from_millis(ms))
    }

    #[test]
    fn the_first_failure_is_logged_at_once_and_further_ones_every_ten_seconds_with_their_number() {
        let health = OplogHealth::default();
        assert_eq!(health.failed(at(0), StoreCall::Append), Some(Line::Fails { suppressed: 0 }));
        for ms in [1, 5000, 9999] {
            assert_eq!(health.failed(at(ms), StoreCall::Append), None);
        }
        assert_eq!(health.failed(at(10_000), StoreCall::Claim), Some(Line::Fails { suppressed: 3 }));
        assert_eq!(health.failed(at(11_000), StoreCall::Claim), None);
    }

    #[test]
    fn that_it_works_again_is_said_once_with_how_long_and_how_often_it_failed() {
        let health = OplogHealth::default();
        assert_eq!(health.worked(at(0), StoreCall::Append), None);
        health.failed(at(1000), StoreCall::Append);
        health.failed(at(2000), StoreCall::Append);
        assert_eq!(health.failing(at(3000)), Duration::from_secs(2));
        let works = Line::Works { failing: Duration::from_secs(3), failures: 2 };
        assert_eq!(health.worked(at(4000), StoreCall::Append), Some(works));
        assert_eq!(health.worked(at(4001), StoreCall::Append), None);
        assert_eq!(health.failing(at(4001)), Duration::ZERO);
    }

    #[test]
    fn a_store_that_can_be_read_does_not_work_while_it_cannot_be_written() {
        let health = OplogHealth::default();
        health.failed(at(0), StoreCall::Append);
        assert_eq!(health.worked(at(1), StoreCall::Read), None);
        assert_eq!(health.failing(at(5)), Duration::from_millis(5));
        assert!(health.worked(at(6), StoreCall::Claim).is_some());
    }

    #[test]
    fn an_archive_that_fails_does_not_work_because_the_store_beside_it_does() {
        let health = OplogHealth::default();
        health.failed(at(0), StoreCall::Append.of_ephemeral());
        for call in [StoreCall::Claim, StoreCall::Append, StoreCall::Read, StoreCall::Read.of_ephemeral()] {
            assert_eq!(health.worked(at(1), call), None, "{call:?}");
        }
        assert_eq!(health.failing(at(5)), Duration::from_millis(5));
        assert!(health.worked(at(6), StoreCall::Append.of_ephemeral()).is_some());
        assert_eq!(health.failing(at(6)), Duration::ZERO);
    }

    #[test]
    fn a_store_that_fails_now_and_then_does_not_flood_the_log() {
        let health = OplogHealth::default();
        let mut lines = 0;
        for ms in 0..20_000 {
            lines += usize::from(health.failed(at(ms), StoreCall::Append).is_some());
            lines += usize::from(health.worked(at(ms), StoreCall::Append).is_some());
        }
        assert_eq!(lines, 4, "two warnings and their ends");
    }

    #[test]
    fn a_failure_that_is_old_with_nothing_tried_since_is_not_reported_any_more() {
        let health = OplogHealth::default();
        health.failed(at(0), StoreCall::Append);
        assert_eq!(health.failing(at(0)), Duration::from_millis(1), "never zero while it fails");
        assert_eq!(health.failing(at(30_000)), Duration::from_secs(30));
        assert_eq!(health.failing(at(30_001)), Duration::ZERO);
        health.failed(at(60_000), StoreCall::Append);
        assert_eq!(health.failing(at(60_500)), Duration::from_millis(500), "nobody knows of the time between");
    }
}
