//! Facts for logs and metrics. The leader cannot log, so it returns a [`Note`] as an effect, and its actor records it.

use crate::error::Refusal;
use crate::health::Finding;
use crate::ids::{Address, ExecutorId, ShardEpoch, ShardId};
use crate::problem::ProblemStatus;
use crate::quota::ResourceName;
use std::time::Duration;

/// A fact for logs and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// This executor does not hold the shards that it should, so pushes do not seem to reach it.
    ClaimMismatch(ExecutorId),
    /// These leases have ended.
    Lapsed(Vec<ExecutorId>),
    /// This executor reaches the witnesses but not the leader. The witnesses are told to stop extending its lease.
    StaysAway(ExecutorId),
    /// PostgreSQL has failed over. The text says what is suspended, and for how long.
    Reconciling(String),
    /// The wait after a failover of PostgreSQL has ended, and shards move again.
    Reconciled,
    /// The new timeline of PostgreSQL has all commits and all managers, so the wait after a failover is skipped.
    SwitchedOver,
    /// PostgreSQL has gone back to an earlier timeline, and nothing is granted. The text tells the operator what to do.
    Outranked(String),
    /// PostgreSQL has gone back to an earlier timeline. No demotion time is set, so the leader goes on granting.
    WentBack(String),
    /// A pass has committed its plan.
    Passed {
        /// How many shards their owners must release.
        released: usize,
        /// How many shards got a new owner.
        granted: usize,
    },
    /// A pass could not commit and is tried again.
    PassFailed(String),
    /// An executor asked for an epoch above this one for the shard. That is refused, because too few epochs would be
    /// left for later owners.
    FloorRefused(ExecutorId, ShardId, ShardEpoch),
    /// These two executors keep oplogs in different stores. An agent that moves between them loses its state.
    StoresDiffer(ExecutorId, ExecutorId),
    /// A silent gateway was removed.
    GatewayReaped(crate::ids::GatewayId, Address),
    /// The write that removes silent gateways and old tunnel records has failed.
    ExpiryFailed(Refusal),
    /// This executor still runs, but a newer process at this address has taken its name.
    Displaced(ExecutorId, Address),
    /// This executor registered under a name that is drained, and is given no shards.
    StaysDrained(ExecutorId),
    /// This executor renews, but does not answer at the address that it gave. Neither pushes nor callers reach it.
    NotFound(ExecutorId),
    /// The number of executors that some gateway cannot reach has changed.
    Unreachable(usize),
    /// No gateway reaches this executor, so it gives up its shards.
    Emptied(ExecutorId),
    /// This executor keeps renewing, but has not received the answers for a whole lease.
    Unheard(ExecutorId),
    /// A host's fitness has changed, or the number of shards that it refuses.
    Reported {
        /// The executor that has reported.
        executor: ExecutorId,
        /// Why it is unfit, if it is.
        unfit: Option<String>,
        /// How many shards it refuses.
        refusals: usize,
    },
    /// The number of unfit executors, or of shards that nobody accepts, has changed.
    Unable {
        /// Executors that are unfit.
        unfit: usize,
        /// Shards that every executor that could take them has refused.
        refused: usize,
    },
    /// The number of shards that are being loaded or prepared has changed.
    Moving {
        /// Shards that have an owner and are not served yet.
        loading: usize,
        /// Shards that their next owner prepares.
        preparing: usize,
    },
    /// The number of parked or bad shards has changed.
    SetAside {
        /// Shards that nobody may load.
        parked: usize,
        /// Shards that are refused by hosts that can load others.
        bad: usize,
    },
    /// The problems that `status` lists now.
    Problems(Vec<ProblemStatus>),
    /// No executor declares a kind that has stored objects. This is the sentence that `status` shows.
    UndeclaredKind(String),
    /// A shard or a host has failed.
    Found(Finding),
    /// The configured definition of this resource cannot be applied.
    QuotaRefused(ResourceName, Refusal),
    /// No shard has an owner yet, and the leader waits for more executors before it assigns any.
    Settling,
    /// The leader's process was paused, so it could not hear renewals. It has extended all leases.
    StoodStill {
        /// How long ago its last step was.
        span: Duration,
        /// How many executors got a full lease from now. The others have been silent since the previous pause, and got
        /// only the lost time.
        in_full: usize,
    },
}
