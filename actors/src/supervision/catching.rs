//! Turns a panic into a [`Failure`], and tells a panic hook which panics a parent is about to handle.
//!
//! The hook runs before the stack unwinds, on the thread that panics. So a thread-local says whether that thread is inside an
//! actor that will be restarted. Only the hook learns the place of a panic, and it leaves the place in another thread-local.

use super::{Kind, Policy};
use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::time::Duration;

/// The most bytes of a panic's text that are kept. The text of a failed assertion can hold a whole state.
const MAX_TEXT: usize = 1024;

thread_local! {
    /// Whether this thread runs the code of an actor that is restarted after a panic.
    static IS_RESTARTABLE: Cell<bool> = const { Cell::new(false) };
    /// The file, line and column of the last panic on this thread for which `spares` returned `true`.
    static PLACE: Cell<Option<String>> = const { Cell::new(None) };
}

/// An actor has panicked, or has stopped without a reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The kind of the actor.
    pub kind: Kind,
    /// The text of the panic.
    pub cause: String,
    /// The place of the panic. `None` unless the panic hook calls [`spares`]; Rust's default hook prints the place itself.
    pub place: Option<String>,
}

impl Failure {
    /// An actor has stopped, although nobody asked it to.
    #[must_use]
    pub fn stopped_without_reason(kind: Kind) -> Self {
        Self { kind, cause: "it stopped without a reason".to_owned(), place: None }
    }

    /// Logs that the actor of `key` is replaced after `pause`. `suppressed` earlier failures were not logged.
    pub fn log_restart(&self, key: &dyn fmt::Display, pause: Duration, suppressed: u64) {
        tracing::error!(
            actor = self.kind.as_str(),
            %key,
            cause = self.cause,
            place = self.place,
            pause_ms = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
            suppressed,
            "an actor failed and is restarted"
        );
    }

    /// Logs a failure that no restart follows.
    pub fn log_without_restart(&self) {
        tracing::error!(
            actor = self.kind.as_str(),
            cause = self.cause,
            place = self.place,
            "an actor failed and is not restarted"
        );
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the actor {} failed: {}", self.kind.as_str(), self.cause)
    }
}

/// Runs code that belongs to an actor of `kind`. After a failure, the caller must drop all that the code may have changed.
///
/// # Errors
/// The code panicked.
pub fn catch<T>(kind: Kind, code: impl FnOnce() -> T) -> Result<T, Failure> {
    let outer = IS_RESTARTABLE.replace(kind.policy() != Policy::EndProcess);
    let result = catch_unwind(AssertUnwindSafe(code));
    IS_RESTARTABLE.set(outer);

    result.map_err(|payload| Failure { kind, cause: text_of(&*payload), place: PLACE.take() })
}

/// For a panic hook: whether a restart policy handles this panic, so that the process may go on.
#[must_use]
pub fn spares(panic: &PanicHookInfo<'_>) -> bool {
    if !IS_RESTARTABLE.get() {
        return false;
    }

    PLACE.set(panic.location().map(ToString::to_string));
    true
}

fn text_of(payload: &(dyn Any + Send)) -> String {
    let text = if let Some(text) = payload.downcast_ref::<&str>() {
        text
    } else if let Some(text) = payload.downcast_ref::<String>() {
        text.as_str()
    } else {
        "a panic without text"
    };
    text[..text.floor_char_boundary(MAX_TEXT)].to_owned()
}
