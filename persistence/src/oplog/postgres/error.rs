//! What an error of PostgreSQL means to an executor.

use crate::oplog::Error;
use crate::postgres::error::{LOCK_NOT_AVAILABLE, UNIQUE_VIOLATION, code, is_rolled_back};
use crate::postgres::{self, Failed, Server};

impl From<postgres::Error> for Error {
    fn from(error: postgres::Error) -> Self {
        match error {
            postgres::Error::Unavailable(why) => Self::Unavailable(why),
            postgres::Error::Unknown(why) => Self::Unknown(why),
            postgres::Error::Corrupt { place, what } => Self::Corrupt { place, what },
            postgres::Error::Misconfigured(why) => Self::Invalid(why),
        }
    }
}

/// What a failed statement that commits by itself comes to.
pub(super) enum Outcome {
    /// It was rolled back, and the reason may lie with one of its calls.
    OneOfThem(Error),
    /// Somebody has a record or a table locked; it was rolled back.
    Locked,
    /// An index or a key is taken; it was rolled back.
    Taken,
    /// It may have been committed, or may be yet.
    Unknown(Error),
}

pub(super) fn of_write(server: &Server, failed: &Failed) -> Outcome {
    match code(failed) {
        _ if !is_rolled_back(failed) => Outcome::Unknown(server.failed_write(failed).into()),
        Some(UNIQUE_VIOLATION) => Outcome::Taken,
        Some(LOCK_NOT_AVAILABLE) => Outcome::Locked,
        _ => Outcome::OneOfThem(server.failed_write(failed).into()),
    }
}

/// A store that cannot be opened until somebody changes something.
pub(super) fn unusable(place: &str, why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("{place}: {why}"))
}

/// A row that cannot be.
pub(super) fn corrupt(place: &str, what: impl std::fmt::Display) -> Error {
    Error::Corrupt { place: place.to_owned(), what: what.to_string() }
}
