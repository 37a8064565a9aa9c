//! What goes into a step of the leader, and what comes out.
//!
//! The leader does no I/O. Its *shell*, the `Leader` actor, turns each request and each result into an [`Event`], and
//! performs the [`Effect`]s that the step returns. The parent module explains *set*, *claim*, *life* and *follower*.

use super::{GatewayCall, Note, PollId};
use crate::command::{Changes, Command, Outcome};
use crate::error::Refusal;
use crate::ids::{Address, ExecutorId, ExecutorName, LeaseKeyHash, Revision, ShardId, StoreMark};
use crate::membership::{BeatAnswer, Joined, SecretHash};
use crate::message::Push;
use crate::problem::ObjectName;
use crate::protocol::{Ending, Grant, Registration, Renewal};
use crate::quota::{Definitions, QuotaChange, QuotaReport, ReservationRequest, ReservationState, ResourceName};
use crate::reachability::{Report, ReportAnswer};
use crate::set::Claim;
use crate::state::ClusterState;
use crate::steering::Steer;
use crate::time::Tick;
use crate::timeline::switchover::ManagerList;
use crate::witness::{Poll, PollAnswer};
use std::sync::Arc;
use std::time::Duration;

/// Ties a reply to the request that waits for it. The shell chooses it. It is unique within one leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Ties the outcome of a commit to its cause. The leader chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(pub u64);

/// The result of a commit that has succeeded.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Committed {
    /// The state after the commit.
    pub state: Arc<ClusterState>,
    /// What the whole write changed. One write may carry several batches, and they all share this.
    pub changes: Arc<Changes>,
    /// The result of each command of the batch, in order.
    pub results: Vec<Result<Outcome, Refusal>>,
}

/// Why a commit was not made.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum CommitFailure {
    /// Nothing was written, for certain. The commit may be tried again.
    Unavailable(String),
    /// This process no longer owns the store, or can no longer tell whether it does.
    Lost(String),
}

/// The answer of the store to "do we still lead?".
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Confirmation {
    /// Yes, according to a check that began after [`Effect::Confirm`].
    Leads,
    /// No, or it could not be confirmed in time.
    Lost(String),
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// `Register` arrived.
    Register {
        /// The request to answer.
        request: RequestId,
        /// What the executor has sent.
        registration: Box<Registration>,
        /// The hash of its lease key.
        key_hash: LeaseKeyHash,
        /// The time in Unix milliseconds. It is only displayed.
        at_ms: i64,
    },
    /// The answer to [`Effect::Probe`].
    Probed {
        /// The registration that waits for the probe.
        request: RequestId,
        /// The executor that answered at the probed address, if any.
        answered_by: Option<ExecutorId>,
    },
    /// An answer to [`Effect::Look`].
    Looked {
        /// The executor that was looked for.
        executor: ExecutorId,
        /// Whether it answered at its address.
        found: bool,
    },
    /// `RenewShardLease` arrived.
    Renew {
        /// The request to answer.
        request: RequestId,
        /// What the executor has sent.
        renewal: Box<Renewal>,
        /// The hash of the lease key that was presented.
        key_hash: LeaseKeyHash,
    },
    /// `Deregister` arrived.
    Deregister {
        /// The request to answer.
        request: RequestId,
        /// Who leaves.
        id: ExecutorId,
        /// The hash of the lease key that was presented.
        key_hash: LeaseKeyHash,
        /// Its final quota totals.
        quotas: Option<QuotaReport>,
        /// Whether it stopped or crashed.
        ending: Ending,
    },
    /// An operator changes a quota.
    Quota(RequestId, QuotaChange),
    /// A caller opens, extends or closes a reservation.
    Reserve(RequestId, ReservationRequest),
    /// The caller of this [`Event::Reserve`] has gone. If the request was still queued, it gets no answer.
    Withdraw(RequestId, ResourceName),
    /// The manager's configuration has these quotas. Sent once, after the first [`Event::Utc`].
    ConfigureQuotas(Definitions),
    /// The manager is about to give up its leadership. It first waits for the writes that this event causes.
    Stopping,
    /// A reading of the UTC clock, in Unix milliseconds. The periods of renewing budgets follow it. The first reading
    /// is also the basis of all other dates that the leader stores.
    Utc(i64),
    /// An operator drains the executor with this name, or ends its drain.
    SetDraining {
        /// The request to answer.
        request: RequestId,
        /// Which executor.
        name: ExecutorName,
        /// True to drain it, and false to end the drain.
        draining: bool,
    },
    /// An operator drains the executor with this id. A successor of the same name is not drained.
    DrainLife(RequestId, ExecutorId),
    /// An operator moves, pins or unpins a shard, or pauses or resumes balancing.
    Steer {
        /// The request to answer.
        request: RequestId,
        /// What the operator asks for.
        steer: Steer,
        /// Who asks, for the history.
        by: Option<String>,
    },
    /// An operator says that an executor has left on purpose, so that it is no longer reported as missing.
    Forget {
        /// The request to answer.
        request: RequestId,
        /// The name of the executor.
        name: ExecutorName,
        /// Whether the history says that it left.
        in_history: bool,
    },
    /// An operator asks to retry this object's work, such as an alarm or a message, which its executor has stopped.
    RetryObject(RequestId, ObjectName),
    /// An operator moves the cluster to the oplog store with this mark.
    SetOplogStore(RequestId, StoreMark),
    /// An executor offers the mark of its database of objects, for a cluster that has none.
    OfferDatabaseMark(RequestId, StoreMark),
    /// The store answered [`Effect::Confirm`].
    Confirmed(Confirmation),
    /// This witness answered [`Effect::Poll`].
    Polled(PollId, Address, PollAnswer),
    /// A gateway called, and presented the key with this hash.
    Gateway(RequestId, GatewayCall, SecretHash),
    /// A gateway says which hosts it reaches.
    Reachability(RequestId, Report),
    /// A commit ended.
    CommitEnded {
        /// The batch of that [`Effect::Commit`].
        batch: BatchId,
        /// Whether it was stored.
        result: Result<Committed, CommitFailure>,
    },
    /// An executor answered a push with its claim.
    PushAnswered {
        /// The executor that answered.
        executor: ExecutorId,
        /// What it holds.
        claim: Option<Claim>,
    },
    /// The process of this executor is known to exist, so its lease runs on as if it had renewed.
    Vouch(ExecutorId),
    /// The managers' notes have been read from PostgreSQL.
    ManagersListed(Arc<ManagerList>),
    /// The time armed with [`Effect::Arm`] has come.
    Timer,
}

