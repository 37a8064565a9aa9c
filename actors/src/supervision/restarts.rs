//! The limits of restarts, and their counter.

use super::Kind;
use leasehold_model::Tick;
use leasehold_model::backoff::doubled;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// A process ends when this many of its leaderships fail within [`LEADERSHIP_WINDOW`].
const MAX_FAILED_LEADERSHIPS: usize = 3;
const LEADERSHIP_WINDOW: Duration = Duration::from_secs(60);

/// The failures in a row of one session or one agent. The parent drops the streak after a success, which resets the
/// count.
#[derive(Debug, Clone, Copy, Default)]
pub struct Streak {
    failures: u32,
}

impl Streak {
    /// Counts a failure, and returns the pause before the restart. The first failure has no pause.
    pub fn count_failure(&mut self) -> Duration {
        let earlier = self.failures;
        self.failures = earlier.saturating_add(1);

        match earlier {
            0 => Duration::ZERO,
            _ => doubled(FIRST_PAUSE, earlier - 1, LONGEST_PAUSE),
        }
    }
}

/// The times at which a process's recent leaderships failed.
#[derive(Debug, Default)]
pub struct FailedLeaderships {
    times: Vec<Tick>,
}

impl FailedLeaderships {
    /// Counts a failure at `now`, and returns whether another leadership may follow.
    pub fn allows_restart(&mut self, now: Tick) -> bool {
        self.times.retain(|time| now.since(*time) < LEADERSHIP_WINDOW);
        self.times.push(now);
        self.times.len() < MAX_FAILED_LEADERSHIPS
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfActor {
    actor: &'static str,
}

/// `leasehold_actor_restarts_total`. Clones count together.
#[derive(Debug, Clone, Default)]
pub struct RestartCounter(Family<OfActor, Counter>);

impl RestartCounter {
    /// Adds it to `registry`. Each of `kinds` starts at zero, so that an alert sees the first restart as an increase.
    pub fn register(&self, registry: &mut Registry, kinds: &[Kind]) {
        for kind in kinds {
            self.of(*kind).inc_by(0);
        }
        registry.register("leasehold_actor_restarts", "Restarts after a panic, by actor", self.0.clone());
    }

    /// The counter of one kind.
    #[must_use]
    pub fn of(&self, kind: Kind) -> Counter {
        self.0.get_or_create(&OfActor { actor: kind.as_str() }).clone()
    }
}
