//! How a method fails.

use crate::Error;
use leasehold_shards::{NotMine, QuotaError};
use std::any::{Any, type_name};
use std::fmt::{self, Display};

const MAX_TEXT_CHARS: usize = 2000;

/// What a handler returns.
pub type MethodResult<R = ()> = Result<R, MethodError>;

/// Why a method has no result. Nothing that it has changed or sent is stored.
///
/// `?` makes one of any error. The caller then gets [`Error::MethodError`], with the name of its type and its text. An
/// [`Error`] of the turn itself, such as an entry that is too large, reaches the caller as it is. An error of ours
/// that may pass, such as an exhausted quota, is not kept under an idempotency key: a retry runs the method.
#[derive(Debug)]
pub struct MethodError(Error);

impl MethodError {
    /// The method has failed. That is logged, and a message is tried again.
    pub fn new(name: impl Display, message: impl Display) -> Self {
        Self(Error::MethodError { name: cut(name), message: cut(message) })
    }

    /// The method refuses on purpose. The caller gets [`Error::Rejected`], and a message is consumed.
    pub fn rejected(code: impl Display, message: impl Display) -> Self {
        Self(Error::Rejected { code: cut(code), message: cut(message) })
    }

    pub(crate) fn panic(payload: &(dyn Any + Send)) -> Self {
        let text = payload.downcast_ref::<&str>().copied().or_else(|| Some(payload.downcast_ref::<String>()?));
        Self::new("panic", text.unwrap_or("the method panicked"))
    }

    /// What the caller gets.
    pub(crate) fn into_error(self) -> Error {
        self.0
    }

    /// M2: an error of ours that may pass is a refusal, and so is not stored as the call's outcome.
    fn of_library(error: &Error) -> Self {
        use Error::{BacklogFull, BadSecret, InvalidField, InvalidState, OutcomeUnknown, Overloaded};
        use Error::{StoreUnavailable, TurnCancelled, UnknownMethod, Unreachable, VersionConflict};
        if let Error::Rejected { code, message } = error {
            Self::rejected(code, message)
        } else if let Error::MethodError { name, message } = error {
            Self::new(name, message)
        } else if let InvalidField(_) | InvalidState(_) | Overloaded(_) | StoreUnavailable(_) | TurnCancelled(_)
        | BacklogFull(_) | VersionConflict(_) = error
        {
            Self(error.clone())
        } else if let Error::NotMine(_) | Unreachable(_) | UnknownMethod(_) | BadSecret(_) | OutcomeUnknown(_) = error {
            // These are about another object. The caller would take their codes for those of its own call.
            Self(Unreachable(cut(error)))
        } else {
            Self::new(error.code(), error)
        }
    }
}

impl<E: std::error::Error + 'static> From<E> for MethodError {
    fn from(error: E) -> Self {
        let error: &dyn std::error::Error = &error;
        if let Some(own) = error.downcast_ref() {
            return Self::of_library(own);
        }
        if error.is::<NotMine>() || matches!(error.downcast_ref(), Some(QuotaError::NoLease { .. })) {
            return Self(Error::Unreachable(cut(error)));
        }
        if let Some(QuotaError::Exhausted { .. } | QuotaError::QueueFull { .. }) = error.downcast_ref() {
            return Self(Error::Overloaded(cut(error)));
        }
        let name = type_name::<E>().split('<').next().and_then(|path| path.rsplit("::").next());
        let causes = std::iter::successors(Some(error), |it| it.source()).take(MAX_TEXT_CHARS);
        Self::new(name.unwrap_or_default(), Vec::from_iter(causes.map(ToString::to_string)).join(": "))
    }
}

impl Display for MethodError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

fn cut(text: impl Display) -> String {
    text.to_string().chars().take(MAX_TEXT_CHARS).collect()
}
