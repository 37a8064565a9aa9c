//! Decides when a unit, or one of its copies, starts to serve, steps aside or returns.
//!
//! Each reading of the rows gives a [`Finding`]: in the serving group, out of it, or undecided. One finding can be
//! wrong, because rows are a little out of date, and links that break at the same time are reported one after another.
//! So the state changes only after the findings have agreed for a while. The exception is a start, which needs only
//! one finding in its favour. A link that keeps breaking must work for longer each time before its unit returns.

use super::CONFIRMED_AFTER;
use super::view::Finding;
use crate::backoff::doubled;
use crate::time::Tick;
use std::collections::VecDeque;
use std::time::Duration;

/// The longest that a link must work before its unit returns.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// How many breaks are remembered.
const MAX_BREAKS: usize = 16;
/// How long a break is remembered.
const BREAKS_COUNT_FOR: Duration = Duration::from_secs(1800);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Starting,
    Serving {
        since: Tick,
    },
    /// Out of service. The text names the broken link.
    Aside(String),
}

/// Whether one unit or copy is in service.
#[derive(Debug, Clone, Default)]
pub(super) struct Service {
    pub state: State,
    /// Since when every finding has disagreed with `state`.
    disagreed_since: Option<Tick>,
    /// Each time that it stopped serving, and the link that broke. The latest is first.
    breaks: VecDeque<(Tick, String)>,
}

impl Service {
    pub const fn is_serving(&self) -> bool {
        matches!(self.state, State::Serving { .. })
    }

    pub fn broken_link(&self) -> Option<&str> {
        if let State::Aside(link) = &self.state { Some(link) } else { None }
    }

    /// Changes the state as `finding` says, once the findings have said so for long enough.
    ///
    /// `others_serve` says whether requests are served without this unit or copy. If they are not, a return waits only
    /// for the usual confirmation, however often the link has broken.
    pub fn follow(&mut self, now: Tick, finding: Finding, others_serve: bool) {
        let since = self.disagreed_since.take().unwrap_or(now);
        let must_last = match (&self.state, &finding) {
            (_, Finding::Undecided) | (State::Serving { .. }, Finding::In) => return,
            (State::Starting, Finding::In) | (State::Aside(_), Finding::Out(_)) => Duration::ZERO,
            (State::Aside(_), Finding::In) if others_serve => self.pause_before_return(),
            _ => CONFIRMED_AFTER,
        };

        if now.since(since) < must_last {
            self.disagreed_since = Some(since);
        } else if let Finding::Out(link) = finding {
            self.step_aside(now, link);
        } else {
            self.state = State::Serving { since: now };
        }
    }

    /// Goes out of service at once, because of the broken `link`.
    pub fn step_aside(&mut self, now: Tick, link: String) {
        if self.is_serving() {
            self.breaks.retain(|(at, _)| now.since(*at) < BREAKS_COUNT_FOR);
            self.breaks.truncate(MAX_BREAKS - 1);
            self.breaks.push_front((now, link.clone()));
        }
        self.state = State::Aside(link);
        self.disagreed_since = None;
    }

    /// How long the link that broke last must work before a return. Each earlier break of that link doubles the time.
    fn pause_before_return(&self) -> Duration {
        let mut earlier_breaks = 0;
        for (_, link) in self.breaks.iter().skip(1) {
            if *link == self.breaks[0].1 {
                earlier_breaks += 1;
            }
        }
        doubled(CONFIRMED_AFTER, earlier_breaks, LONGEST_PAUSE)
    }
}
