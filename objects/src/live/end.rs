//! Why a connection or an instance ends, and the close code that tells a client whether to return.

use crate::{Error, MethodError};
use leasehold_objects_storage::ObjectId;

/// A WebSocket's close frame has room for a reason of this size.
const MAX_REASON_BYTES: usize = 123;

/// How a connection was closed. After 1009 or a code from 4000, a client should not connect again.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Close {
    /// The WebSocket close code. docs/build/live.md lists those of Leasehold.
    pub code: u16,
    /// For people.
    pub reason: String,
}

impl Close {
    /// A longer `reason` is cut to 123 bytes.
    #[must_use]
    pub fn new(code: u16, reason: &str) -> Self {
        Self { code, reason: reason[..reason.floor_char_boundary(MAX_REASON_BYTES)].to_owned() }
    }

    pub(super) fn normal() -> Self {
        Self::new(1000, "")
    }

    pub(super) fn too_large() -> Self {
        Self::new(1009, "the message is too large")
    }

    pub(super) fn too_slow() -> Self {
        Self::new(1013, "the connection is too slow, or silent")
    }

    pub(super) fn restart() -> Self {
        Self::new(1012, "the object is moving or loading again")
    }
}

/// Why an instance ends, or a handler has failed.
#[derive(Debug, Clone)]
pub(crate) struct End {
    /// What connections are told. It has no internal text.
    pub(super) close: Close,
    /// What a route gets whose function has not run.
    pub(super) error: Box<Error>,
    /// Whether the key's next instance must back off.
    pub(super) is_failure: bool,
}

impl End {
    pub(super) fn restart(why: &str) -> Self {
        Self { close: Close::restart(), error: Box::new(Error::Unreachable(why.to_owned())), is_failure: false }
    }

    pub(super) fn deleted() -> Self {
        let why = "the object was deleted";
        Self { close: Close::new(4410, why), error: Box::new(Error::NotFound(why.to_owned())), is_failure: false }
    }

    pub(super) fn unrouted() -> Self {
        let why = "the request has no key; start `up` or `dev` with --key, and a pattern that fits this path";
        Self { close: Close::new(4421, why), error: Box::new(Error::InvalidField(why.to_owned())), is_failure: false }
    }

    pub(super) fn invalid_key(error: Error) -> Self {
        Self { close: Close::new(4404, "no object can have this key"), error: Box::new(error), is_failure: false }
    }

    /// The end after an error of Leasehold, or of the user's code.
    pub(super) fn of(error: Error) -> Self {
        use Error::{BacklogFull, NotMine, OutcomeUnknown, Overloaded, StoreUnavailable};
        use Error::{TurnCancelled, Unreachable, VersionConflict};
        let (close, is_failure) = if let Error::Rejected { message, .. } = &error {
            (Close::new(4403, message), false)
        } else if let Error::NotFound(_) = error {
            (Close::new(4404, "the object does not exist"), false)
        } else if let NotMine(_) | TurnCancelled(_) = error {
            (Close::restart(), false)
        } else if let OutcomeUnknown(_) | VersionConflict(_) = error {
            (Close::restart(), true)
        } else if let StoreUnavailable(_) | Overloaded(_) | Unreachable(_) | BacklogFull(_) = error {
            (Close::new(1013, "the service is busy, or its database is away"), true)
        } else {
            (Close::new(1011, "the service has failed"), true)
        };
        Self { close, error: Box::new(error), is_failure }
    }

    /// The end after the user's `function` has failed. It is logged, unless it is a refusal or a move.
    pub(super) fn logged(object: &ObjectId, function: &str, error: &MethodError) -> Self {
        let end = Self::of(error.to_error());
        let kind = &*object.kind;
        let key = &*object.key;
        if end.is_bug() {
            tracing::error!(kind, key, function, %error, "a function of a live object failed");
        } else if end.is_failure {
            tracing::warn!(kind, key, function, %error, "a function of a live object could not finish");
        }
        end
    }

    /// The end after a save has failed. Unless a move or the database is the cause, the same save would fail again.
    pub(super) fn of_save(object: &ObjectId, error: Error) -> Self {
        let end = Self::of(error);
        let kind = &*object.kind;
        let key = &*object.key;
        let error = &end.error;
        if !end.is_bug() && end.close.code < 4000 {
            tracing::warn!(kind, key, %error, "a live object was not saved, and its connections are closed");
            return end;
        }

        tracing::error!(kind, key, %error, "a live object cannot be saved, and its connections are closed");
        Self { close: Close::new(4422, "the change cannot be saved"), is_failure: true, ..end }
    }

    const fn is_bug(&self) -> bool {
        self.close.code == 1011
    }
}
