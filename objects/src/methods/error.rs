//! The error of a method, and what its caller gets for it.
//!
//! A method's own error is its outcome, which a retry under the same idempotency key gets again. A transient error of
//! Leasehold is passed on as a refusal instead, so that a retry runs the method.

use super::refusal::{code_of, encode_refusal, is_call_error};
use crate::Error;
use leasehold_shards::{NotMine, QuotaError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::{Any, type_name};
use std::fmt::{self, Display};
use std::ops::Deref;
use std::panic::Location;
use std::sync::Arc;

pub(crate) const MAX_TEXT_CHARS: usize = 2000;
/// A long text keeps this much of its end, which has the root cause.
const KEPT_END_CHARS: usize = 100;

/// What a handler returns.
pub type MethodResult<R = ()> = Result<R, MethodError>;

/// Why a method has no result. Nothing that it has changed or sent is stored.
///
/// `?` converts any error into a `MethodError`. The caller then gets [`Error::MethodError`], with the name of the
/// error's type and its text. An [`Error`] of the turn itself, such as an entry that is too large, reaches the caller
/// as it is. A transient error of Leasehold, such as an exhausted quota, is not kept under an idempotency key: a retry
/// runs the method.
///
/// For `anyhow::Error` and boxed errors, use [`OrFail`].
#[derive(Debug)]
pub struct MethodError(pub(super) Box<Raised>);

#[derive(Debug)]
pub(super) struct Raised {
    /// The error itself. Its message does not include the causes.
    pub error: Error,
    /// The error of Leasehold that the user's code has returned, if `error` stands in for it.
    pub replaced: Option<Error>,
    /// The texts of its causes. The root cause comes last.
    pub causes: Vec<String>,
    /// Where the user's code has made it.
    pub location: Option<&'static Location<'static>>,
    /// The value of a refusal as JSON text, or why it cannot be sent.
    pub data: Option<Result<Arc<str>, String>>,
}

impl MethodError {
    /// The method has failed. The failure is logged. If the method ran for a message, that message is delivered again
    /// later.
    #[track_caller]
    pub fn new(name: impl Display, message: impl Display) -> Self {
        Self::of(Error::MethodError { name: cut(name), message: cut(message) }).at(Location::caller())
    }

    /// The method refuses on purpose. A caller gets [`Error::Rejected`]. If the method ran for a message, that message
    /// is not delivered again.
    pub fn rejected(code: impl Display, message: impl Display) -> Self {
        Self::of(Error::Rejected { code: cut(code), message: cut(message) })
    }

    /// Like [`rejected`](Self::rejected), with a value that tells the caller more. Its JSON may have 512 KiB. A caller
    /// gets it through [`Call::refusable`](crate::Call::refusable).
    pub fn rejected_with<V: Serialize + DeserializeOwned>(code: impl Display, message: impl Display, data: &V) -> Self {
        let mut rejected = Self::rejected(code, message);
        rejected.0.data = Some(encode_refusal(data));
        rejected
    }

    pub(crate) fn not_found(why: String) -> Self {
        Self::of(Error::NotFound(why))
    }

    pub(crate) fn panic(payload: &(dyn Any + Send)) -> Self {
        let message = cut(panic_text(payload).unwrap_or("the method panicked"));
        Self::of(Error::MethodError { name: "panic".to_owned(), message })
    }

    pub(crate) fn of(error: Error) -> Self {
        Self(Box::new(Raised { error, replaced: None, causes: Vec::new(), location: None, data: None }))
    }

    fn at(mut self, location: &'static Location<'static>) -> Self {
        self.0.location = Some(location);
        self
    }

    /// What the caller gets. Its message has the causes.
    pub(crate) fn to_error(&self) -> Error {
        let mut error = self.0.error.clone();
        if let Error::MethodError { message, .. } = &mut error {
            *message = cut(self.0.causes.iter().fold(message.clone(), |text, cause| text + ": " + cause));
        }
        error
    }

    /// The error in one line, for an operator.
    pub(crate) fn summary(&self) -> String {
        let error = self.to_error();
        if let Error::MethodError { name, message } = error { format!("{name}: {message}") } else { error.to_string() }
    }

    /// The error as the user's code has returned it, before it was adapted for a caller.
    pub(crate) fn original(&self) -> &Error {
        self.0.replaced.as_ref().unwrap_or(&self.0.error)
    }

    /// For an error that concerns another object. If it were passed on unchanged, the caller would think that it concerns
    /// its own call.
    fn of_other_object(error: Error) -> Self {
        let mut failure = Self::of(Error::Unreachable(cut(&error)));
        failure.0.replaced = Some(error);
        failure
    }

    /// Converts an [`Error`] that a method has returned. A transient one stays a refusal, which is not stored as the
    /// outcome.
    fn of_library(error: &Error) -> Self {
        use Error::{BacklogFull, BadSecret, InvalidField, InvalidState, OutcomeUnknown, Overloaded};
        use Error::{StoreUnavailable, TableUnavailable, TurnCancelled, UnknownMethod, Unreachable, VersionConflict};
        if let Error::Rejected { code, message } = error {
            Self::rejected(code, message)
        } else if let Error::MethodError { name, message } = error {
            Self::new(name, message)
        } else if let InvalidField(_) | InvalidState(_) | Overloaded(_) | StoreUnavailable(_) | TurnCancelled(_)
        | BacklogFull(_) | VersionConflict(_) | TableUnavailable(_) = error
        {
            Self::of(error.clone())
        } else if let Error::NotMine(_) | Unreachable(_) | UnknownMethod(_) | BadSecret(_) | OutcomeUnknown(_) = error {
            Self::of_other_object(error.clone())
        } else {
            Self::new(error.code(), error)
        }
    }

    /// Converts an error of Leasehold that has a meaning for the caller. `None` for any other error.
    fn of_known(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        if let Some(not_mine) = error.downcast_ref::<NotMine>() {
            return Some(Self::of_other_object(not_mine.clone().into()));
        }
        if let Some(QuotaError::NoLease { .. }) = error.downcast_ref() {
            return Some(Self::of(Error::Unreachable(cut(error))));
        }
        if let Some(QuotaError::Exhausted { .. } | QuotaError::QueueFull { .. }) = error.downcast_ref() {
            return Some(Self::of(Error::Overloaded(cut(error))));
        }
        error.downcast_ref().map(Self::of_library)
    }

    fn with_causes(name: &str, error: &(dyn std::error::Error + 'static)) -> Self {
        let mut failure = Self::new(name, error);
        failure.0.causes = chain(error).skip(1).map(cut).collect();
        failure
    }
}

impl<E: std::error::Error + 'static> From<E> for MethodError {
    #[track_caller]
    fn from(error: E) -> Self {
        // A `CallError` means what its cause means: an error of Leasehold, or else a refusal.
        if is_call_error::<E>()
            && let Some(cause) = error.source()
        {
            let failure = Self::of_known(cause).unwrap_or_else(|| Self::rejected(code_of(&cause), cause));
            return failure.at(Location::caller());
        }

        // The error is named by its type, without the path and the generic arguments.
        let name = type_name::<E>().split('<').next().and_then(|path| path.rsplit("::").next());
        let failure = Self::of_known(&error).unwrap_or_else(|| Self::with_causes(name.unwrap_or_default(), &error));
        failure.at(Location::caller())
    }
}

/// Turns an `anyhow::Error` or a `Box<dyn Error + Send + Sync>` into a [`MethodError`], which `?` alone cannot.
pub trait OrFail<T> {
    /// The error gets the name `Error`, and its message has the chain of causes. If one of those is an error of
    /// Leasehold, such as a rejection or an exhausted quota, that cause is converted instead, as `?` would convert it.
    ///
    /// # Errors
    /// `self` is an error.
    fn or_fail(self) -> MethodResult<T>;
}

impl<T, E: Deref<Target = dyn std::error::Error + Send + Sync>> OrFail<T> for Result<T, E> {
    #[track_caller]
    fn or_fail(self) -> MethodResult<T> {
        let location = Location::caller();
        self.map_err(|error| {
            let known = chain(&*error).find_map(MethodError::of_known);
            known.unwrap_or_else(|| MethodError::with_causes("Error", &*error)).at(location)
        })
    }
}

impl Display for MethodError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_error().fmt(f)
    }
}

