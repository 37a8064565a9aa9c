//! What a witness can tell `status` while no leader grants.

use crate::ids::{ShardCount, ShardId};
use crate::leader::{millis, ranges};
use crate::report::span;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The executors whose leases are live only because witnesses extend them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RidingThrough {
    /// How many executors there are.
    pub executors: usize,
    /// How many of them say that they serve no shard.
    pub idle: usize,
    /// The time until the first executor that serves shards must stop, unless a leader renews its lease before then.
    pub left: Duration,
    /// The shards that were reported as served in requests whose extensions have not ended.
    pub served: BTreeSet<ShardId>,
}

impl RidingThrough {
    /// Names the shards that none of them serves, if there are any.
    #[must_use]
    pub fn unserved(&self, count: ShardCount) -> Option<String> {
        let shards = Vec::from_iter((0..count.get()).map(ShardId).filter(|shard| !self.served.contains(shard)));
        let unserved = shards.len();
        if unserved == 0 {
            return None;
        }

        let verb = if unserved == 1 { "is" } else { "are" };
        let listed = ranges(shards.into_iter());
        Some(format!("{unserved} of {count} shards {verb} not known to be served ({listed})"))
    }
}

impl fmt::Display for RidingThrough {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let serving = self.executors - self.idle;
        let left = span(millis(self.left));
        if serving > 0 {
            let subject = if serving == 1 { "executor is" } else { "executors are" };
            write!(
                f,
                "{serving} {subject} riding through on witnesses, and can serve for another {left} without a leader"
            )?;
        }

        let separator = if serving > 0 { "; " } else { "" };
        match self.idle {
            0 => Ok(()),
            1 => write!(f, "{separator}1 executor keeps its lease, but serves no shard"),
            idle => write!(f, "{separator}{idle} executors keep their leases, but serve no shard"),
        }
    }
}
