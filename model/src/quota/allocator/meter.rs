//! Estimates what one executor wants of a rate, from the totals in its renewals.

use super::sharing::scale;
use crate::leader::millis;
use crate::quota::{Demand, NANO, Share, sum};
use crate::time::Tick;
use std::time::Duration;

/// The time over which the use of a rate is measured. It is how long the rate takes to fill its burst, or to yield ten
/// tokens if the burst is smaller. The result is kept between a second and a minute.
pub(super) fn window(whole: Share) -> Duration {
    Duration::from_millis(scale(whole.burst.max(10), 1000 * NANO, whole.rate).clamp(1000, 60_000))
}

/// What is added to recent use.
#[derive(Clone, Copy)]
pub(super) enum Margin {
    /// 30 %, more for small counts.
    Wide,
    /// 15 %. This is used when the rate cannot satisfy all users. A wide margin would then go unused while others wait.
    Narrow,
}

/// The recent demand of one user.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Meter {
    /// When it last reported.
    pub at: Tick,
    /// When it last reported that it asked for anything.
    active_at: Option<Tick>,
    /// Thousandths of units that it asked for within `span_ms`.
    asked: u64,
    span_ms: u64,
    /// The amount that was waiting at the last report. If that has been served since, `asked` gets it with the next
    /// report.
    waiting: u64,
    /// Its largest recent reservation that had to wait, and when.
    size: (u64, Tick),
}

impl Meter {
    /// A meter that assumes that the `stored` share is what the user wants, as a new leader must.
    pub fn new(now: Tick, window: Duration, stored: Share) -> Self {
        let span_ms = if stored.rate > 0 { millis(window) } else { 0 };
        // `want` adds 30 %, so divide by 1.3 here.
        let asked = scale(stored.rate, span_ms * 10, NANO * 13);
        Self { at: now, active_at: (stored.rate > 0).then_some(now), asked, span_ms, waiting: 0, size: (1, now) }
    }

    /// Records a report. `asked` is how many units the user was served or refused since its last one.
    pub fn record(&mut self, now: Tick, window: Duration, asked: u64, demand: Demand) {
        let elapsed = millis(now.since(Tick::ZERO)) - millis(self.at.min(now).since(Tick::ZERO));
        // The new time pushes as much old time out of the window.
        let kept = self.span_ms.min(millis(window).saturating_sub(elapsed));
        if kept < self.span_ms {
            self.asked = scale(self.asked, kept, self.span_ms);
        }
        self.asked = sum([self.asked, asked.saturating_mul(1000)]);
        self.span_ms = kept + elapsed;
        self.at = now;

        self.waiting = demand.total;
        if asked > 0 || demand.first > 0 {
            self.active_at = Some(now);
        }
        if demand.first >= self.size.0 || (demand.first > 0 && now.since(self.size.1) > window) {
            self.size = (demand.first, now);
        }
    }

    /// Whether it has seen too little time for a good estimate.
    pub fn is_guessing(&self, window: Duration) -> bool {
        self.span_ms < millis(window) / 2
    }

    /// The share that the user wants, or `None` if it is idle. The rate is its recent use, plus a margin, plus what is
    /// waiting. The burst is the size of one reservation.
    pub fn want(&self, window: Duration, margin: Margin) -> Option<Share> {
        if self.active_at.is_none_or(|at| self.at.since(at) >= window) {
            return None;
        }

        // Small counts vary by more than 30 % through chance alone. For them, a margin of three standard deviations
        // keeps the share steady.
        let noise = if self.is_guessing(window) { 0 } else { 3 * self.asked.saturating_mul(1000).isqrt() };
        let margin = match margin {
            Margin::Wide => scale(self.asked, 3, 10).max(noise),
            Margin::Narrow => scale(self.asked, 3, 20),
        };
        let asked = sum([self.asked, margin, self.waiting.saturating_mul(1000)]);
        Some(Share { rate: scale(asked, NANO, self.span_ms.max(millis(window) / 10)), burst: self.size.0 })
    }
}
