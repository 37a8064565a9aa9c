//! The HTTP status and the `Retry-After` with which a gateway reports a failed call.

use leasehold_model::error::{CallError, Refusal};
use leasehold_model::refusal::Credential;
use std::time::Duration;

/// The HTTP status of a refusal. A wrong owner is 421. A refusal that may pass with time is 503 or 429, and
/// [`retry_after_secs`] gives its `Retry-After`.
#[must_use]
pub const fn http_status(refusal: &Refusal) -> u16 {
    match refusal {
        Refusal::WrongOwner { .. } => 421,
        Refusal::ShardingNotReady { .. }
        | Refusal::HandoffInProgress { .. }
        | Refusal::ShardUnassigned { .. }
        | Refusal::ShardParked { .. }
        | Refusal::Draining { .. }
        | Refusal::NotLeader { .. }
        | Refusal::LeadershipUnconfirmed { .. }
        | Refusal::AppUnavailable { .. }
        | Refusal::NameTaken { .. }
        | Refusal::StoreUnavailable { .. } => 503,
        Refusal::AppFault { .. } => 502,
        Refusal::OplogDamaged { .. } => 500,
        Refusal::QuotaExhausted(_) | Refusal::Overloaded { .. } => 429,
        Refusal::EpochFenced { .. } | Refusal::PlanStale { .. } | Refusal::Mismatch { .. } => 409,
        Refusal::UnknownExecutor | Refusal::Superseded | Refusal::Unheard | Refusal::UnknownMethod { .. } => 404,
        Refusal::InvalidField(_) => 400,
        Refusal::InvocationRejected { .. } => 422,
        Refusal::BadCredential(Credential::JoinToken | Credential::AdminToken) => 401,
        Refusal::BadCredential(Credential::LeaseKey) => 403,
    }
}

/// The HTTP status of any failed call: 503 if the executor was not reached, and 504 if the outcome is unknown.
#[must_use]
pub const fn http_status_of(error: &CallError) -> u16 {
    match error {
        CallError::Refused(refusal) => http_status(refusal),
        CallError::Unreachable(_) => 503,
        CallError::Unknown(_) => 504,
    }
}

/// The value of `Retry-After`, in whole seconds and at least 1. It is `Some` exactly if the HTTP status is 503 or 429.
#[must_use]
pub fn retry_after_secs(error: &CallError) -> Option<u64> {
    if !matches!(http_status_of(error), 429 | 503) {
        return None;
    }
    let wait = match error {
        CallError::Refused(refusal) => refusal.retry_after(),
        CallError::Unreachable(_) | CallError::Unknown(_) => None,
    };
    let seconds = wait.unwrap_or(Duration::ZERO).as_millis().div_ceil(1000).clamp(1, 3600);
    u64::try_from(seconds).ok()
}
