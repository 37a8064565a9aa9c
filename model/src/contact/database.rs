//! Tells a unit's own broken link to the database from an outage, which is a fault of all.

use super::{BROKEN_AFTER, LIVE_FOR};
use crate::time::Tick;
use std::time::Duration;

/// After the database's return, each unit has so long to find it.
const TIME_TO_FIND: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(super) struct Database {
    /// When it last answered this unit.
    answered_at: Option<Tick>,
    /// The session on which it has answered without a failure, and since when. A quick failover shows only as a new one.
    session: Option<(i32, Tick)>,
    was_away: bool,
    /// When a serving group last had it, as far as this unit has heard. That counts from [`TIME_TO_FIND`] after its return.
    in_use_at: Option<Tick>,
}

impl Database {
    pub fn is_current(&self, now: Tick) -> bool {
        self.session.is_some() && self.answered_at.is_some_and(|at| now.since(at) < LIVE_FOR)
    }

    /// `has_group` says whether the rows show a serving group.
    pub fn read(&mut self, now: Tick, session: i32, has_group: bool) {
        let since = self.session.filter(|(last, _)| *last == session && self.is_current(now)).map(|(_, since)| since);
        self.was_away |= since.is_none() && self.answered_at.is_some();
        (self.session, self.answered_at) = (Some((session, since.unwrap_or(now))), Some(now));
        if has_group && since.is_some_and(|since| now.since(since) >= TIME_TO_FIND) {
            self.in_use_at = Some(now);
        }
    }

    pub fn failed(&mut self, now: Tick, has_answered: bool) {
        (self.session, self.was_away) = (None, true);
        self.answered_at = has_answered.then_some(now).or(self.answered_at);
    }

    pub const fn is_failing(&self) -> bool {
        self.was_away && self.session.is_none()
    }

    /// Whether other units may not have found it yet.
    pub fn has_just_returned(&self, now: Tick) -> bool {
        self.was_away && self.session.is_some_and(|(_, since)| now.since(since) < TIME_TO_FIND)
    }

    /// Another unit says how long ago it was in use. Ages only grow on their way, so old news cannot circle.
    pub fn hear(&mut self, now: Tick, age: Option<Duration>) {
        self.in_use_at = self.in_use_at.max(age.map(|age| now.minus(age)));
    }

    pub fn age(&self, now: Tick) -> Option<Duration> {
        self.in_use_at.map(|at| now.since(at))
    }

    pub fn is_lost(&self, now: Tick) -> bool {
        self.answered_at.is_some_and(|at| now.since(at) >= BROKEN_AFTER)
    }

    pub fn is_lost_while_others_have_it(&self) -> bool {
        self.in_use_at.is_some_and(|at| self.is_lost(at))
    }
}
