//! What goes into a leader's step, and what comes out.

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
use crate::witness::{Poll, PollAnswer};
use std::sync::Arc;
use std::time::Duration;

/// Ties a reply to the request that waits for it. Minted by the shell, unique within one leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Ties the outcome of a commit to its cause. Minted by the core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BatchId(pub u64);

/// What a commit came to.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Committed {
    /// The state after it.
    pub state: Arc<ClusterState>,
    /// What the whole write changed; shared by all batches of one write.
    pub changes: Arc<Changes>,
    /// One per command, in order.
    pub results: Vec<Result<Outcome, Refusal>>,
}

/// Why a commit was not made.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum CommitFailure {
    /// Provably nothing was written; it may be tried again.
    Unavailable(String),
    /// This process does not own the store any more, or cannot know any more.
    Lost(String),
}

/// The answer of the store to "do we still lead?".
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Confirmation {
    /// Yes, as of a check that began after it was asked for.
    Leads,
    /// No, or it could not be confirmed in time (R7).
    Lost(String),
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// `Register` arrived.
    Register {
        /// Who waits.
        request: RequestId,
        /// What it said.
        registration: Box<Registration>,
        /// Hash of its key.
        key_hash: LeaseKeyHash,
        /// Unix milliseconds, for showing only.
        at_ms: i64,
    },
    /// The address of a registering life was asked who is there (R35).
    Probed {
        /// Whose registration waits for this.
        request: RequestId,
        /// Who answered there, if anybody did.
        answered_by: Option<ExecutorId>,
    },
    /// An answer to [`Effect::Look`].
    Looked {
        /// For whom.
        executor: ExecutorId,
        /// Whether it was there.
        found: bool,
    },
    /// `RenewShardLease` arrived.
    Renew {
        /// Who waits.
        request: RequestId,
        /// What it said.
        renewal: Box<Renewal>,
        /// Hash of the key that was presented.
        key_hash: LeaseKeyHash,
    },
    /// `Deregister` arrived.
    Deregister {
        /// Who waits.
        request: RequestId,
        /// Who leaves.
        id: ExecutorId,
        /// Hash of the key that was presented.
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
    /// The caller of that request has gone. It gets no answer if it was still in line.
    Withdraw(RequestId, ResourceName),
    /// The manager's configuration has these quotas. Sent once, after the first [`Event::Utc`].
    ConfigureQuotas(Definitions),
    /// The leadership is being given up, after the writes that this causes.
    Stopping,
    /// The UTC clock reads this, in Unix milliseconds. The periods of renewing budgets follow it. The first reading also dates
    /// departures.
    Utc(i64),
    /// An operator asks an executor to leave, or to stay.
    SetDraining {
        /// Who waits.
        request: RequestId,
        /// Which executor.
        name: ExecutorName,
        /// To leave?
        draining: bool,
    },
    /// An operator drains this life only.
    DrainLife(RequestId, ExecutorId),
    /// An operator moves, pins or unpins a shard, or pauses or resumes balancing.
    Steer {
        /// Who waits.
        request: RequestId,
        /// What.
        steer: Steer,
        /// Who asks, for the history.
        by: Option<String>,
    },
    /// An operator says that a name left on purpose.
    Forget {
        /// Who waits.
        request: RequestId,
        /// Which.
        name: ExecutorName,
        /// Whether the history says that it left.
        in_history: bool,
    },
    /// An operator retries what a host has stopped of this object.
    RetryObject(RequestId, ObjectName),
    /// An operator moves the cluster to the oplog store with this mark.
    SetOplogStore(RequestId, StoreMark),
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
        /// Which.
        batch: BatchId,
        /// How.
        result: Result<Committed, CommitFailure>,
    },
    /// An executor answered a push with its claim.
    PushAnswered {
        /// Who.
        executor: ExecutorId,
        /// What it holds.
        claim: Option<Claim>,
    },
    /// The process of this executor is known to exist, so its lease runs on as if it had renewed (U8).
    Vouch(ExecutorId),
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
    /// To the others.
    Done,
    /// Nothing was done.
    Refused(Refusal),
    /// It may or may not have been done: the leadership ended before the write's outcome was known.
    Unknown(String),
}

/// What should happen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write these as one unit, in order; answered by [`Event::CommitEnded`].
    Commit {
        /// Names the batch in the answer.
        batch: BatchId,
        /// In order.
        commands: Vec<Command>,
    },
    /// Check that this process still leads; answered by [`Event::Confirmed`]. One at a time (R7).
    Confirm,
    /// Call a witness, once. Only an answer is reported, as [`Event::Polled`]. If this machine has slept meanwhile, that
    /// time must be taken off the silences, because the leader's clock has not counted it.
    Poll {
        /// Names the poll in the answer.
        id: PollId,
        /// What to ask.
        poll: Poll,
        /// Then the call is given up.
        within: Duration,
    },
    /// A standby should lead instead, for this reason (W7). The leader works on until it is stopped.
    Yield(String),
    /// Answer a request.
    Reply(RequestId, Reply),
    /// Ask `address` who is there; answered by [`Event::Probed`] within a bounded time.
    Probe {
        /// Whose registration waits.
        request: RequestId,
        /// Whom to call.
        address: Address,
    },
    /// See whether this executor answers at its address; answered by [`Event::Looked`] within a bounded time.
    Look(ExecutorId, Address),
    /// An executor has entered: keep a session with it. Never for a follower.
    OpenSession(ExecutorId, Address),
    /// An executor is gone: end its session.
    CloseSession(ExecutorId),
    /// The newest set of an executor: deliver it, whatever was to be delivered before (R27).
    Push(Push),
    /// There is news about quotas: ask an executor to renew at once, by pushing its set again. A lost hint costs only time.
    Hint(Push),
    /// The same for new advice.
    Prompt(Push),
    /// For the history: an executor serves what it was granted up to this revision, except the shards that it is loading.
    Served {
        /// Who.
        executor: ExecutorId,
        /// The revision that it has applied.
        applied: Revision,
        /// Ascending.
        loading: Vec<ShardId>,
    },
    /// The executor has been seen to have applied this revision: nothing older need be repeated.
    Delivered(ExecutorId, Revision),
    /// Send [`Event::Timer`] at this time; replaces an earlier one.
    Arm(Tick),
    /// A new committed state, with what changed: publish and log it.
    Publish(Arc<ClusterState>, Arc<Changes>),
    /// A fact for logs and metrics.
    Note(Note),
    /// This leadership is over.
    EndLeadership(String),
}
