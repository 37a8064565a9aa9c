//! The leader's token bucket. It has the part of a rate and of its burst that no executor may be using.

use crate::quota::{MAX_AMOUNT, NANO, Share};
use crate::time::Tick;
use std::time::Duration;

/// One token, in the unit of a share's rate times nanoseconds.
const TOKEN: i128 = NANO as i128 * NANO as i128;

#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Bucket {
    share: Share,
    /// The content at the instant `at`, in parts of a token. Below zero it is a debt.
    level: i128,
    at: Tick,
    /// The tokens that are stored for the next leader, including those of a write that may still be in flight. This
    /// leader does not hand them out.
    pub floor: u64,
}

fn parts(tokens: u64) -> i128 {
    i128::from(tokens) * TOKEN
}

fn whole_tokens(parts: i128) -> u64 {
    u64::try_from(parts / TOKEN).unwrap_or(0)
}

impl Bucket {
    pub const fn empty(now: Tick, share: Share) -> Self {
        Self { share, level: 0, at: now, floor: 0 }
    }

    fn level(&self, now: Tick) -> i128 {
        let filled = now.since(self.at).as_nanos().cast_signed().saturating_mul(self.share.rate.into());
        self.level.saturating_add(filled).min(parts(self.share.burst))
    }

    fn change(&mut self, now: Tick, by: i128) {
        if by != 0 {
            self.level = (self.level(now) + by).max(-parts(MAX_AMOUNT));
            self.at = now;
        }
    }

    /// Whole tokens, those below the floor included.
    pub fn all_tokens(&self, now: Tick) -> u64 {
        whole_tokens(self.level(now))
    }

    /// Whole tokens that can be handed out.
    pub fn tokens(&self, now: Tick) -> u64 {
        self.all_tokens(now).saturating_sub(self.floor)
    }

    /// The debt in tokens, rounded up.
    pub fn debt(&self, now: Tick) -> u64 {
        whole_tokens(TOKEN - 1 - self.level(now))
    }

    /// Changes the bucket's share. Raising the burst adds no tokens. Lowering it drops the tokens above the new burst.
    pub fn resize(&mut self, now: Tick, share: Share) {
        if share != self.share {
            self.level = self.level(now);
            self.at = now;
            self.share = share;
        }
    }

    pub fn add(&mut self, now: Tick, tokens: u64) {
        self.change(now, parts(tokens));
    }

    /// Takes tokens that were used already. What it does not have becomes a debt.
    pub fn charge(&mut self, now: Tick, tokens: u64) {
        self.change(now, -parts(tokens));
    }

    /// Takes up to `tokens` and returns how many.
    pub fn take(&mut self, now: Tick, tokens: u64) -> u64 {
        let taken = tokens.min(self.tokens(now));
        self.charge(now, taken);
        taken
    }

    /// How long until it has yielded `tokens`; `None` if it does not fill.
    pub fn time_for(&self, now: Tick, tokens: u64) -> Option<Duration> {
        if self.share.rate == 0 || self.share.burst == 0 {
            return None;
        }
        let missing = (parts(tokens) - self.level(now)).max(0).cast_unsigned();
        let nanos = missing.div_ceil(self.share.rate.into());
        Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }
}
