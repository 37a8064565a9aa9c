//! The inputs and outputs of [`Holder::step`](super::Holder::step).

use super::host::HostEvent;
use crate::error::{CallError, Refusal};
use crate::follow::ExecutorKind;
use crate::ids::{
    Address, ClusterName, ExecutorId, ExecutorName, ManagerId, Revision, ShardCount, ShardEpoch, ShardId,
};
use crate::message::{LeaseKey, Push, PushAnswer, Weight};
use crate::oplog_store::OplogStoreRef;
use crate::program::Program;
use crate::protocol::{Deregistration, Grant, Registration, Renewal};
use crate::time::Tick;
use crate::witness::{ExtensionAnswer, ExtensionRequest};
use std::time::Duration;

/// How an executor describes itself to managers. It is the same in all its lives.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Identity {
    /// The cluster it joins.
    pub cluster: ClusterName,
    /// Stable across restarts.
    pub name: ExecutorName,
    /// Where managers and routers dial it.
    pub address: Address,
    /// Failure domain, if any.
    pub zone: Option<String>,
    /// Its share relative to others.
    pub weight: Weight,
    /// The shard count that it was configured with. With `None`, it adopts the count in its first grant.
    pub shard_count: Option<ShardCount>,
    /// The oplog store that it uses, if any.
    pub oplog_store: Option<OplogStoreRef>,
    /// Its service and version.
    pub program: Program,
}

/// One life: a fresh id and its secret. An executor whose registration is gone asks for another life.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Life {
    /// The id.
    pub executor: ExecutorId,
    /// The secret that authenticates this life's calls.
    pub lease_key: LeaseKey,
    /// How it gets its sets.
    pub kind: ExecutorKind,
}

/// One call to the manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Attempt {
    /// The call's number, counted over all lives of this executor.
    pub number: u64,
    /// An instant before the request was sent. The lease is counted from it.
    pub noted: Tick,
    /// The life that asks.
    pub executor: ExecutorId,
}

/// One call to a witness.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct WitnessCall {
    /// Which witness.
    pub witness: Address,
    /// An instant before the request was sent. An extension is counted from it.
    pub noted: Tick,
    /// The life that asks.
    pub executor: ExecutorId,
}

/// Identifies a sweep or a recovery until it is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkId(pub u64);

/// Identifies a push until it is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// What a timer is for. There is one timer per purpose, and arming it again replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Purpose {
    /// The next call to the manager.
    Call,
    /// The end of the lease.
    Lapse,
    /// The end of `registration_patience`.
    Patience,
    /// The end of a wait while stopping: for the drain, for sweeps, or for the deregistration.
    Leave,
    /// The next call to the witnesses.
    Witnesses,
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The process is up. Jitter is derived from `seed`, which should differ between processes.
    Started {
        /// Any number.
        seed: u64,
    },
    /// A timer fired. It may be early or out of date, so the state machine checks the time itself.
    Timer(Purpose),
    /// A registration or renewal ended.
    Answered {
        /// Which call.
        attempt: Attempt,
        /// The grant, or why there is none.
        result: Result<Grant, CallError>,
    },
    /// A witness answered.
    Witnessed(WitnessCall, ExtensionAnswer),
    /// A deregistration ended.
    Deregistered {
        /// Which call.
        attempt: Attempt,
        /// Whether it succeeded.
        result: Result<(), CallError>,
    },
    /// A manager pushed a set.
    Pushed {
        /// The token for [`Effect::AnswerPush`].
        token: Token,
        /// Whether the push carries the hash of this life's secret.
        proven: bool,
        /// The push.
        push: Push,
    },
    /// Some shards of a running sweep have no agents left. [`Event::Swept`] still follows when the whole sweep is over.
    Cleared {
        /// Which sweep.
        id: WorkId,
        /// Some of its shards.
        shards: Vec<ShardId>,
    },
    /// A sweep is over: no agent of its shards is left.
    Swept(WorkId),
    /// A recovery is over.
    Recovered(WorkId),
    /// Storage refused a write because of its epoch.
    Fenced {
        /// The shard that was written to.
        shard: ShardId,
        /// The epoch it was written under.
        held: ShardEpoch,
        /// The epoch that storage has recorded, if any.
        recorded: Option<ShardEpoch>,
    },
    /// The host says what it can serve.
    Host(HostEvent),
    /// The stream that pushes sets to a library host has ended, so another manager may lead now.
    StreamEnded,
    /// Renew at once. Either a quota needs that, or the leader has asked for it.
    RenewNow,
    /// The answer to [`Effect::AskIdentity`].
    NewIdentity(Life),
    /// The agents' host is gone: nothing can be swept or recovered any more.
    HostGone,
    /// The process was asked to stop. Asked a second time, it stops at once.
    Shutdown,
}

