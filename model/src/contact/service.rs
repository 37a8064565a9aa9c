//! When a unit or a copy acts on a finding. Rows lag, and links that break together are found one by one.

use super::CONFIRMED_AFTER;
use super::view::Finding;
use crate::backoff::doubled;
use crate::time::Tick;
use std::collections::VecDeque;
use std::time::Duration;

/// The longest that a link must work before its unit returns.
const LONGEST_PAUSE: Duration = Duration::from_secs(300);
/// How many breaks are remembered, and for how long.
const MAX_BREAKS: usize = 16;
const BREAKS_COUNT_FOR: Duration = Duration::from_secs(1800);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Starting,
    Serving {
        since: Tick,
    },
    /// With the broken link.
    Aside(String),
}

/// Whether one unit or copy is in service.
#[derive(Debug, Clone, Default)]
pub(super) struct Service {
    pub state: State,
    /// Since when every finding has called for another state.
    doubted_since: Option<Tick>,
    /// When it has stepped aside, and for which link. The latest is first.
    breaks: VecDeque<(Tick, String)>,
}

impl Service {
    pub const fn is_serving(&self) -> bool {
        matches!(self.state, State::Serving { .. })
    }

    pub fn broken_link(&self) -> Option<&str> {
        if let State::Aside(link) = &self.state { Some(link) } else { None }
    }

    /// Unless `others_serve`, it returns without a pause.
    pub fn follow(&mut self, now: Tick, finding: Finding, others_serve: bool) {
        let since = self.doubted_since.take().unwrap_or(now);
        let needed = match (&self.state, &finding) {
            (_, Finding::Undecided) | (State::Serving { .. }, Finding::In) => return,
            (State::Starting, Finding::In) | (State::Aside(_), Finding::Out(_)) => Duration::ZERO,
            (State::Aside(_), Finding::In) if others_serve => self.pause(),
            _ => CONFIRMED_AFTER,
        };
        if now.since(since) < needed {
            self.doubted_since = Some(since);
        } else if let Finding::Out(link) = finding {
            self.step_aside(now, link);
        } else {
            self.state = State::Serving { since: now };
        }
    }

    pub fn step_aside(&mut self, now: Tick, link: String) {
        if self.is_serving() {
            self.breaks.retain(|(at, _)| now.since(*at) < BREAKS_COUNT_FOR);
            self.breaks.truncate(MAX_BREAKS - 1);
            self.breaks.push_front((now, link.clone()));
        }
        (self.state, self.doubted_since) = (State::Aside(link), None);
    }

    /// It doubles for each earlier break of the same link.
    fn pause(&self) -> Duration {
        let relapses = self.breaks.iter().skip(1).map(|(_, link)| u32::from(*link == self.breaks[0].1)).sum();
        doubled(CONFIRMED_AFTER, relapses, LONGEST_PAUSE)
    }
}
