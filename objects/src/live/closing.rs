//! Why a connection or an instance ends, and the close code that tells a client whether to return.

use super::handler::Step;
use super::parts::Conflict;
use crate::methods::outcome::evidence_of;
use crate::{Error, MethodError};
use leasehold_objects_storage::ErrorReport;
use leasehold_shards::Lease;
use std::sync::Arc;

/// A WebSocket's close frame has room for a reason of this size.
pub(crate) const MAX_REASON_BYTES: usize = 123;

/// How a connection was closed. After 1009 or a code from 4000, a client should not connect again.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Close {
    /// The WebSocket close code. docs/live/rooms.md lists those of Leasehold.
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

    /// Whether a WebSocket's close frame may have this code.
    pub(super) const fn can_be_sent(code: u16) -> bool {
        matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999)
    }

    pub(super) fn normal() -> Self {
        Self::new(1000, "")
    }

    pub(crate) fn unreadable() -> Self {
        Self::new(1002, "the socket cannot be read")
    }

    pub(crate) fn failed() -> Self {
        Self::new(1011, "the service has failed")
    }

    pub(crate) fn moved() -> Self {
        Self::new(1012, "the object is moving or restarting")
    }

    pub(crate) fn stale() -> Self {
        Self::new(1012, "the object must be loaded again")
    }

    pub(crate) fn unavailable() -> Self {
        Self::new(1013, "the service is unavailable or overloaded")
    }

    pub(crate) fn held() -> Self {
        Self::new(1013, "the object is held; try again later")
    }

    pub(crate) fn not_found() -> Self {
        Self::new(4404, "the object does not exist")
    }

    pub(crate) fn deleted() -> Self {
        Self::new(4410, "the object was deleted")
    }

    pub(crate) fn not_routed() -> Self {
        Self::new(4421, "the request was not routed by its key; give `up` or `dev` the flag --key, or set route.key")
    }

    pub(crate) fn unsavable() -> Self {
        Self::new(4422, "the change cannot be saved")
    }
}

/// A limit that closes one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Limit {
    TooLarge,
    TooSlow,
    Silent,
}

impl Limit {
    pub fn close(self) -> Close {
        match self {
            Self::TooLarge => Close::new(1009, "the message is too large"),
            Self::TooSlow => Close::new(1013, "the client reads too slowly"),
            Self::Silent => Close::new(1013, "the client has not answered a ping"),
        }
    }
}

/// The sort of an [`End`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cause {
    Unused,
    Moved,
    /// Another turn has changed what the model shows.
    Obsolete(Conflict),
    /// The database may have another row than the one that the model was made from.
    Rewound,
    Deleted,
    /// The client was turned away on purpose.
    Refused,
    /// The database, a table or another service is away or overloaded.
    Unavailable,
    /// The user's code has failed.
    Failed,
    /// The same save would fail again.
    Unsavable,
}

/// Why an instance ends, or a step has failed.
#[derive(Debug, Clone)]
pub(crate) struct End {
    pub(super) cause: Cause,
    /// What connections are told. It has no internal text.
    pub close: Close,
    /// What a route gets whose function has not run.
    pub error: Box<Error>,
    /// The step that has ended so, if any.
    pub(super) step: Option<Step>,
    /// The error of the user's code, with its causes and its location.
    evidence: Option<Arc<ErrorReport>>,
}

impl End {
    fn new(cause: Cause, close: Close, error: Error) -> Self {
        Self { cause, close, error: Box::new(error), step: None, evidence: None }
    }

    pub fn unused() -> Self {
        Self::new(Cause::Unused, Close::moved(), Error::Unreachable("the instance has stopped".to_owned()))
    }

    pub fn moved(lease: &Lease) -> Self {
        Self::new(Cause::Moved, Close::moved(), Error::Unreachable(format!("{lease} is leaving this process")))
    }

