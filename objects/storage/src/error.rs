//! Why a call failed, and the HTTP response that says so.
//!
//! The variants of [`Error`], stored outcomes and the answers of 0.1.7 have only a code and a text. So a few [`Facts`]
//! are parts of that text. This file is the only one that reads them from it.

use http::{HeaderValue, Response, StatusCode, header};
use leasehold_persistence::objects::ObjectId;
use leasehold_persistence::objects::tables::Violation;
use leasehold_rpc::problem::{response as problem_response, unknown as unknown_response};
use leasehold_shards::{Lease, NotMine};
use serde::Serialize;
use std::fmt::Display;

/// Ends the text of each error about a value that is beyond a limit.
const TOO_LARGE_MARK: &str = " [TOO_LARGE]";
/// Ends the text of each refusal of held work.
const HELD_MARK: &str = "has stopped processes, and is held; try again later";

/// Why a call failed. Nothing was stored, unless it is [`OutcomeUnknown`](Self::OutcomeUnknown) or
/// [`InvalidResult`](Self::InvalidResult).
///
/// Return it from an axum handler, or convert it into an [`http::Response`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The key is not served here now, and the block has not run.
    #[error(transparent)]
    NotMine(#[from] NotMine),
    /// Too much waits for this key, or for the database.
    #[error("{0}")]
    Overloaded(String),
    /// The database was unavailable until the deadline, or the row stayed locked. It also occurs if the caller's clock
    /// is minutes behind the database's.
    #[error("{0}")]
    StoreUnavailable(String),
    /// The turn was cancelled, because the lease ended or a hand-over of the shard had used half of its grace period.
    #[error("{0}")]
    TurnCancelled(String),
    /// The commit may have been stored. Retry under the same idempotency key, or read the object.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// Somebody else has changed the row. The next turn loads it again.
    #[error("{0}")]
    VersionConflict(String),
    /// A key or an option is wrong. The text names it.
    #[error("{0}")]
    InvalidField(String),
    /// A state, result or alarm is too large, or cannot be encoded or decoded.
    #[error("{0}")]
    InvalidState(String),
    /// A turn or a call was begun inside a turn.
    #[error("a turn cannot open or call an object; use `send`, or call it after the block")]
    NestedTurn,
    /// Too many messages of this object wait for one receiver.
    #[error("{0}")]
    BacklogFull(String),
    /// The owner's release lacks the kind or the method, or serves no calls.
    #[error("{0}")]
    UnknownMethod(String),
    /// The arguments do not fit the method, or are too large.
    #[error("{0}")]
    InvalidArgument(String),
    /// No owner has run the call before its deadline.
    #[error("{0}")]
    Unreachable(String),
    /// The caller does not have the namespace's secret.
    #[error("{0}")]
    BadSecret(String),
    /// A method has refused on purpose. A message that it refuses is kept for an operator.
    #[error("{message}")]
    Rejected {
        /// The method's own name for the reason.
        code: String,
        /// For people.
        message: String,
    },
    /// A method has failed with an error of its own.
    #[error("the method failed: {name}: {message}")]
    MethodError {
        /// The error's type.
        name: String,
        /// Its text.
        message: String,
    },
    /// The method has run, and its result does not fit the caller's definition.
    #[error("{0}")]
    InvalidResult(String),
    /// A follower cannot go on from its cursor.
    #[error("{1}")]
    CursorLost(CursorLoss, String),
    /// The object does not exist, and the method requires it. This is also the error for a task's output that does not
    /// exist.
    #[error("{0}")]
    NotFound(String),
    /// The attempt of a task has ended, or was cancelled or replaced. It can store nothing more.
    #[error("{0}")]
    AttemptEnded(String),
    /// A constraint of your own tables, or your unique index on the table of objects, refuses the turn.
    #[error(transparent)]
    ConstraintViolated(Violation),
    /// One of your own tables cannot be written: it is missing, locked or slow, it lacks a column or a grant, or its
    /// trigger has failed.
    #[error("{0}")]
    TableUnavailable(String),
    /// The request repeats one that has run, and the object was erased since. So nothing has run again, and the first
    /// result is gone.
    #[error("{0}")]
    ResultErased(String),
}

/// Why a follower cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CursorLoss {
    /// The followed object was deleted, even if a new one has its key.
    ObjectDeleted,
    /// Entries that the follower has not seen were removed.
    LogTrimmed,
    /// The database has gone back, and lost entries that the follower has seen.
    LogRewound,
}

