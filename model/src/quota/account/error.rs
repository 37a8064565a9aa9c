//! Why a reservation was refused.

use crate::ids::InvalidValue;
use crate::quota::Kind;
use crate::quota::shortage::DEFAULT_RETRY;
use crate::refusal::usage;
use std::time::Duration;

/// Why a reservation was refused.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum QuotaError {
    /// Too little is left.
    #[error("quota {resource} is exhausted: {}; try again in {retry_after:.1?}", usage(*used, *limit))]
    Exhausted {
        /// The name that was asked for.
        resource: String,
        /// How much the cluster uses, as the manager said last. The limit, if it has not said.
        used: u64,
        /// The burst, the slots or the capacity.
        limit: u64,
        /// When to try again. If no time is known, this is one second. That applies to slots, to a capacity that is
        /// reserved but not yet spent, and to a capacity that does not renew.
        retry_after: Duration,
    },
    /// The amount can never be served at once.
    #[error(
        "quota {resource} allows at most {limit} at once, not {amount}; reserve less, or raise the limit (of a rate: its `burst`)"
    )]
    TooLarge {
        /// The name that was asked for.
        resource: String,
        /// The amount that was asked for.
        amount: u64,
        /// The burst, the slots or the capacity.
        limit: u64,
    },
    /// No resource has this name.
    #[error("no quota is named {resource:?}{}", suggestion(.nearest.as_deref()))]
    Unknown {
        /// The name that was asked for.
        resource: String,
        /// The most similar name that is defined.
        nearest: Option<String>,
    },
    /// An operator removed the resource.
    #[error("quota {resource} was removed; define it again with `shard-manager quota set`")]
    Removed {
        /// The name that was asked for.
        resource: String,
    },
    /// The manager defines no resource.
    #[error("no quota is named {resource:?}: the manager defines none, or its version has no quotas")]
    NoQuotas {
        /// The name that was asked for.
        resource: String,
    },
    /// This process has no live lease.
    #[error("quota {resource} cannot be used without a live lease; check that a manager is reachable")]
    NoLease {
        /// The name that was asked for.
        resource: String,
    },
    /// Too many reservations wait in this process.
    #[error("{waiting} reservations already wait for quota {resource} here; try again later")]
    QueueFull {
        /// The name that was asked for.
        resource: String,
        /// How many wait.
        waiting: usize,
    },
}

fn suggestion(nearest: Option<&str>) -> String {
    nearest.map_or_else(String::new, |name| format!("; did you mean {name:?}?"))
}

impl QuotaError {
    /// The error's code in docs/reference/errors.md.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Exhausted { .. } => "QUOTA_EXHAUSTED",
            Self::TooLarge { .. } => "QUOTA_TOO_LARGE",
            Self::Unknown { .. } | Self::NoQuotas { .. } => "QUOTA_UNKNOWN",
            Self::Removed { .. } => "QUOTA_REMOVED",
            Self::NoLease { .. } => "SHARDING_NOT_READY",
            Self::QueueFull { .. } => "OVERLOADED",
        }
    }

    /// The name that was asked for.
    #[must_use]
    pub fn resource(&self) -> &str {
        match self {
            Self::Exhausted { resource, .. }
            | Self::TooLarge { resource, .. }
            | Self::Unknown { resource, .. }
            | Self::Removed { resource }
            | Self::NoQuotas { resource }
            | Self::NoLease { resource }
            | Self::QueueFull { resource, .. } => resource,
        }
    }

    /// When to try again; `None` if only another request or definition can help.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Exhausted { retry_after, .. } => Some(*retry_after),
            Self::NoLease { .. } | Self::QueueFull { .. } => Some(DEFAULT_RETRY),
            Self::TooLarge { .. } | Self::Unknown { .. } | Self::Removed { .. } | Self::NoQuotas { .. } => None,
        }
    }
}

/// Converts an error that no retry can help into the refusal that a remote caller gets. `kind` is the resource's kind.
#[must_use]
pub fn invalid_field(error: &QuotaError, kind: Option<Kind>) -> InvalidValue {
    let QuotaError::TooLarge { resource, amount, limit } = error else {
        return InvalidValue::new("quota", error.resource(), format!("a defined quota ({error})"));
    };
    let accepted = if kind == Some(Kind::Rate) {
        format!("at most {limit}, the `burst` of quota {resource}; unless it is set, that is one second's worth")
    } else {
        format!("at most {limit}, which is all that quota {resource} allows at once")
    };
    InvalidValue::new("amount", amount, accepted)
}
