//! A leader's settings, and the times that follow from them.

use crate::membership;
use crate::plan::{self, Rules};
use crate::program::Program;
use crate::time::Ttl;
use crate::witness::Terms;
use std::time::Duration;

/// What an operator can set of a leader's behaviour.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How long a lease without witnesses lasts. The pauses in placement are derived from it.
    pub lease: Ttl,
    /// The terms that grants carry. `None` without witnesses.
    pub witnesses: Option<Terms>,
    /// How long a former PostgreSQL primary may go on committing. `None` if a failover loses no commit.
    pub demotion_time: Option<Duration>,
    /// If no shard has an owner when an executor registers, the leader waits this long for more executors before it
    /// assigns shards. At most 10 s.
    pub settle: Duration,
    /// How many shards may be moving at a time.
    pub max_moves: u32,
    /// What placement evens out, and when loading is a problem.
    pub placement: plan::Settings,
    /// This manager's version, and `cluster.service`.
    pub program: Program,
    /// Whether hosts of different services may hold shards at the same time.
    pub accepts_any_service: bool,
    /// The settings for gateways that accept tunnels.
    pub membership: membership::Settings,
}

impl Settings {
    pub(super) fn shortest_lease(&self) -> Duration {
        self.witnesses.as_ref().map_or(self.lease, |terms| terms.lease.min(self.lease)).as_duration()
    }

    /// The longest time between two passes: a third of the shortest lease.
    #[must_use]
    pub fn pass_interval(&self) -> Duration {
        self.shortest_lease() / 3
    }

    /// An executor that has not acknowledged its set for this long is given no new shards.
    #[must_use]
    pub fn lag_after(&self) -> Duration {
        self.lease.as_duration() / 6
    }

    /// A shard that loads for this long is shown as trouble.
    #[must_use]
    pub fn load_warning(&self) -> Duration {
        self.placement.load_warning.unwrap_or(self.lease.as_duration())
    }

    pub(super) fn rules(&self) -> Rules {
        Rules {
            max_moves: self.max_moves,
            lease: self.lease.as_duration(),
            by: self.placement.by,
            load_warning: self.load_warning(),
        }
    }

    /// An invocation that has been running for this long is shown as trouble: a sixth of a lease, and at least 5 s.
    #[must_use]
    pub fn wedged_after(&self) -> Duration {
        (self.lease.as_duration() / 6).max(Duration::from_secs(5))
    }
}