    pub(super) fn obsolete(conflict: Conflict) -> Self {
        let error = Error::Unreachable(conflict.to_string());
        Self::new(Cause::Obsolete(conflict), Close::stale(), error)
    }

    pub fn rewound() -> Self {
        let error = Error::Unreachable("the object's row must be loaded again".to_owned());
        Self::new(Cause::Rewound, Close::stale(), error)
    }

    pub fn deleted() -> Self {
        Self::new(Cause::Deleted, Close::deleted(), Error::NotFound(Close::deleted().reason))
    }

    pub fn not_routed() -> Self {
        Self::new(Cause::Refused, Close::not_routed(), Error::InvalidField(Close::not_routed().reason))
    }

    /// The key's live instance is held. That was logged when the hold began, so this is no failure.
    pub fn held(error: Error) -> Self {
        Self::new(Cause::Refused, Close::held(), error)
    }

    pub fn invalid_key(error: Error) -> Self {
        Self::new(Cause::Refused, Close::new(4404, "no object can have this key"), error)
    }

    /// The end after an error of Leasehold, or of the user's code.
    pub fn of(error: Error) -> Self {
        use Error::{BacklogFull, NotMine, OutcomeUnknown, Overloaded, StoreUnavailable};
        use Error::{TableUnavailable, TurnCancelled, Unreachable, VersionConflict};
        let (cause, close) = if let Error::Rejected { message, .. } = &error {
            (Cause::Refused, Close::new(4403, message))
        } else if let NotMine(_) | TurnCancelled(_) = error {
            (Cause::Moved, Close::moved())
        } else if let OutcomeUnknown(_) | VersionConflict(_) = error {
            (Cause::Unavailable, Close::stale())
        } else if let StoreUnavailable(_) | TableUnavailable(_) | Overloaded(_) | Unreachable(_) | BacklogFull(_) =
            error
        {
            (Cause::Unavailable, Close::unavailable())
        } else {
            (Cause::Failed, Close::failed())
        };
        Self::new(cause, close, error)
    }

    /// The end after `step` has failed.
    pub(super) fn of_step(step: Step, raised: &MethodError) -> Self {
        let error = raised.to_error();
        let original = raised.original().clone();
        // A `?` turns a `NotFound` into the user's error of that name.
        let is_not_found = matches!(&error, Error::NotFound(_))
            || matches!(&error, Error::MethodError { name, .. } if name == "NOT_FOUND");
        // In any step but the load, what was not found is another object.
        let end = if step == Step::Load && is_not_found {
            Self::new(Cause::Refused, Close::not_found(), original)
        } else if step == Step::Save {
            Self::of_save(original)
        } else if matches!(step, Step::Event | Step::Run | Step::CleanUp) {
            // No client has asked for these steps, so none of their errors is a refusal.
            Self::new(Cause::Failed, Close::failed(), original)
        } else {
            Self::of(original)
        };
        Self { error: Box::new(error), evidence: Some(Arc::new(evidence_of(raised))), ..end.in_step(step) }
    }

    /// The end after a save has failed. Unless a move or the database is the cause, the same save would fail again.
    pub fn of_save(error: Error) -> Self {
        let end = Self::of(error).in_step(Step::Save);
        if matches!(end.cause, Cause::Moved | Cause::Unavailable) {
            return end;
        }
        Self { cause: Cause::Unsavable, close: Close::unsavable(), ..end }
    }

    pub(super) fn in_step(self, step: Step) -> Self {
        Self { step: Some(step), ..self }
    }

    /// The error as operators see it.
    pub fn report(&self) -> ErrorReport {
        self.evidence.as_deref().cloned().unwrap_or_else(|| evidence_of(&MethodError::of(*self.error.clone())))
    }

    /// Whether something has gone wrong. The key's next instance then backs off.
    pub const fn is_failure(&self) -> bool {
        matches!(self.cause, Cause::Unavailable | Cause::Failed | Cause::Unsavable)
    }
}
