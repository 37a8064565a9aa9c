//! Converts refusals to gRPC and HTTP statuses, and gRPC statuses back.
//! `docs/reference/errors.md` has a section per reason.
//!
//! A status carries `google.rpc.ErrorInfo` (domain [`DOMAIN`], the reason, every detail as metadata) and, where waiting
//! helps, `google.rpc.RetryInfo`. A client gets the exact [`Refusal`] back.

mod details;
mod http;

pub use details::details;
pub use http::{http_status, http_status_of, retry_after_secs};

use crate::security::Denied;
use crate::security::client::CertificateRefused;
use crate::tunnel::Rejection;
use leasehold_model::InvalidValue;
use leasehold_model::error::{Barrier, CallError, Refusal};
use leasehold_model::refusal::Credential;
pub use leasehold_model::refusal::{OUTCOME_UNKNOWN, UNREACHABLE};
use std::error::Error;
use std::time::Duration;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

/// The domain of every `ErrorInfo` of this package.
pub const DOMAIN: &str = "leasehold";

/// The wait that is advised after [`CallError::Unreachable`], during which the route may be corrected.
const RETRY_UNREACHABLE: Duration = Duration::from_millis(50);
/// The most bytes of a status message. Cutting it loses nothing, because it only repeats the details in readable form.
/// The limit is low because percent-encoding makes the message longer on the wire.
const MAX_TEXT: usize = 256;

/// The gRPC code of a refusal.
#[must_use]
pub const fn code(refusal: &Refusal) -> Code {
    match refusal {
        Refusal::ShardingNotReady { .. }
        | Refusal::HandoffInProgress { .. }
        | Refusal::ShardUnassigned { .. }
        | Refusal::ShardParked { .. }
        | Refusal::Draining { .. }
        | Refusal::NotLeader { .. }
        | Refusal::LeadershipUnconfirmed { .. }
        | Refusal::AppUnavailable { .. }
        | Refusal::NameTaken { .. }
        | Refusal::StoreUnavailable { .. } => Code::Unavailable,
        Refusal::AppFault { .. } => Code::Internal,
        Refusal::OplogDamaged { .. } => Code::DataLoss,
        Refusal::WrongOwner { .. }
        | Refusal::PlanStale { .. }
        | Refusal::Mismatch { .. }
        | Refusal::InvocationRejected { .. } => Code::FailedPrecondition,
        Refusal::EpochFenced { .. } => Code::Aborted,
        Refusal::UnknownExecutor | Refusal::Superseded | Refusal::Unheard => Code::NotFound,
        Refusal::QuotaExhausted(_) | Refusal::Overloaded { .. } => Code::ResourceExhausted,
        Refusal::InvalidField(_) => Code::InvalidArgument,
        // Do not use NOT_FOUND here: to an executor, that code means that its registration is unknown. UNIMPLEMENTED is
        // what gRPC itself answers for a missing service.
        Refusal::UnknownMethod { .. } => Code::Unimplemented,
        // Without a valid token the caller is not identified. With a wrong lease key the caller is identified, but may
        // not act for that executor.
        Refusal::BadCredential(Credential::JoinToken | Credential::AdminToken) => Code::Unauthenticated,
        Refusal::BadCredential(Credential::LeaseKey) => Code::PermissionDenied,
    }
}

/// The gRPC status for `error`.
#[must_use]
pub fn status(error: &CallError) -> Status {
    match error {
        CallError::Refused(refusal) => refused(refusal),
        CallError::Unreachable(why) => plain(Code::Unavailable, UNREACHABLE, &why.to_string(), Some(RETRY_UNREACHABLE)),
        CallError::Unknown(why) => plain(Code::Unknown, OUTCOME_UNKNOWN, why, None),
    }
}

pub(crate) fn refused(refusal: &Refusal) -> Status {
    let metadata: std::collections::HashMap<String, String> =
        details(refusal).into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let mut info = ErrorDetails::with_error_info(refusal.reason(), DOMAIN, metadata);
    if let Some(after) = refusal.retry_after() {
        info.set_retry_info(Some(after));
    }
    let text = refusal.to_string();
    Status::with_error_details(code(refusal), details::cut(&text, MAX_TEXT), info)
}

pub(crate) fn denied(denied: Denied) -> Status {
    let info = ErrorDetails::with_error_info(denied.reason(), DOMAIN, []);
    Status::with_error_details(Code::Unauthenticated, denied.to_string(), info)
}

