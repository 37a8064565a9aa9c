//! Decides how many requests may be under way at an overloaded host.
//!
//! A server that accepts every request serves them all late, and in the end only for callers that have left. The gateway
//! sees callers leave. There is no limit unless both of these hold:
//!
//! - The host is *crowded*: callers keep giving up. So a burst that is served in time is never held back.
//! - It is slow to answer probes, which shows that its event loop is behind. So requests that only wait, such as long
//!   polls, are no load.
//!
//! The limit then falls while most answers are late and probes stay slow, and otherwise rises. If probes are slow even
//! at the lowest limit, the requests are not the cause. That time then counts as the host's usual one.

use super::{BRIEF, PROBE_TIMEOUT, ROUND};
use crate::time::Tick;
use std::time::Duration;

/// A host is crowded if this many callers have lately given up within one [`ROUND`].
const MANY_DEPARTURES: u32 = 10;
/// An answer that takes longer is late. So is a probe that takes longer, beyond twice the host's usual time.
const LATE: Duration = Duration::from_millis(250);
const FIRST_LIMIT: usize = 16;
const LOWEST_LIMIT: usize = 2;

/// Whether one host is overloaded.
#[derive(Debug, Default)]
pub struct Load {
    /// The most requests that may be under way.
    pub limit: Option<usize>,
    /// The callers that have given up since `counted_since`.
    departures: u32,
    counted_since: Option<Tick>,
    /// When that count last reached [`MANY_DEPARTURES`].
    crowded_at: Option<Tick>,
    /// How the requests under the limit have ended since the last adjustment.
    timely: u32,
    late: u32,
    /// How long a probe takes without the requests, as far as the lowest limit has shown that.
    usual_probe: Duration,
}

impl Load {
    /// Whether callers keep giving up. The limit must then be [adjusted](Self::adjust).
    #[must_use]
    pub const fn is_crowded(&self) -> bool {
        self.crowded_at.is_some()
    }

    /// Counts a caller that has given up.
    pub fn caller_left(&mut self, now: Tick) {
        if self.counted_since.is_none_or(|since| now.since(since) >= ROUND) {
            self.counted_since = Some(now);
            self.departures = 0;
        }

        self.departures += 1;
        if self.departures >= MANY_DEPARTURES {
            self.crowded_at = Some(now);
        }
    }

    /// Counts a request that was admitted under the limit, and has ended after `took`.
    pub fn request_ended(&mut self, took: Duration) {
        if took >= LATE {
            self.late += 1;
        } else {
            self.timely += 1;
        }
    }

    /// Whether the next adjustment needs the time of a probe. Timely answers say enough, and cost the host nothing.
    #[must_use]
    pub const fn needs_probe(&self) -> bool {
        self.timely <= self.late
    }

    /// Changes the limit by what was seen since the last change. `probe` is how long a probe took, if one was sent, and
    /// at most [`BRIEF`]. Returns the pause before the next adjustment, or `None` if the host is no longer crowded.
    pub fn adjust(&mut self, now: Tick, probe: Option<Duration>, do_requests_wait: bool) -> Option<Duration> {
        if self.crowded_at.is_none_or(|at| now.since(at) >= PROBE_TIMEOUT) {
            *self = Self::default();
            return None;
        }

        let are_late = self.late > self.timely;
        self.timely = 0;
        self.late = 0;

        if let Some(took) = probe.filter(|took| *took < BRIEF) {
            let is_lowest = self.limit == Some(LOWEST_LIMIT);
            self.usual_probe = if is_lowest { took } else { self.usual_probe.min(took) };
        }
        let slow = (LATE + 2 * self.usual_probe).min(BRIEF);
        let is_behind = probe.is_some_and(|took| took >= slow);
        let is_idle = probe.is_some_and(|took| took < slow / 4);

        self.limit = match self.limit {
            None => is_behind.then_some(FIRST_LIMIT),
            Some(limit) if is_behind && are_late => Some((limit * 7 / 8).max(LOWEST_LIMIT)),
            Some(limit) if is_idle => do_requests_wait.then_some(limit.saturating_mul(2)),
            Some(limit) if do_requests_wait => Some(limit + limit.div_ceil(8)),
            Some(limit) => Some(limit),
        };
        Some(if self.limit.is_some() { ROUND / 10 } else { ROUND })
    }
}
