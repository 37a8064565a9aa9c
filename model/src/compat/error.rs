//! The released shapes of [`crate::error`]. Programs match them exhaustively, so they gain no variant: `QUOTA_EXHAUSTED` is an
//! `Overloaded` whose `resource` is `quota:RETRY_MS:WAITED:NAME`. Only this file knows that form.

use crate::error;
use crate::ids::{Address, InvalidValue, Revision, ShardEpoch, ShardId};
use crate::message::Owner;
use crate::refusal::{Class, Credential, Mismatch, OUTCOME_UNKNOWN, QuotaExhausted, UNREACHABLE};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Declares the released enum, and converts the variants that are the same in both.
macro_rules! released_refusal {
    ($($variant:ident $({ $($field:ident: $type:ty),* })?,)*) => {
        /// Why a call was refused: nothing of it was done. [`error::Refusal`] describes the variants.
        ///
        /// Kept for released programs. Its successor is [`error::Refusal`].
        #[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[allow(missing_docs, reason = "described once, at error::Refusal")]
        pub enum Refusal {
            $($variant $({ $($field: $type),* })?,)*
            InvalidField(InvalidValue),
            BadCredential(Credential),
        }

        impl From<error::Refusal> for Refusal {
            fn from(refusal: error::Refusal) -> Self {
                match refusal {
                    $(error::Refusal::$variant $({ $($field),* })? => Self::$variant $({ $($field),* })?,)*
                    error::Refusal::InvalidField(invalid) => Self::InvalidField(invalid),
                    error::Refusal::BadCredential(credential) => Self::BadCredential(credential),
                    error::Refusal::QuotaExhausted(exhausted) => exhausted.into(),
                    error::Refusal::ShardParked { shard } => Self::ShardUnassigned { shard, why: error::PARKED.into() },
                }
            }
        }

        impl From<Refusal> for error::Refusal {
            fn from(refusal: Refusal) -> Self {
                refusal.quota_exhausted().map_or_else(
                    || match refusal {
                        Refusal::ShardUnassigned { shard, why } if why == error::PARKED => Self::ShardParked { shard },
                        $(Refusal::$variant $({ $($field),* })? => Self::$variant $({ $($field),* })?,)*
                        Refusal::InvalidField(invalid) => Self::InvalidField(invalid),
                        Refusal::BadCredential(credential) => Self::BadCredential(credential),
                    },
                    Self::QuotaExhausted,
                )
            }
        }
    };
}

released_refusal! {
    ShardingNotReady { executor: String },
    WrongOwner { shard: ShardId, owner: Option<Owner>, revision: Revision },
    HandoffInProgress { shard: ShardId, why: String },
    ShardUnassigned { shard: ShardId, why: String },
    Draining { executor: String },
    NotLeader { leader: Option<Address> },
    LeadershipUnconfirmed { why: String },
    StoreUnavailable { why: String },
    EpochFenced { held: ShardEpoch, recorded: ShardEpoch },
    UnknownExecutor,
    Superseded,
    NameTaken { name: String, why: String },
    Unheard,
    PlanStale { expected: Revision, actual: Revision },
    Mismatch { what: Mismatch, expected: String, actual: String },
    Overloaded { resource: String, used: u64, limit: u64 },
    UnknownMethod { what: String },
    InvocationRejected { why: String },
    OplogDamaged { why: String },
    AppUnavailable { kind: String, why: String },
    AppFault { kind: String, why: String },
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        error::Refusal::from(self.clone()).fmt(f)
    }
}

impl std::error::Error for Refusal {}