impl Error {
    /// The error that another process has sent as its [`code`](Self::code) and its text.
    ///
    /// A code that means "not here" or "not now" gives [`Self::Unreachable`]. So does any code that this build does not
    /// know.
    #[must_use]
    pub fn from_code(code: &str, why: String) -> Self {
        match code {
            "OVERLOADED" => Self::Overloaded(why),
            "STORE_UNAVAILABLE" => Self::StoreUnavailable(why),
            "OUTCOME_UNKNOWN" => Self::OutcomeUnknown(why),
            "INVALID_FIELD" => Self::InvalidField(why),
            "TABLE_UNAVAILABLE" => Self::TableUnavailable(why),
            // A violation has more than a text, so its sender gives the fields too. A package of 0.1.7 does not.
            "INVALID_STATE" | "CONSTRAINT_VIOLATED" => Self::InvalidState(why),
            "BACKLOG_FULL" => Self::BacklogFull(why),
            "UNKNOWN_METHOD" => Self::UnknownMethod(why),
            "INVALID_ARGUMENT" => Self::InvalidArgument(why),
            "BAD_SECRET" => Self::BadSecret(why),
            "NOT_FOUND" => Self::NotFound(why),
            "ATTEMPT_ENDED" => Self::AttemptEnded(why),
            "RESULT_ERASED" => Self::ResultErased(why),
            "OBJECT_DELETED" => Self::CursorLost(CursorLoss::ObjectDeleted, why),
            "LOG_TRIMMED" => Self::CursorLost(CursorLoss::LogTrimmed, why),
            "LOG_REWOUND" => Self::CursorLost(CursorLoss::LogRewound, why),
            _ => Self::Unreachable(why),
        }
    }

    /// The machine-readable reason, as listed in `docs/reference/errors.md`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        self.code_and_status().0
    }

    /// The HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.code_and_status().1
    }

    /// Whether a value or a turn was beyond one of the limits on size. A route may want to answer that with 413.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        let (Self::InvalidState(text) | Self::InvalidArgument(text) | Self::MethodError { message: text, .. }) = self
        else {
            return false;
        };
        text.ends_with(TOO_LARGE_MARK)
    }

    fn code_and_status(&self) -> (&'static str, StatusCode) {
        match self {
            Self::NotMine(not_mine) => (not_mine.reason(), not_mine.status()),
            Self::Overloaded(_) => ("OVERLOADED", StatusCode::TOO_MANY_REQUESTS),
            Self::StoreUnavailable(_) => ("STORE_UNAVAILABLE", StatusCode::SERVICE_UNAVAILABLE),
            Self::TurnCancelled(_) => ("TURN_CANCELLED", StatusCode::GATEWAY_TIMEOUT),
            Self::OutcomeUnknown(_) => ("OUTCOME_UNKNOWN", StatusCode::GATEWAY_TIMEOUT),
            Self::VersionConflict(_) => ("VERSION_CONFLICT", StatusCode::CONFLICT),
            Self::InvalidField(_) => ("INVALID_FIELD", StatusCode::BAD_REQUEST),
            Self::InvalidState(_) => ("INVALID_STATE", StatusCode::INTERNAL_SERVER_ERROR),
            Self::NestedTurn => ("NESTED_TURN", StatusCode::INTERNAL_SERVER_ERROR),
            Self::BacklogFull(_) => ("BACKLOG_FULL", StatusCode::TOO_MANY_REQUESTS),
            Self::UnknownMethod(_) => ("UNKNOWN_METHOD", StatusCode::NOT_IMPLEMENTED),
            Self::InvalidArgument(_) => ("INVALID_ARGUMENT", StatusCode::BAD_REQUEST),
            Self::Unreachable(_) => ("UNREACHABLE", StatusCode::SERVICE_UNAVAILABLE),
            Self::BadSecret(_) => ("BAD_SECRET", StatusCode::INTERNAL_SERVER_ERROR),
            Self::Rejected { .. } => ("REJECTED", StatusCode::UNPROCESSABLE_ENTITY),
            Self::MethodError { .. } => ("METHOD_ERROR", StatusCode::INTERNAL_SERVER_ERROR),
            Self::InvalidResult(_) => ("INVALID_RESULT", StatusCode::INTERNAL_SERVER_ERROR),
            Self::NotFound(_) => ("NOT_FOUND", StatusCode::NOT_FOUND),
            Self::AttemptEnded(_) => ("ATTEMPT_ENDED", StatusCode::CONFLICT),
            Self::ConstraintViolated(_) => ("CONSTRAINT_VIOLATED", StatusCode::CONFLICT),
            Self::TableUnavailable(_) => ("TABLE_UNAVAILABLE", StatusCode::SERVICE_UNAVAILABLE),
            Self::ResultErased(_) => ("RESULT_ERASED", StatusCode::GONE),
            Self::CursorLost(CursorLoss::ObjectDeleted, _) => ("OBJECT_DELETED", StatusCode::GONE),
            Self::CursorLost(CursorLoss::LogTrimmed, _) => ("LOG_TRIMMED", StatusCode::GONE),
            Self::CursorLost(CursorLoss::LogRewound, _) => ("LOG_REWOUND", StatusCode::GONE),
        }
    }
}

