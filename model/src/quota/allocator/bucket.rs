//! The leader's token bucket. It has the part of a rate and of its burst that no executor may be using.

use crate::quota::{NANO, Share};
use crate::time::Tick;
use std::time::Duration;

/// One token, in the unit of a share's rate times nanoseconds.
const TOKEN: u128 = NANO as u128 * NANO as u128;

#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Bucket {
    share: Share,
    level: u128,
    at: Tick,
}

impl Bucket {
    pub const fn empty(now: Tick, share: Share) -> Self {
        Self { share, level: 0, at: now }
    }

    fn level(&self, now: Tick) -> u128 {
        let filled = now.since(self.at).as_nanos() * u128::from(self.share.rate);
        self.level.saturating_add(filled).min(u128::from(self.share.burst) * TOKEN)
    }

    /// Whole tokens.
    pub fn tokens(&self, now: Tick) -> u64 {
        u64::try_from(self.level(now) / TOKEN).expect("at most the burst")
    }

    /// A raised burst is not filled, and a lowered one is cut.
    pub fn resize(&mut self, now: Tick, share: Share) {
        if share != self.share {
            *self = Self { share, level: self.level(now), at: now };
        }
    }

    pub fn add(&mut self, now: Tick, tokens: u64) {
        if tokens > 0 {
            (self.level, self.at) = (self.level(now) + u128::from(tokens) * TOKEN, now);
        }
    }

    /// Takes up to `tokens` and returns how many.
    pub fn take(&mut self, now: Tick, tokens: u64) -> u64 {
        let taken = tokens.min(self.tokens(now));
        if taken > 0 {
            (self.level, self.at) = (self.level(now) - u128::from(taken) * TOKEN, now);
        }
        taken
    }

    /// How long until it has yielded `tokens`; `None` if it does not fill.
    pub fn time_for(&self, now: Tick, tokens: u64) -> Option<Duration> {
        let missing = (u128::from(tokens) * TOKEN).saturating_sub(self.level(now));
        let nanos = (self.share.rate > 0 && self.share.burst > 0).then(|| missing.div_ceil(self.share.rate.into()))?;
        Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }
}