/// An answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// To `Register` and `RenewShardLease`.
    Granted(Grant),
    /// To [`Event::Reserve`].
    Reservation(ReservationState),
    /// To [`GatewayCall::Join`].
    Joined(Joined),
    /// To [`GatewayCall::Beat`].
    Beat(BeatAnswer),
    /// To [`Event::Reachability`].
    Reachability(ReportAnswer),
    /// To any other request that has succeeded.
    Done,
    /// Nothing was done.
    Refused(Refusal),
    /// It may or may not have been done: the leadership ended before the write's outcome was known.
    Unknown(String),
}

/// What should happen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write these commands atomically. Answered by [`Event::CommitEnded`].
    Commit {
        /// Names the batch in the answer.
        batch: BatchId,
        /// The commands, in the order in which to apply them.
        commands: Vec<Command>,
    },
    /// Check that this process still leads; answered by [`Event::Confirmed`]. Only one runs at a time.
    Confirm,
    /// Call a witness once. Report an answer as [`Event::Polled`], and report no failure.
    ///
    /// The answer reports *silences*: how long ago the witness last extended each lease. If this machine sleeps during
    /// the call, subtract the time asleep from them, because the leader's clock has not counted it.
    Poll {
        /// Names the poll in the answer.
        id: PollId,
        /// What to ask.
        poll: Poll,
        /// How long to wait for the answer.
        within: Duration,
    },
    /// A standby should lead instead, for this reason. The leader works on until it is stopped.
    Yield(String),
    /// Answer a request.
    Reply(RequestId, Reply),
    /// Ask which executor listens at `address`; answered by [`Event::Probed`] within a bounded time.
    Probe {
        /// Whose registration waits.
        request: RequestId,
        /// Whom to call.
        address: Address,
    },
    /// See whether this executor answers at its address; answered by [`Event::Looked`] within a bounded time.
    Look(ExecutorId, Address),
    /// Open a session that pushes sets to this new executor. Followers get none.
    OpenSession(ExecutorId, Address),
    /// An executor is gone: end its session.
    CloseSession(ExecutorId),
    /// Deliver this newest set of an executor. It replaces any set that is still undelivered.
    Push(Push),
    /// There is news about quotas: ask an executor to renew at once, by pushing its set again. A lost hint costs only
    /// time.
    Hint(Push),
    /// There is new advice or a retry for an executor: ask it to renew at once, in the same way as [`Effect::Hint`].
    Prompt(Push),
    /// For the history: an executor serves what it was granted up to this revision, except the shards that it is
    /// loading.
    Served {
        /// The executor that serves.
        executor: ExecutorId,
        /// The revision that it has applied.
        applied: Revision,
        /// The shards that it is still loading, in ascending order.
        loading: Vec<ShardId>,
    },
    /// The executor has applied this revision, so no older set needs to be pushed again.
    Delivered(ExecutorId, Revision),
    /// Send [`Event::Timer`] at this time. This replaces the time that was armed before.
    Arm(Tick),
    /// A new committed state, with what changed: publish and log it.
    Publish(Arc<ClusterState>, Arc<Changes>),
    /// A fact for logs and metrics.
    Note(Note),
    /// This leadership is over.
    EndLeadership(String),
}