/// A call to the manager.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Request {
    /// Introduces this life. The shell fills in the tunnel, and whether it can call witnesses.
    Register(Box<Registration>),
    /// Sends the claim and asks for a longer lease. The shell fills in the condition, the quotas, and whether it can
    /// call witnesses.
    Renew(Box<Renewal>),
    /// Gives everything back. The shell fills in the quotas.
    Deregister(Deregistration),
}

/// How the executor ends, and why.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Exit {
    /// The exit code: 0 after a requested stop, 1 after a failure, 69 if no manager answered, 77 if a credential was
    /// refused, and 78 if the configuration is at fault.
    pub code: u8,
    /// A sentence for people.
    pub why: String,
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Call the manager once. The shell must not retry.
    Call {
        /// Identifies the call in the event that reports its end.
        attempt: Attempt,
        /// What to ask.
        request: Request,
        /// The timeout. After it, the outcome is unknown.
        within: Duration,
    },
    /// Call a witness, once. Only an answer is reported, as [`Event::Witnessed`].
    AskWitness {
        /// Identifies the call in [`Event::Witnessed`].
        call: WitnessCall,
        /// What to ask.
        request: ExtensionRequest,
        /// The timeout.
        within: Duration,
    },
    /// Witnesses have extended the lease to this instant. Quota allotments last as long.
    Extended(Tick),
    /// Stop waiting for the call in flight.
    CancelCall,
    /// Wake up at an instant.
    Arm {
        /// What for.
        purpose: Purpose,
        /// When.
        at: Tick,
    },
    /// The cluster has this many shards.
    SizeFence(ShardCount),
    /// Admit work for a shard while the lease is live.
    OpenShard(ShardId, ShardEpoch),
    /// Admit nothing for a shard.
    CloseShard(ShardId),
    /// The lease ends at this instant.
    ArmFence(Tick),
    /// Admit nothing at all.
    CloseFence,
    /// Tell the host that these shards are lost, not handed over. This effect comes before the sweep of these shards,
    /// unless that sweep is already running. The same shard may be reported more than once, until its sweep ends.
    Lost {
        /// What is lost.
        shards: Vec<(ShardId, ShardEpoch)>,
        /// Never [`Loss::Narrowed`] or [`Loss::Refused`].
        why: Loss,
    },
    /// Stop the agents of these shards; running invocations may take `grace`.
    Sweep {
        /// Identifies the sweep in [`Event::Cleared`] and [`Event::Swept`].
        id: WorkId,
        /// What was given up or lost.
        shards: Vec<(ShardId, ShardEpoch)>,
        /// How long running invocations may take. Zero stops them at once.
        grace: Duration,
    },
    /// Start the agents of these shards.
    Recover {
        /// Identifies the recovery in [`Event::Recovered`].
        id: WorkId,
        /// What was gained.
        shards: Vec<(ShardId, ShardEpoch)>,
    },
    /// Answer a push.
    AnswerPush {
        /// The token of [`Event::Pushed`].
        token: Token,
        /// The answer.
        answer: Result<PushAnswer, Refusal>,
    },
    /// Create a fresh life, and report it with [`Event::NewIdentity`].
    AskIdentity,
    /// End the executor.
    Exit(Exit),
    /// Something worth a log line.
    Note(Note),
}

/// Why a shard stopped being admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Loss {
    /// A set came without it.
    Narrowed,
    /// A set came with another epoch for it.
    EpochChanged,
    /// The lease ended.
    Lapsed,
    /// The registration is gone.
    Unregistered,
    /// The executor leaves.
    Leaving,
    /// The host refused it.
    Refused,
}