/// What a program may need to know of an error beyond its code. The holder sends these as fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Facts {
    /// See [`Error::is_too_large`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub too_large: bool,
    /// Whether the work was refused because it has stopped processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// The name of the field that is wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The constraint that has refused the turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub violation: Option<Violation>,
}

impl From<&Error> for Facts {
    fn from(error: &Error) -> Self {
        Self {
            too_large: error.is_too_large(),
            held: matches!(error, Error::Overloaded(why) if why.ends_with(HELD_MARK)),
            field: wrong_field(error).map(str::to_owned),
            violation: if let Error::ConstraintViolated(violation) = error { Some(violation.clone()) } else { None },
        }
    }
}

/// The text of an error about one field begins with that field's name and a colon.
fn wrong_field(error: &Error) -> Option<&str> {
    let (Error::InvalidField(why) | Error::InvalidState(why)) = error else { return None };
    let (start, _) = why.split_once(": ")?;
    let is_name = !start.is_empty() && start.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    is_name.then_some(start)
}

/// The refusal of work that is [held](Facts::held).
pub(crate) fn held(work: impl Display) -> Error {
    Error::Overloaded(format!("{work} {HELD_MARK}"))
}

/// The text of an error that concerns one object.
pub fn about(id: &ObjectId, lease: &Lease, what: impl Display) -> String {
    format!("{} in {lease}: {what}", crate::problems::name(id))
}

/// The text of an error that [is too large](Error::is_too_large). Other text may be put before it, but not after it.
pub fn too_large(why: impl Display) -> String {
    format!("{why}{TOO_LARGE_MARK}")
}

/// Shortens `why` and replaces its NUL characters, so that the database column `error` can hold it.
#[must_use]
pub fn storable(why: &str) -> String {
    const MAX_BYTES: usize = 2000;
    why[..why.floor_char_boundary(MAX_BYTES)].replace('\0', " ")
}

/// The response omits texts that may have the database's address. Only the log has those.
impl<B: From<String>> From<Error> for Response<B> {
    fn from(error: Error) -> Self {
        let may_retry = matches!(
            error,
            Error::Overloaded(_)
                | Error::StoreUnavailable(_)
                | Error::BacklogFull(_)
                | Error::Unreachable(_)
                | Error::TableUnavailable(_)
        );
        let details = if may_retry { serde_json::json!({ "retry_after_ms": 1000 }) } else { serde_json::json!({}) };
        let problem = |detail: &str| problem_response(error.status(), error.code(), detail, details.clone());
        let mut response = match &error {
            Error::NotMine(not_mine) => return not_mine.clone().into(),
            Error::TurnCancelled(why) => unknown_response(why),
            Error::OutcomeUnknown(_) => unknown_response("a commit got no answer"),
            Error::StoreUnavailable(_) => problem("the database is unavailable, and nothing was stored; try again"),
            Error::Overloaded(why) | Error::VersionConflict(why) | Error::InvalidField(why) => problem(why),
            Error::InvalidArgument(why) | Error::CursorLost(_, why) => problem(why),
            Error::NotFound(why) | Error::AttemptEnded(why) | Error::ResultErased(why) => problem(why),
            Error::Rejected { code, message } => {
                problem_response(error.status(), error.code(), message, serde_json::json!({ "code": code }))
            }
            Error::ConstraintViolated(violation) => {
                problem_response(error.status(), error.code(), &violation.to_string(), serde_json::json!(violation))
            }
            Error::BacklogFull(_)
            | Error::Unreachable(_)
            | Error::UnknownMethod(_)
            | Error::BadSecret(_)
            | Error::TableUnavailable(_) => {
                tracing::warn!(%error, "a call or a turn was refused");
                problem("nothing was stored; see the service's log")
            }
            Error::MethodError { .. } | Error::InvalidResult(_) => {
                tracing::error!(%error, "a call failed");
                problem("a method failed; see the service's log")
            }
            Error::InvalidState(_) | Error::NestedTurn => {
                tracing::error!(%error, "a turn failed");
                problem(&error.to_string())
            }
        };

        if may_retry {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(1));
        }
        response.map(B::from)
    }
}

#[cfg(feature = "axum")]
impl axum_core::response::IntoResponse for Error {
    fn into_response(self) -> axum_core::response::Response {
        self.into()
    }
}
