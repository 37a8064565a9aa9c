//! The token bucket of one executor's share of a rate. Its arithmetic is exact.

use crate::quota::{NANO, Share};
use crate::time::Tick;
use std::time::Duration;

/// The number of parts in one token. A share with a rate of 1 adds one part each nanosecond.
const TOKEN: u128 = NANO as u128 * NANO as u128;

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Bucket {
    pub(super) share: Share,
    /// The content in parts of a token. It is above the burst only between `add` and `trim`.
    level: u128,
    filled_at: Tick,
}

fn parts(tokens: u64) -> u128 {
    u128::from(tokens) * TOKEN
}

impl Bucket {
    pub(super) fn tokens(&self) -> u64 {
        u64::try_from(self.level / TOKEN).unwrap_or(u64::MAX)
    }

    pub(super) fn fill(&mut self, now: Tick) {
        let gained = now.since(self.filled_at).as_nanos() * u128::from(self.share.rate);
        self.level += gained.min(parts(self.share.burst).saturating_sub(self.level));
        self.filled_at = self.filled_at.max(now);
    }

    pub(super) fn clear(&mut self) {
        self.level = 0;
    }

    pub(super) fn add(&mut self, tokens: u64) {
        self.level += parts(tokens);
    }

    pub(super) fn take(&mut self, tokens: u64) {
        self.level = self.level.saturating_sub(parts(tokens));
    }

    /// Cuts the level to the burst. Returns the whole tokens that were cut.
    pub(super) fn trim(&mut self) -> u64 {
        let cut = self.tokens().saturating_sub(self.share.burst);
        self.level = self.level.min(parts(self.share.burst));
        cut
    }

    /// When it will hold `tokens`; `None` if the share alone never gets there.
    pub(super) fn ready_at(&self, tokens: u64) -> Option<Tick> {
        if tokens > self.share.burst || self.share.rate == 0 {
            return None;
        }
        let nanos = parts(tokens).saturating_sub(self.level).div_ceil(self.share.rate.into());
        Some(self.filled_at.plus(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))))
    }
}