pub(crate) fn panic_text(payload: &(dyn Any + Send)) -> Option<&str> {
    payload.downcast_ref::<&str>().copied().or_else(|| Some(payload.downcast_ref::<String>()?))
}

/// `text`, without its middle if it has more than [`MAX_TEXT_CHARS`].
fn cut(text: impl Display) -> String {
    let text = text.to_string();
    let length = text.chars().count();
    if length <= MAX_TEXT_CHARS {
        return text;
    }

    let start = text.chars().take(MAX_TEXT_CHARS - KEPT_END_CHARS - 1);
    let end = text.chars().skip(length - KEPT_END_CHARS);
    start.chain(['…']).chain(end).collect()
}

/// `error` and its causes.
fn chain<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |it| it.source()).take(MAX_TEXT_CHARS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::{Context, anyhow};

    #[test]
    fn a_long_text_keeps_its_start_and_its_end() {
        let text = cut(format!("start {} end", "é".repeat(MAX_TEXT_CHARS)));
        assert!(text.starts_with("start é") && text.ends_with("é end"), "{text}");
        assert_eq!(text.chars().count(), MAX_TEXT_CHARS);
    }

    #[test]
    fn anyhow_and_boxed_errors_fail_a_method_with_their_causes() {
        let charge = || Err::<(), _>(anyhow!("the bank is away")).context("cannot charge");
        for failed in [charge().or_fail(), charge().map_err(tower::BoxError::from).or_fail()] {
            let Error::MethodError { name, message } = failed.unwrap_err().to_error() else { panic!("another error") };
            assert_eq!((&*name, &*message), ("Error", "cannot charge: the bank is away"));
        }
    }

    #[test]
    fn an_error_that_may_pass_stays_one_inside_anyhow() {
        let busy = || Err::<(), _>(Error::Overloaded("busy".to_owned()));
        for wrapped in [busy().map_err(anyhow::Error::from), busy().context("cannot charge")] {
            assert!(matches!(wrapped.or_fail().unwrap_err().to_error(), Error::Overloaded(_)));
        }
    }
}
