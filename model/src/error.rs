//! The errors of calls between processes. Each refusal carries the evidence for it, and tells the caller whether to
//! retry.
//!
//! `rpc` maps each refusal to a gRPC status, and `docs/reference/errors.md` has a section for each.

use crate::ids::{Address, InvalidValue, Revision, ShardEpoch, ShardId};
use crate::message::Owner;
use crate::refusal::{Class, Credential, Mismatch, OUTCOME_UNKNOWN, QuotaExhausted, UNREACHABLE};
use std::time::Duration;

/// Why a parked shard has no owner.
pub const PARKED: &str = "it is parked until an operator runs `shard-manager unpark`";

/// Why a call was refused: nothing of it was done.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    /// `SHARDING_NOT_READY`: this executor holds no live lease.
    #[error("executor {executor} holds no live lease; refresh the routing table and retry")]
    ShardingNotReady {
        /// Its name.
        executor: String,
    },
    /// `WRONG_OWNER`: the shard belongs elsewhere.
    #[error("shard {shard} is not held by this executor (its knowledge is of revision {revision})")]
    WrongOwner {
        /// The shard asked for.
        shard: ShardId,
        /// The owner, if it is known.
        owner: Option<Owner>,
        /// The revision of the last state that the refusing process knows.
        revision: Revision,
    },
    /// `HANDOFF_IN_PROGRESS`: the shard is between two owners.
    #[error("shard {shard} is being handed off: {why}")]
    HandoffInProgress {
        /// The shard.
        shard: ShardId,
        /// What it waits for.
        why: String,
    },
    /// `SHARD_UNASSIGNED`: no executor owns the shard.
    #[error("shard {shard} has no owner: {why}")]
    ShardUnassigned {
        /// The shard.
        shard: ShardId,
        /// What it waits for.
        why: String,
    },
    /// `SHARD_UNASSIGNED` with the detail `parked`: nobody may load the shard, so waiting does not help. It has no
    /// reason code of its own, because older clients would treat a new code as an unknown outcome.
    #[error("shard {shard} has no owner: {PARKED}")]
    ShardParked {
        /// The shard.
        shard: ShardId,
    },
    /// `DRAINING`: this executor is leaving and admits nothing new.
    #[error("executor {executor} is draining")]
    Draining {
        /// Its name.
        executor: String,
    },
    /// `NOT_LEADER`: this manager does not lead.
    #[error("this manager does not lead")]
    NotLeader {
        /// The leader's address, if it is known.
        leader: Option<Address>,
    },
    /// `LEADERSHIP_UNCONFIRMED`: whether this manager still leads could not be confirmed in time.
    #[error("leadership could not be confirmed: {why}")]
    LeadershipUnconfirmed {
        /// What the store said.
        why: String,
    },
    /// `STORE_UNAVAILABLE`: the store did not take the write; this attempt has done nothing.
    #[error("the store is unavailable: {why}")]
    StoreUnavailable {
        /// What it said.
        why: String,
    },
    /// `EPOCH_FENCED`: storage has recorded another owner for the oplog.
    #[error("fenced: storage has recorded epoch {recorded} (another writer), this executor holds {held}")]
    EpochFenced {
        /// The epoch held here.
        held: ShardEpoch,
        /// The epoch that storage has recorded.
        recorded: ShardEpoch,
    },
    /// `UNKNOWN_EXECUTOR`: the executor is not registered. Its lease has lapsed, it has deregistered, or it never
    /// registered.
    #[error("this executor is not registered (its lease lapsed, it deregistered, or it was never seen)")]
    UnknownExecutor,
    /// `SUPERSEDED`: a newer process has this executor's name.
    #[error(
        "a newer process registered under the same name: if both are to run, give each its own (executor.name, or the option `name` of a library)"
    )]
    Superseded,
    /// `NAME_TAKEN`: another process has this executor's name, and the manager could not find this executor at the
    /// address that it gave.
    #[error("the name {name} is taken, and {why}")]
    NameTaken {
        /// The name.
        name: String,
        /// What the manager found at the address.
        why: String,
    },
    /// `UNHEARD`: this executor's renewals arrive, but it has received none of the answers for a whole lease.
    #[error("grants to this executor went unheard for a whole lease")]
    Unheard,
    /// `PLAN_STALE`: the state has changed since the plan was made.
    #[error("the plan was made at revision {expected}, the state is at {actual}")]
    PlanStale {
        /// The plan's revision.
        expected: Revision,
        /// The state's revision.
        actual: Revision,
    },
    /// `SHARD_COUNT_MISMATCH`, `CLUSTER_ID_MISMATCH`, `HASH_SCHEME_MISMATCH`: the caller belongs to another cluster, or
    /// maps keys to shards differently.
    #[error("{what} differs: this cluster has {expected}, the caller {actual}")]
    Mismatch {
        /// Which setting differs.
        what: Mismatch,
        /// The cluster's value.
        expected: String,
        /// The caller's value.
        actual: String,
    },
    /// `OVERLOADED`: a bound was reached.
    #[error("overloaded: {resource} at {used} of {limit}")]
    Overloaded {
        /// Which bound.
        resource: String,
        /// How much is used.
        used: u64,
        /// The bound.
        limit: u64,
    },
    /// `QUOTA_EXHAUSTED`: a quota has too little left.
    #[error("{0}")]
    QuotaExhausted(QuotaExhausted),
    /// `INVALID_FIELD`: the call itself is wrong.
    #[error("{0}")]
    InvalidField(InvalidValue),
    /// `UNKNOWN_METHOD`: no such agent type or method on this executor.
    #[error("no such agent type or method: {what}")]
    UnknownMethod {
        /// What was asked for.
        what: String,
    },
    /// `INVOCATION_REJECTED`: the agent's own code rejected the call. Its state is unchanged.
    #[error("the agent refused: {why}")]
    InvocationRejected {
        /// The agent's explanation.
        why: String,
    },
    /// `OPLOG_DAMAGED`: the agent's stored oplog is corrupt. Nothing was done.
    #[error("the agent's oplog is damaged: {why}")]
    OplogDamaged {
        /// Where, and what was found.
        why: String,
    },
    /// `APP_UNAVAILABLE`: the application behind a bridged agent type was not reached, or is temporarily unable to
    /// answer. Nothing was stored, but the application may have been asked.
    ///
    /// If an agent of any type panics, the calls that were waiting for it and never began get this too. They can be
    /// repeated safely.
    #[error("the application of agent type {kind} did not answer usably: {why}")]
    AppUnavailable {
        /// The agent type.
        kind: String,
        /// How the call to the application failed.
        why: String,
    },
    /// `APP_FAULT`: the application behind a bridged agent type gave an invalid answer. Or it failed in every attempt
    /// of a call that uses a budget quota: each attempt is charged to the budget, so their number is limited. Nothing
    /// was stored.
    ///
    /// An agent of any type that fails repeatedly, as by panicking, is paused for a while. Calls to it get this during
    /// the pause, and do not run.
    #[error("the application of agent type {kind} gave no usable answer: {why}")]
    AppFault {
        /// The agent type.
        kind: String,
        /// What is wrong with its answer.
        why: String,
    },
    /// `BAD_JOIN_TOKEN`, `BAD_LEASE_KEY`, `BAD_ADMIN_TOKEN`.
    #[error("the {0} is not accepted")]
    BadCredential(Credential),
}