// These are `const`, so they cannot convert and ask.
impl Refusal {
    /// What a caller should do.
    #[must_use]
    pub const fn class(&self) -> Class {
        match self {
            Self::ShardingNotReady { .. }
            | Self::WrongOwner { .. }
            | Self::HandoffInProgress { .. }
            | Self::ShardUnassigned { .. }
            | Self::Draining { .. }
            | Self::NotLeader { .. }
            | Self::LeadershipUnconfirmed { .. }
            | Self::StoreUnavailable { .. }
            | Self::EpochFenced { .. }
            | Self::AppUnavailable { .. }
            | Self::NameTaken { .. }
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

    /// The machine-readable reason, as it stands in `google.rpc.ErrorInfo`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::ShardingNotReady { .. } => "SHARDING_NOT_READY",
            Self::WrongOwner { .. } => "WRONG_OWNER",
            Self::HandoffInProgress { .. } => "HANDOFF_IN_PROGRESS",
            Self::ShardUnassigned { .. } => "SHARD_UNASSIGNED",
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
            Self::Overloaded { .. } if self.quota_retry_after().is_some() => "QUOTA_EXHAUSTED",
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

    /// How long a caller should wait before it tries again, where waiting helps.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        if let Some(wait) = self.quota_retry_after() {
            return if wait.is_zero() { None } else { Some(wait) };
        }
        match self {
            Self::ShardingNotReady { .. } | Self::HandoffInProgress { .. } | Self::ShardUnassigned { .. } => {
                Some(Duration::from_millis(50))
            }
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
    fn from(QuotaExhausted { resource, used, limit, retry_after_ms, waited }: QuotaExhausted) -> Self {
        Self::Overloaded { resource: format!("quota:{retry_after_ms}:{waited}:{resource}"), used, limit }
    }
}

impl Refusal {
    /// The details, if this is `QUOTA_EXHAUSTED`.
    #[must_use]
    pub fn quota_exhausted(&self) -> Option<QuotaExhausted> {
        let Self::Overloaded { resource, used, limit } = self else { return None };
        parse(resource, *used, *limit)
    }

    /// When to try again, if this is `QUOTA_EXHAUSTED`. Parsed by hand because its callers are `const`.
    const fn quota_retry_after(&self) -> Option<Duration> {
        let Self::Overloaded { resource, .. } = self else { return None };
        let [b'q', b'u', b'o', b't', b'a', b':', digits @ ..] = resource.as_bytes() else { return None };
        let (mut digits, mut ms) = (digits, 0_u64);
        while let [digit @ b'0'..=b'9', rest @ ..] = digits {
            ms = ms.saturating_mul(10).saturating_add((*digit - b'0') as u64);
            digits = rest;
        }
        Some(Duration::from_millis(ms))
    }
}

fn parse(text: &str, used: u64, limit: u64) -> Option<QuotaExhausted> {
    let mut parts = text.strip_prefix("quota:")?.splitn(3, ':');
    let (retry_after_ms, waited) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some(QuotaExhausted { resource: parts.next()?.to_owned(), used, limit, retry_after_ms, waited })
}

/// Why a call did not end well: three outcomes, never two.
///
/// Kept for released programs. Its successor is [`error::CallError`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CallError {
    /// The other side answered: nothing was done.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The call never left this process: nothing was done.
    #[error("not reached: {0}")]
    Unreachable(String),
    /// It may or may not have been done. To be looked up, never assumed.
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

impl CallError {
    /// No connection was made, because one side refused the other's certificate.
    #[must_use]
    pub fn certificate_refused(why: impl std::fmt::Display) -> Self {
        error::CallError::certificate_refused(why).into()
    }

    /// Whether [`Self::certificate_refused`] made it. Trying again helps only after a certificate was replaced.
    #[must_use]
    pub fn is_certificate_refused(&self) -> bool {
        error::CallError::from(self.clone()).is_certificate_refused()
    }

    /// The machine-readable reason, spelled the same on the wire, in metrics and in `docs/errors.md`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::Unreachable(_) => UNREACHABLE,
            Self::Unknown(_) => OUTCOME_UNKNOWN,
        }
    }
}

impl From<error::CallError> for CallError {
    fn from(error: error::CallError) -> Self {
        match error {
            error::CallError::Refused(refusal) => Self::Refused(refusal.into()),
            error::CallError::Unreachable(why) => Self::Unreachable(why),
            error::CallError::Unknown(why) => Self::Unknown(why),
        }
    }
}

impl From<CallError> for error::CallError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(refusal) => Self::Refused(refusal.into()),
            CallError::Unreachable(why) => Self::Unreachable(why),
            CallError::Unknown(why) => Self::Unknown(why),
        }
    }
}
