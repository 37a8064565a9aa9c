//! How a method has ended. The same JSON text is stored with the commit and sent to the caller, so a repeated call can
//! get the stored outcome.

use leasehold_objects_storage::Error;
use leasehold_objects_storage::tables::Violation;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The code with which a method is rejected if it requires its object and finds none.
pub const NOT_FOUND_CODE: &str = "LEASEHOLD_NOT_FOUND";
/// The code with which a message is rejected if it would bring a deleted object back.
pub const DELETED_CODE: &str = "LEASEHOLD_DELETED";
/// The code of the rejection that a call ends with if a constraint refuses its turn. Its data is the [`Violation`].
pub const CONSTRAINT_CODE: &str = "LEASEHOLD_CONSTRAINT";

/// How a method, or the function of a task, has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome<R> {
    /// It has returned this.
    Result(R),
    /// It has refused on purpose.
    Rejected {
        /// The method's own name for the reason.
        code: String,
        /// The reason, for people to read.
        message: String,
        /// The reason, as a value for programs to read.
        #[serde(skip_serializing_if = "Option::is_none")]
        data: Option<R>,
    },
    /// It has failed.
    Error {
        /// The error's type.
        name: String,
        /// Its text.
        message: String,
        /// The error's causes, from the outermost to the root. They are meant for operators, so they are set only for
        /// tasks and messages, whose outcomes no caller reads.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        causes: Vec<String>,
        /// Further errors that led to a task's error, but that its code did not name as causes. They may hold secrets,
        /// so only operators see them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        context: Vec<String>,
        /// Where it was raised. Only tasks and messages have it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        traceback: Option<String>,
    },
}

impl<R> Outcome<R> {
    /// Converts the outcome into what the caller gets.
    ///
    /// # Errors
    /// The method has not returned a result.
    pub fn into_result(self) -> Result<R, Error> {
        match self {
            Self::Result(result) => Ok(result),
            Self::Rejected { code, message, .. } if code == NOT_FOUND_CODE => Err(Error::NotFound(message)),
            Self::Rejected { code, message, .. } => Err(Error::Rejected { code, message }),
            Self::Error { name, message, .. } => Err(Error::MethodError { name, message }),
        }
    }
}

/// The text of the outcome of a call whose turn `violation` has refused.
pub(crate) fn of_violation(violation: &Violation) -> Arc<str> {
    let outcome =
        Outcome::Rejected { code: CONSTRAINT_CODE.to_owned(), message: violation.to_string(), data: Some(violation) };
    serde_json::to_string(&outcome).expect("it has no map").into()
}

/// The constraint that has refused a call's turn, if `text` is such an outcome.
#[must_use]
pub fn violation_in(text: &str) -> Option<Violation> {
    if is_plain_result(text) {
        return None;
    }
    let Ok(Outcome::Rejected { code, data, .. }) = serde_json::from_str(text) else { return None };
    if code == CONSTRAINT_CODE { data } else { None }
}

/// Whether `text` begins as the outcome of a method that has returned. A result may be large, so it is not parsed.
pub(crate) fn is_plain_result(text: &str) -> bool {
    text.starts_with(r#"{"result":"#)
}

/// The code and the text of the rejection that `text` is, if it is one.
pub(crate) fn rejection(text: &str) -> Option<(String, String)> {
    if is_plain_result(text) {
        return None;
    }
    let Ok(Outcome::<IgnoredAny>::Rejected { code, message, .. }) = serde_json::from_str(text) else { return None };
    Some((code, message))
}

/// Whether `text` is the outcome of a method that has failed because something was [too large](Error::is_too_large).
#[must_use]
pub fn is_too_large_outcome(text: &str) -> bool {
    if is_plain_result(text) {
        return false;
    }
    let Ok(outcome) = serde_json::from_str::<Outcome<IgnoredAny>>(text) else { return false };
    outcome.into_result().is_err_and(|error| error.is_too_large())
}

/// Whether a method has returned, according to the text of its outcome. `false` means that it has found no object.
pub(crate) fn has_run(text: &str) -> Result<bool, Error> {
    let outcome = serde_json::from_str::<Outcome<IgnoredAny>>(text)
        .map_err(|why| Error::InvalidState(format!("outcome: {why}")))?;
    if let Outcome::Rejected { code, .. } = &outcome
        && [NOT_FOUND_CODE, DELETED_CODE].contains(&code.as_str())
    {
        return Ok(false);
    }
    outcome.into_result().map(|_| true)
}

/// Reads the result of `#migrate` or `#would_migrate`, the two built-in methods of every kind, from the text of its
/// outcome.
pub(crate) fn of_migration<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let outcome =
        serde_json::from_str::<Outcome<T>>(text).map_err(|why| Error::InvalidState(format!("outcome: {why}")))?;
    outcome.into_result().map_err(|why| Error::InvalidState(why.to_string()))
}