impl Refusal {
    /// What a caller should do.
    #[must_use]
    pub const fn class(&self) -> Class {
        match self {
            Self::ShardingNotReady { .. }
            | Self::WrongOwner { .. }
            | Self::HandoffInProgress { .. }
            | Self::ShardUnassigned { .. }
            | Self::ShardParked { .. }
            | Self::Draining { .. }
            | Self::NotLeader { .. }
            | Self::LeadershipUnconfirmed { .. }
            | Self::StoreUnavailable { .. }
            | Self::EpochFenced { .. }
            | Self::AppUnavailable { .. }
            | Self::NameTaken { .. }
            | Self::QuotaExhausted(_)
            | Self::Overloaded { .. } => Class::Retry,
            Self::PlanStale { .. }
            | Self::InvalidField(_)
            | Self::UnknownMethod { .. }
            | Self::AppFault { .. }
            | Self::OplogDamaged { .. }
            | Self::InvocationRejected { .. } => Class::Rejected,
            Self::UnknownExecutor
            | Self::Superseded
            | Self::Unheard
            | Self::Mismatch { .. }
            | Self::BadCredential(_) => Class::Fatal,
        }
    }

    /// The machine-readable reason, as it appears in `google.rpc.ErrorInfo`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::ShardingNotReady { .. } => "SHARDING_NOT_READY",
            Self::WrongOwner { .. } => "WRONG_OWNER",
            Self::HandoffInProgress { .. } => "HANDOFF_IN_PROGRESS",
            Self::ShardUnassigned { .. } | Self::ShardParked { .. } => "SHARD_UNASSIGNED",
            Self::Draining { .. } => "DRAINING",
            Self::NotLeader { .. } => "NOT_LEADER",
            Self::LeadershipUnconfirmed { .. } => "LEADERSHIP_UNCONFIRMED",
            Self::StoreUnavailable { .. } => "STORE_UNAVAILABLE",
            Self::EpochFenced { .. } => "EPOCH_FENCED",
            Self::UnknownExecutor => "UNKNOWN_EXECUTOR",
            Self::Superseded => "SUPERSEDED",
            Self::NameTaken { .. } => "NAME_TAKEN",
            Self::Unheard => "UNHEARD",
            Self::PlanStale { .. } => "PLAN_STALE",
            Self::Mismatch { what: Mismatch::ShardCount, .. } => "SHARD_COUNT_MISMATCH",
            Self::Mismatch { what: Mismatch::Cluster, .. } => "CLUSTER_ID_MISMATCH",
            Self::Mismatch { what: Mismatch::HashScheme, .. } => "HASH_SCHEME_MISMATCH",
            Self::QuotaExhausted(_) => "QUOTA_EXHAUSTED",
            Self::Overloaded { .. } => "OVERLOADED",
            Self::InvalidField(_) => "INVALID_FIELD",
            Self::UnknownMethod { .. } => "UNKNOWN_METHOD",
            Self::InvocationRejected { .. } => "INVOCATION_REJECTED",
            Self::AppUnavailable { .. } => "APP_UNAVAILABLE",
            Self::AppFault { .. } => "APP_FAULT",
            Self::OplogDamaged { .. } => "OPLOG_DAMAGED",
            Self::BadCredential(Credential::JoinToken) => "BAD_JOIN_TOKEN",
            Self::BadCredential(Credential::LeaseKey) => "BAD_LEASE_KEY",
            Self::BadCredential(Credential::AdminToken) => "BAD_ADMIN_TOKEN",
        }
    }

    /// How long a caller should wait before it tries again. `None` if waiting does not help.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::QuotaExhausted(QuotaExhausted { retry_after_ms: 0, .. }) => None,
            Self::QuotaExhausted(exhausted) => Some(Duration::from_millis(exhausted.retry_after_ms)),
            Self::ShardingNotReady { .. }
            | Self::HandoffInProgress { .. }
            | Self::ShardUnassigned { .. }
            | Self::ShardParked { .. } => Some(Duration::from_millis(50)),
            Self::LeadershipUnconfirmed { .. }
            | Self::StoreUnavailable { .. }
            | Self::AppUnavailable { .. }
            | Self::NameTaken { .. }
            | Self::Overloaded { .. } => Some(Duration::from_millis(200)),
            Self::WrongOwner { .. }
            | Self::Draining { .. }
            | Self::NotLeader { .. }
            | Self::EpochFenced { .. }
            | Self::UnknownExecutor
            | Self::Superseded
            | Self::Unheard
            | Self::PlanStale { .. }
            | Self::Mismatch { .. }
            | Self::InvalidField(_)
            | Self::UnknownMethod { .. }
            | Self::InvocationRejected { .. }
            | Self::AppFault { .. }
            | Self::OplogDamaged { .. }
            | Self::BadCredential(_) => None,
        }
    }
}

