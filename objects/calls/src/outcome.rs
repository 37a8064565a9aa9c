//! How a method has ended. It travels, and is stored, as JSON text.

use leasehold_objects_storage::Error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A method that requires its object, and finds none, ends as rejected with this code. So callers of 0.1.3 can read it.
pub const NOT_FOUND_CODE: &str = "LEASEHOLD_NOT_FOUND";

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome<R> {
    /// It has returned this.
    Result(R),
    /// It has refused on purpose.
    Rejected {
        /// Its own name for the reason.
        code: String,
        /// For people.
        message: String,
    },
    /// It has failed.
    Error {
        /// The error's type.
        name: String,
        /// Its text.
        message: String,
        /// From the outermost to the root cause. Only tasks and messages have them, since no caller reads those outcomes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        causes: Vec<String>,
        /// A task's further causes, which its code did not name as causes. They may hold secrets, so only operators see them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        context: Vec<String>,
        /// Where it was raised. Only tasks and messages have it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        traceback: Option<String>,
    },
}

impl<R> Outcome<R> {
    /// What the caller gets.
    ///
    /// # Errors
    /// The method has not returned a result.
    pub fn into_result(self) -> Result<R, Error> {
        match self {
            Self::Result(result) => Ok(result),
            Self::Rejected { code, message } if code == NOT_FOUND_CODE => Err(Error::NotFound(message)),
            Self::Rejected { code, message } => Err(Error::Rejected { code, message }),
            Self::Error { name, message, .. } => Err(Error::MethodError { name, message }),
        }
    }
}

/// The result of one of the methods that every kind has for its migration.
pub(crate) fn of_migration<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    let outcome =
        serde_json::from_str::<Outcome<T>>(text).map_err(|why| Error::InvalidState(format!("outcome: {why}")))?;
    outcome.into_result().map_err(|why| Error::InvalidState(why.to_string()))
}
