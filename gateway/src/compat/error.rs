//! The router's errors, with the released [`Refusal`].

#[cfg(doc)]
use super::Router;
use crate::router::{self, TUNNEL_FAILED, Tried};
use leasehold_model::compat::error::{CallError, Refusal};
use leasehold_model::refusal::{Class, OUTCOME_UNKNOWN};
use leasehold_model::{AgentId, ShardId, error};
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// Every attempt of one call, in the order in which the owners were first asked.
///
/// Kept for released programs. Its successor is [`crate::router::Attempts`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Attempts {
    /// By owner.
    pub tried: Vec<Tried>,
    /// Whether one of them may have run the call.
    pub may_have_run: bool,
    /// The last refusal, whose advice is the freshest.
    #[serde(skip)]
    pub last_refusal: Option<Refusal>,
    /// The last attempt that ended with words, and not in silence: its reason and what was said.
    #[serde(skip)]
    pub last_heard: Option<(&'static str, String)>,
}

impl Attempts {
    /// How many tries there were.
    #[must_use]
    pub fn times(&self) -> u32 {
        self.tried.iter().map(|tried| tried.times).sum()
    }
}

/// Why [`Router::call`] did not answer.
///
/// Kept for released programs. Its successor is [`crate::router::RouterError`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouterError {
    /// The call was refused for good: repeating it would change nothing.
    Refused {
        /// By whom and why.
        refusal: Refusal,
        /// What was tried before, this refusal included.
        attempts: Attempts,
    },
    /// The caller's deadline passed, or a tunnel broke during the call. [`RouterError::reason`] tells which.
    DeadlineExceeded {
        /// Who was called.
        agent: AgentId,
        /// Its shard, if a table was known.
        shard: Option<ShardId>,
        /// The time that the caller gave.
        within: Duration,
        /// What was tried.
        attempts: Attempts,
    },
}

impl RouterError {
    /// What a caller should do.
    #[must_use]
    pub const fn class(&self) -> Class {
        match self {
            Self::Refused { refusal, .. } => refusal.class(),
            Self::DeadlineExceeded { .. } => Class::Retry,
        }
    }

    /// The machine-readable reason.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Refused { refusal, .. } => refusal.reason(),
            // `==` is not available in a `const fn`.
            Self::DeadlineExceeded { attempts: Attempts { last_heard: Some((reason, _)), .. }, .. }
                if reason.eq_ignore_ascii_case(TUNNEL_FAILED) =>
            {
                OUTCOME_UNKNOWN
            }
            Self::DeadlineExceeded { .. } => "DEADLINE_EXCEEDED",
        }
    }

    /// What was tried.
    #[must_use]
    pub const fn attempts(&self) -> &Attempts {
        match self {
            Self::Refused { attempts, .. } | Self::DeadlineExceeded { attempts, .. } => attempts,
        }
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        router::Attempts::from(self.clone()).fmt(f)
    }
}

impl fmt::Display for RouterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        router::RouterError::from(self.clone()).fmt(f)
    }
}

impl std::error::Error for RouterError {}

impl From<router::Attempts> for Attempts {
    fn from(router::Attempts { tried, may_have_run, last_refusal, last_heard }: router::Attempts) -> Self {
        Self { tried, may_have_run, last_refusal: last_refusal.map(Into::into), last_heard }
    }
}

impl From<router::RouterError> for RouterError {
    fn from(error: router::RouterError) -> Self {
        match error {
            router::RouterError::Refused { refusal, attempts } => {
                Self::Refused { refusal: refusal.into(), attempts: attempts.into() }
            }
            router::RouterError::DeadlineExceeded { agent, shard, within, attempts } => {
                Self::DeadlineExceeded { agent, shard, within, attempts: attempts.into() }
            }
        }
    }
}

impl From<Attempts> for router::Attempts {
    fn from(Attempts { tried, may_have_run, last_refusal, last_heard }: Attempts) -> Self {
        Self { tried, may_have_run, last_refusal: last_refusal.map(Into::into), last_heard }
    }
}

impl From<RouterError> for router::RouterError {
    fn from(error: RouterError) -> Self {
        match error {
            RouterError::Refused { refusal, attempts } => {
                Self::Refused { refusal: refusal.into(), attempts: attempts.into() }
            }
            RouterError::DeadlineExceeded { agent, shard, within, attempts } => {
                Self::DeadlineExceeded { agent, shard, within, attempts: attempts.into() }
            }
        }
    }
}

impl From<RouterError> for CallError {
    fn from(error: RouterError) -> Self {
        error::CallError::from(router::RouterError::from(error)).into()
    }
}
