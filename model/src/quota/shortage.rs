//! Tells when a reservation that was refused can succeed.

use super::Kind;
use std::time::Duration;

/// When to try again, if nobody can say when a resource will be free.
pub(super) const DEFAULT_RETRY: Duration = Duration::from_secs(1);

/// What the leader knows of a resource that has too little left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Shortage {
    /// The largest reservation that could be served now.
    pub available: u64,
    /// Capacity that is reserved and not spent, so that it may come back at any time.
    pub returnable: u64,
    /// When a rate has enough tokens, or a capacity renews.
    pub refill: Option<Duration>,
}

impl Shortage {
    /// The shortage to assume while the leader is still looking for more.
    pub const BRIEF: Self = Self { available: 0, returnable: u64::MAX, refill: None };

    /// Whether a capacity has too little for `amount`, even if all reservations come back.
    pub const fn is_spent(self, amount: u64) -> bool {
        amount > self.available.saturating_add(self.returnable)
    }

    /// When to ask for `amount` again. `None` if only an operator can help.
    pub fn retry_after(self, kind: Kind, amount: u64) -> Option<Duration> {
        match kind {
            Kind::Capacity if self.is_spent(amount) => self.refill,
            Kind::Capacity | Kind::Concurrency => Some(DEFAULT_RETRY),
            Kind::Rate => Some(self.refill.unwrap_or(DEFAULT_RETRY)),
        }
    }
}

impl Default for Shortage {
    fn default() -> Self {
        Self::BRIEF
    }
}
