//! Classifies SQLite's errors by whether the write may have been stored.

use crate::cluster::Error;

/// Result codes (<https://www.sqlite.org/rescode.html>). The lowest byte of an extended code is its primary code.
mod code {
    pub const ERROR: i32 = 1;
    pub const BUSY: i32 = 5;
    pub const CORRUPT: i32 = 11;
    pub const FULL: i32 = 13;
    pub const CONSTRAINT: i32 = 19;
    pub const MISMATCH: i32 = 20;
    pub const NOT_A_DATABASE: i32 = 26;
    pub const IOERR_FSYNC: i32 = 1034;
    pub const IOERR_DIR_FSYNC: i32 = 1290;
}

fn extended_code(error: &sqlx::Error) -> Option<i32> {
    error.as_database_error()?.code()?.parse().ok()
}

fn primary_code(error: &sqlx::Error) -> Option<i32> {
    extended_code(error).map(|code| code & 0xff)
}

/// Whether a sync of the write-ahead log failed.
///
/// The whole transaction may then be in the log. This connection does not see the transaction, but the next connection
/// that opens the file does.
pub(super) fn sync_failed(error: &sqlx::Error) -> bool {
    matches!(extended_code(error), Some(code::IOERR_FSYNC | code::IOERR_DIR_FSYNC))
}

/// Converts an error after which nothing was written. That is true of any error that comes before COMMIT, once the
/// transaction is rolled back.
pub(super) fn unwritten(place: &str, error: &sqlx::Error) -> Error {
    let corrupt = || Error::Corrupt { place: place.to_owned(), what: error.to_string() };
    match primary_code(error) {
        // Our statements are fixed and tested. If one is invalid or breaks a constraint, the tables or rows were
        // altered.
        Some(code::CORRUPT | code::NOT_A_DATABASE | code::ERROR | code::CONSTRAINT | code::MISMATCH) => corrupt(),
        Some(_) => Error::Unavailable(format!("{place}: {error}")),
        None if matches!(error, sqlx::Error::ColumnDecode { .. } | sqlx::Error::Decode(_)) => corrupt(),
        None => Error::Unavailable(format!("{place}: {error}")),
    }
}

/// Converts an error of COMMIT itself. `rolled_back` says that the transaction was still open, and was rolled back.
///
/// Two errors prove that nothing was stored. SQLite reports "busy" before it writes anything. After "full", the log
/// lacks the transaction's last frame, so recovery ignores it. After any other error the whole transaction may be in
/// the log, where recovery would find it.
pub(super) fn at_commit(place: &str, error: &sqlx::Error, rolled_back: bool) -> Error {
    match primary_code(error) {
        Some(code::BUSY) if rolled_back => Error::Unavailable(format!("{place}: {error}")),
        Some(code::FULL) => Error::Unavailable(format!("{place}: {error}")),
        Some(_) | None => Error::Unknown(format!("{place}: commit failed: {error}")),
    }
}
