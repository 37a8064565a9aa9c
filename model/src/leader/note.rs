//! What the leader has to say to logs and metrics.

use crate::error::Refusal;
use crate::health::Finding;
use crate::ids::{Address, ExecutorId, ShardEpoch, ShardId};
use crate::problem::ProblemStatus;
use crate::quota::ResourceName;
use std::time::Duration;

/// A fact for logs and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// A claim was not what the executor should hold: pushes to it are not landing (R15).
    ClaimMismatch(ExecutorId),
    /// These leases have ended.
    Lapsed(Vec<ExecutorId>),
    /// This executor reaches the witnesses but not the leader. They are told to refuse it (W6).
    StaysAway(ExecutorId),
    /// PostgreSQL has failed over. Says what follows (W9).
    Reconciling(String),
    /// Shards move again after that.
    Reconciled,
    /// PostgreSQL has gone back to an earlier timeline, and nothing is granted. Says what to do (W11).
    Outranked(String),
    /// The same without a demotion time: the leader grants all the same.
    WentBack(String),
    /// A pass ended: shards released and granted by its plan.
    Passed {
        /// Taken out of a set.
        released: usize,
        /// Given away.
        granted: usize,
    },
    /// A pass could not commit and is tried again.
    PassFailed(String),
    /// An executor reported an epoch floor that cannot be minted above.
    FloorRefused(ExecutorId, ShardId, ShardEpoch),
    /// These two keep their agents' oplogs in different stores: whatever moves between them loses its state.
    StoresDiffer(ExecutorId, ExecutorId),
    /// A silent gateway was removed.
    GatewayReaped(crate::ids::GatewayId, Address),
    /// Silent gateways or old departures could not be removed.
    ExpiryFailed(Refusal),
    /// The first runs and is superseded: the process at this address has its name.
    Displaced(ExecutorId, Address),
    /// This executor came in under a name that is drained, and is given no shards.
    StaysDrained(ExecutorId),
    /// This executor renews, and does not answer at the address that it gave: neither pushes nor callers reach it.
    NotFound(ExecutorId),
    /// The number of executors that some gateway cannot reach has changed.
    Unreachable(usize),
    /// No gateway reaches this executor, so it gives up its shards.
    Emptied(ExecutorId),
    /// Grants to this executor have gone unheard for a whole lease (R46).
    Unheard(ExecutorId),
    /// A host's fitness has changed, or the number of shards that it refuses.
    Reported {
        /// Whose host.
        executor: ExecutorId,
        /// Why it is unfit, if it is.
        unfit: Option<String>,
        /// How many shards it refuses.
        refusals: usize,
    },
    /// One of these totals has changed.
    Unable {
        /// Executors that are unfit.
        unfit: usize,
        /// Shards that every executor that could take them has refused.
        refused: usize,
    },
    /// One of these totals has changed.
    Moving {
        /// Shards that have an owner and are not served yet.
        loading: usize,
        /// Shards that their next owner prepares.
        preparing: usize,
    },
    /// One of these totals has changed.
    SetAside {
        /// Shards that nobody may load.
        parked: usize,
        /// Shards that are refused by hosts that can load others.
        bad: usize,
    },
    /// The problems that `status` lists now.
    Problems(Vec<ProblemStatus>),
    /// A shard or a host has failed.
    Found(Finding),
    /// The configured definition of this resource cannot be applied.
    QuotaRefused(ResourceName, Refusal),
    /// A cold cluster waits for more executors (R33).
    Settling,
    /// This leader took no step for so long that it cannot know who was silent meanwhile: no lease ended by that.
    StoodStill {
        /// How long ago its last step was.
        span: Duration,
        /// How many executors have their lease in full from now; the others were not heard since it last stood still.
        in_full: usize,
    },
}