impl From<QuotaExhausted> for Refusal {
    fn from(exhausted: QuotaExhausted) -> Self {
        Self::QuotaExhausted(exhausted)
    }
}

/// Why a call failed. The variants distinguish a call that certainly did nothing from one that may have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CallError {
    /// The other side answered: nothing was done.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The call never left this process: nothing was done.
    #[error("not reached: {0}")]
    Unreachable(NotReached),
    /// The call may or may not have taken effect. The caller must find out, and not assume either.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// Why a call never left this process.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{}{why}", if *barrier == Barrier::Certificate { "CERTIFICATE_REFUSED: " } else { "" })]
pub struct NotReached {
    /// What has stopped it.
    pub barrier: Barrier,
    /// The details, for people.
    pub why: String,
}

/// What keeps a call from its peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Barrier {
    /// There is no connection to the peer. That may pass by itself.
    Connection,
    /// One side refused the other's certificate. Trying again helps only after a certificate was replaced.
    Certificate,
    /// The next hop refused a gateway's own credentials.
    GatewayCredentials,
}

impl CallError {
    /// There is no connection to the peer.
    #[must_use]
    pub fn unreachable(why: impl std::fmt::Display) -> Self {
        Self::stopped_by(Barrier::Connection, why)
    }

    /// `barrier` has kept the call from its peer.
    #[must_use]
    pub fn stopped_by(barrier: Barrier, why: impl std::fmt::Display) -> Self {
        Self::Unreachable(NotReached { barrier, why: why.to_string() })
    }

    /// Whether [`Barrier::Certificate`] has stopped the call.
    #[must_use]
    pub const fn is_certificate_refused(&self) -> bool {
        matches!(self, Self::Unreachable(NotReached { barrier: Barrier::Certificate, .. }))
    }

    /// The machine-readable reason, spelled the same on the wire, in metrics and in `docs/reference/errors.md`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::Unreachable(_) => UNREACHABLE,
            Self::Unknown(_) => OUTCOME_UNKNOWN,
        }
    }
}
