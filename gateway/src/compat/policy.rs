//! What to do after an attempt: a table, and the arithmetic of waiting.

pub use crate::router::policy::{Facts, MAX_HINTS, Next, Step, attempt_bound, back_off, pause};

use crate::router::policy;
use leasehold_model::compat::error::Refusal;
use leasehold_model::refusal::{OUTCOME_UNKNOWN, UNREACHABLE};

/// How an attempt ended without an answer.
///
/// Kept for released programs. Its successor is [`crate::router::policy::Outcome`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The executor refused: nothing was done.
    Refused(Refusal),
    /// The call never left this process.
    Unreachable(String),
    /// The executor or the connection failed: it may have run.
    Unknown(String),
    /// The attempt's own deadline passed: it may have run.
    TimedOut,
    /// The table named another owner while the attempt waited: it may have run.
    Moved,
    /// The table knows no owner that may admit work.
    NoOwner,
    /// No table was ever heard.
    NoTable,
}

impl Outcome {
    /// The machine-readable reason, for metrics and for the list of what was tried.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Refused(refusal) => refusal.reason(),
            Self::Unreachable(_) => UNREACHABLE,
            Self::Unknown(_) => OUTCOME_UNKNOWN,
            Self::TimedOut => "TIMED_OUT",
            Self::Moved => "MOVED",
            Self::NoOwner => "NO_OWNER",
            Self::NoTable => "NO_TABLE",
        }
    }

    /// What was said, where anybody said anything.
    #[must_use]
    pub fn words(&self) -> Option<String> {
        match self {
            Self::Refused(refusal) => Some(refusal.to_string()),
            Self::Unreachable(why) | Self::Unknown(why) => Some(why.clone()),
            Self::TimedOut | Self::Moved | Self::NoOwner | Self::NoTable => None,
        }
    }

    /// Whether the call may have run in spite of this outcome.
    #[must_use]
    pub const fn may_have_run(&self) -> bool {
        match self {
            Self::Unknown(_) | Self::TimedOut | Self::Moved => true,
            Self::Refused(_) | Self::Unreachable(_) | Self::NoOwner | Self::NoTable => false,
        }
    }

    /// Whether this outcome says that no earlier attempt under the same idempotency key has run, or ever will: an agent looks its keys up
    /// before it decides.
    #[must_use]
    pub const fn settles(&self) -> bool {
        matches!(self, Self::Refused(Refusal::InvocationRejected { .. }))
    }
}

/// Decides what follows an attempt that ended with `outcome`.
///
/// Kept for released programs. Its successor is [`crate::router::policy::decide`].
#[must_use]
pub fn decide(outcome: &Outcome, facts: Facts) -> Step {
    let outcome = match outcome.clone() {
        Outcome::Refused(refusal) => policy::Outcome::Refused(refusal.into()),
        Outcome::Unreachable(why) => policy::Outcome::Unreachable(why),
        Outcome::Unknown(why) => policy::Outcome::Unknown(why),
        Outcome::TimedOut => policy::Outcome::TimedOut,
        Outcome::Moved => policy::Outcome::Moved,
        Outcome::NoOwner => policy::Outcome::NoOwner,
        Outcome::NoTable => policy::Outcome::NoTable,
    };
    policy::decide(&outcome, facts)
}