pub(crate) fn invalid(invalid: InvalidValue) -> Status {
    refused(&Refusal::InvalidField(invalid))
}

/// The status for an error that is no refusal. `after` is the advised wait before a retry.
fn plain(code: Code, reason: &str, why: &str, after: Option<Duration>) -> Status {
    let why = details::cut(why, crate::bounds::MAX_DETAIL);
    let metadata = std::collections::HashMap::from([("why".to_owned(), why.to_owned())]);
    let mut info = ErrorDetails::with_error_info(reason, DOMAIN, metadata);
    if after.is_some() {
        info.set_retry_info(after);
    }
    Status::with_error_details(code, details::cut(why, MAX_TEXT), info)
}

/// The error that a status means for its caller. `sent` says whether any byte of the request can
/// have left this process.
///
/// A status without our details is never a refusal: a proxy, a peer's runtime or a broken connection made it, and none
/// of them knows what was done.
#[must_use]
pub fn call_error(status: &Status, sent: bool) -> CallError {
    if let Some(info) = status.get_details_error_info().filter(|info| info.domain == DOMAIN) {
        if let Some(denied) = Denied::ALL.into_iter().find(|denied| denied.reason() == info.reason) {
            return denied.into();
        }
        let why = || info.metadata.get("why").cloned().unwrap_or_default();
        return match info.reason.as_str() {
            OUTCOME_UNKNOWN => CallError::Unknown(why()),
            UNREACHABLE => CallError::unreachable(why()),
            reason => details::refusal(reason, &info.metadata).map_or_else(
                || CallError::Unknown(format!("refused with {reason}, which this build does not understand")),
                CallError::Refused,
            ),
        };
    }

    if !sent {
        let wrapped = || causes(status).filter_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref());
        if let Some(refused) = wrapped().find(|cause| cause.is::<CertificateRefused>()) {
            return CallError::stopped_by(Barrier::Certificate, refused);
        }
        // A gateway that was to carry the connection may have refused the credentials.
        if let Some(&Rejection::Denied(denied)) = wrapped().find_map(|cause| cause.downcast_ref()) {
            return denied.into();
        }
        return CallError::unreachable(chain(status));
    }

    // Our own `UNKNOWN_METHOD` has details, and was handled above. A bare UNIMPLEMENTED may also be a proxy's HTTP 404,
    // so it is not treated as a refusal. Another server, or a later attempt, may know the call.
    if status.code() == Code::Unimplemented {
        let what =
            "the other end does not know this call: a proxy, another service's port, or another version of Leasehold";
        return CallError::Unknown(format!("{what} ({})", chain(status)));
    }

    // tonic reads the first byte of any body as the compression flag, so this error means that the body is not gRPC.
    if status.code() == Code::Internal && status.message().contains("invalid compression flag") {
        let http = status.message().split_once("with status: ").map_or("an unknown status", |(_, http)| http);
        let advice = "this may be an HTTP port, so check that the address is a listen.grpc";
        return CallError::Unknown(format!("the answer ({http}) is not gRPC; {advice}"));
    }

    CallError::Unknown(chain(status))
}

/// The status's text with its causes. A text such as "tcp connect error" alone does not say why.
fn chain(status: &Status) -> String {
    let text = if status.message().is_empty() { status.code().to_string() } else { status.message().to_owned() };
    with_causes(text, status)
}

/// The error for a connection that could not be made.
pub(crate) fn not_connected(error: &(dyn Error + 'static)) -> CallError {
    let mut wrapped =
        causes(error).chain([error]).filter_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref());
    match wrapped.find(|cause| cause.is::<CertificateRefused>()) {
        Some(refused) => CallError::stopped_by(Barrier::Certificate, refused),
        None => CallError::unreachable(with_causes(error.to_string(), error)),
    }
}

/// The first few errors in the chain of sources of `error`.
pub(crate) fn causes(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |&cause| cause.source()).take(8)
}

/// `text`, followed by what the causes of `error` add to it.
pub(crate) fn with_causes(mut text: String, error: &dyn Error) -> String {
    for error in causes(error) {
        let said = error.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
    }
    details::cut(&text, crate::bounds::MAX_DETAIL).to_owned()
}

#[cfg(test)]
mod tests;
