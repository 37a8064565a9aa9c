//! Decides from the history of one link whether it is broken.
//!
//! An *interruption* is the time from one success to the next, if there were failures between them. A long one breaks a link.
//! So do several short ones that fill most of a minute. Such a link *flaps*: it answers now and then, while most calls
//! over it fail.

use super::BROKEN_AFTER;
use crate::time::Tick;
use std::collections::VecDeque;
use std::time::Duration;

/// A link flaps if it has failed for more than half of this time.
const WINDOW: Duration = Duration::from_secs(60);
/// A shorter interruption is put down to lost packets, which TCP sends again. It does not count towards flapping.
const SHORTEST_COUNTED: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
struct Interruption {
    from: Tick,
    until: Tick,
}

impl Interruption {
    fn length(self) -> Duration {
        self.until.since(self.from)
    }
}

/// The recent interruptions of one link.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures {
    /// The interruption that has not ended yet.
    current: Option<Interruption>,
    /// Those that have ended and count, with the oldest first.
    earlier: VecDeque<Interruption>,
}

impl Failures {
    /// Records that the link has failed from `from` to `until`. This begins an interruption, or extends the current one.
    pub fn add(&mut self, from: Tick, until: Tick) {
        let current = self.current.get_or_insert(Interruption { from, until });
        current.until = current.until.max(until);
    }

    /// Ends the current interruption, which has lasted until `at`.
    pub fn end(&mut self, at: Tick) {
        let Some(current) = self.current.take() else { return };
        self.earlier.retain(|it| at.since(it.until) < WINDOW);

        let ended = Interruption { from: current.from, until: at };
        if ended.length() >= SHORTEST_COUNTED {
            self.earlier.push_back(ended);
        }
    }

    /// Forgets the current interruption, because something else than the link may have caused it.
    pub const fn excuse(&mut self) {
        self.current = None;
    }

    pub const fn is_interrupted(&self) -> bool {
        self.current.is_some()
    }

    /// Whether an interruption that counts has ended within the last [`WINDOW`].
    pub fn was_interrupted(&self, now: Tick) -> bool {
        self.earlier.back().is_some_and(|it| now.since(it.until) < WINDOW)
    }

    /// Whether the current interruption has lasted for [`BROKEN_AFTER`], or the link flaps.
    pub fn break_link(&self, now: Tick) -> bool {
        self.current.is_some_and(|it| it.length() >= BROKEN_AFTER) || self.flaps(now)
    }

    /// Whether several interruptions fill more than half of the last [`WINDOW`].
    ///
    /// A single one does not count however long it was, so that a link that has been repaired is used again at once.
    pub fn flaps(&self, now: Tick) -> bool {
        let window_began = now.minus(WINDOW);
        let current = self.current.iter().filter(|it| it.length() >= SHORTEST_COUNTED);

        let mut count = 0;
        let mut total = Duration::ZERO;
        for interruption in self.earlier.iter().chain(current).filter(|it| it.until > window_began) {
            count += 1;
            total += interruption.until.since(interruption.from.max(window_began));
        }
        count > 1 && total > WINDOW / 2
    }
}