impl Loss {
    /// One word for logs and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Narrowed => "narrowed",
            Self::EpochChanged => "epoch_changed",
            Self::Lapsed => "lapsed",
            Self::Unregistered => "unregistered",
            Self::Leaving => "leaving",
            Self::Refused => "refused",
        }
    }
}

/// Why a push was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ignored {
    /// This life has not received a grant yet.
    TooEarly,
    /// The executor follows another manager.
    Foreign,
    /// A newer set has been applied.
    Stale,
    /// The executor leaves.
    Leaving,
    /// The push was meant for another life.
    OtherLife,
    /// The push lacked the hash of this life's secret.
    Unproven,
    /// The push has another shard count.
    ShardCount,
}

impl Ignored {
    /// One word for logs and metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TooEarly => "too_early",
            Self::Foreign => "foreign",
            Self::Stale => "stale",
            Self::Leaving => "leaving",
            Self::OtherLife => "other_life",
            Self::Unproven => "unproven",
            Self::ShardCount => "shard_count",
        }
    }
}

/// A fact for the log; the message is fixed, the rest are fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// A shard is admitted.
    ShardGained {
        /// The shard.
        shard: ShardId,
        /// At which epoch.
        epoch: ShardEpoch,
        /// The revision of the set that assigns it.
        revision: Revision,
    },
    /// The time for draining before a stop is over. The remaining shards move without being prepared by their next
    /// owners.
    DrainCutShort {
        /// How many shards are left.
        left: usize,
        /// An estimate of how long the whole drain would have taken. `None` if no shard has moved.
        needed: Option<Duration>,
    },
    /// A shard is not admitted any more.
    ShardClosed {
        /// The shard.
        shard: ShardId,
        /// At which epoch it was held.
        epoch: ShardEpoch,
        /// The revision of the last set applied.
        revision: Revision,
        /// Why.
        cause: Loss,
    },
    /// The sweep of a shard is over: none of its agents is left. The executor no longer claims it at this epoch.
    ShardSwept {
        /// The shard.
        shard: ShardId,
        /// At which epoch it was held.
        epoch: ShardEpoch,
    },
    /// A recovery ended.
    RecoveryDone {
        /// How many shards.
        shards: usize,
    },
    /// The lease is live after it was not.
    LeaseLive {
        /// Until when.
        deadline: Tick,
    },
    /// The lease ended.
    LeaseLapsed {
        /// When.
        deadline: Tick,
    },
    /// Witnesses have extended the lease for the first time since the last grant.
    RidingThrough {
        /// When the lease ends without a grant.
        until: Tick,
    },
    /// A leader grants again.
    RodeThrough,
    /// The executor follows another manager process than before.
    Following {
        /// The manager that it follows now.
        manager: ManagerId,
        /// The manager that it followed before, if any.
        before: Option<ManagerId>,
    },
    /// A grant's set was not applied, because a newer set had been.
    SetStale {
        /// The grant's revision.
        revision: Revision,
        /// The applied one.
        applied: Revision,
    },
    /// A push was applied, or had been already.
    PushApplied {
        /// Its revision.
        revision: Revision,
    },
    /// A push was not applied.
    PushIgnored {
        /// From whom.
        manager: ManagerId,
        /// Its revision.
        revision: Revision,
        /// Why.
        why: Ignored,
    },
    /// The process ends without knowing that it was deregistered.
    NotDeregistered {
        /// How the last attempt failed.
        error: String,
    },
    /// A registration or renewal failed and will be repeated.
    AttemptFailed {
        /// How many failed in a row.
        failures: u32,
        /// When the next one starts.
        next: Tick,
        /// What was said.
        error: CallError,
    },
    /// The registration is gone, and a new life begins.
    Unregistered {
        /// What the manager said.
        refusal: Refusal,
    },
    /// Storage refused a write.
    WriteFenced {
        /// The shard that was written to.
        shard: ShardId,
        /// The epoch it was written under.
        held: ShardEpoch,
        /// The recorded one.
        recorded: Option<ShardEpoch>,
    },
}
