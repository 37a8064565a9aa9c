//! `ShardHost`: whatever does the work on the shards that a `LeaseHolder` holds.
//!
//! The lease holder knows only leases and shards. Through this trait it drives either the agent runtime or the library for
//! services. To *recover* a shard is to load it, and to *sweep* it is to end its work and let go of it.

use super::message::{Recover, Sweep};
use futures::future::LocalBoxFuture;
use leasehold_model::holder::Loss;
use leasehold_model::message::Condition;
use leasehold_model::problem::Problems;
use leasehold_model::progress::{Advice, Progress};
use leasehold_model::set::Holdings;
use leasehold_model::timeline::Timeline;
use leasehold_model::{ShardEpoch, ShardId, Tick};

/// The host has ended. The `LeaseHolder` closes the fence, gives its shards back and ends too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostGone;

/// Work that a host has accepted. Resolves when it is done.
pub type HostWork = LocalBoxFuture<'static, Result<(), HostGone>>;

/// What a `LeaseHolder` tells its host and asks of it.
///
/// The methods run on the thread that renews the lease, so they must not block. They are called in the order of the
/// lease holder's decisions. To keep that order, a host accepts the work in the call itself, not when the
/// [`HostWork`] is first polled.
///
/// A host reports a write that storage has refused by sending [`Fenced`](super::message::Fenced) to the lease holder.
/// To refuse a shard, or to report whether it can serve at all, it sends [`FromHost`](super::message::FromHost).
///
/// Only a follower (an executor that managers never dial) may send `FromHost`. A new leader waits for the reports of
/// followers before it places shards, but not for those of other executors.
pub trait ShardHost: Send + 'static {
    /// A lease has begun: the first one, or one after a lapse. The fence already knows the shard count and the lease's
    /// deadline.
    fn lease_live(&self) {}

    /// Shards were assigned. The fence opens for them right after this call.
    fn recover(&self, gained: Recover) -> HostWork;

    /// These shards are lost: their work must stop now, and nothing of them may be flushed.
    ///
    /// Called before their sweep, or during it if they were being handed over. A shard may be named more than once. The sweep of
    /// a shard that was not named here is an orderly hand-over under a live lease.
    fn lost(&self, _shards: &[(ShardId, ShardEpoch)], _why: Loss) {}

    /// Shards were revoked or lost. The fence is already closed for them.
    fn sweep(&self, closed: Sweep) -> HostWork;

    /// What renewals report about the host at `now`.
    fn condition(&self, now: Tick) -> Condition;

    /// Adds to the next report for the leader: which shards the host is loading or preparing, and its load. The first
    /// argument lists the shards that the executor holds.
    ///
    /// A host that serves a shard as soon as the fence opens it reports no loading shards.
    fn add_progress(&self, _claimed: &Holdings, _progress: &mut Progress) {}

    /// A grant names the timeline of the leader's PostgreSQL server. Called before the shards of that grant are assigned.
    fn granted_on(&self, _timeline: Timeline) {}

    /// Passes on the advice that came with a grant. Called after the shards of that grant are assigned. The advice is
    /// `None` before the first grant.
    fn advise(&self, _advice: Option<&Advice>) {}

    /// A call to the leader failed, or witnesses had to extend the lease. The next [`advise`](Self::advise) means that a
    /// leader is back.
    fn leader_missing(&self) {}

    /// The host's problems that need an operator. Each renewal reports them.
    fn problems(&self) -> Problems {
        Problems::default()
    }

    /// An operator has retried the problems with these numbers. Each grant repeats a number until the host stops
    /// reporting that problem.
    fn retry(&self, _numbers: &[u64]) {}

    /// The process is on its way out: every shard that is left is being closed.
    fn leaving(&self) {}

    /// Whether the host still runs. Asked before each registration and renewal, and at least once a second.
    fn is_alive(&self) -> bool;
}
