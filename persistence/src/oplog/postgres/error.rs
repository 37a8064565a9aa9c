//! Classifies PostgreSQL's errors for the oplog store: whether a write was rolled back, and what to do next.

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

/// What the failure of a batch's statement means.
pub(super) enum Outcome {
    /// The statement was rolled back, and any one of its calls may be the cause.
    OneOfThem(Error),
    /// The statement was rolled back, because another transaction has locked a record or a table.
    Locked,
    /// The statement was rolled back, because an index or an idempotency key is taken.
    Taken,
    /// The statement may have been committed, or may still be.
    Unknown(Error),
}

pub(super) fn of_write(server: &Server, failed: &Failed) -> Outcome {
    if !is_rolled_back(failed) {
        return Outcome::Unknown(server.failed_write(failed).into());
    }
    match code(failed) {
        Some(UNIQUE_VIOLATION) => Outcome::Taken,
        Some(LOCK_NOT_AVAILABLE) => Outcome::Locked,
        _ => Outcome::OneOfThem(server.failed_write(failed).into()),
    }
}

/// The error for a store that cannot be opened until an operator changes something.
pub(super) fn unusable(place: &str, why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("{place}: {why}"))
}

/// The error for an invalid row.
pub(super) fn corrupt(place: &str, what: impl std::fmt::Display) -> Error {
    Error::Corrupt { place: place.to_owned(), what: what.to_string() }
}
