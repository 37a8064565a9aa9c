//! Tells a unit's own broken link to the database from an outage, which is a fault of all.

use super::{BROKEN_AFTER, LIVE_FOR};
use crate::time::Tick;
use std::time::Duration;

/// After the database's return, each unit has so long to find it.
const TIME_TO_FIND: Duration = Duration::from_secs(30);

/// What the database says of itself with the rows.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// Tells one session from another.
    pub session: i32,
    /// Its clock. Only that can compare what two units have seen, however late their reports come.
    pub time_ms: i64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Database {
    /// When it last answered this unit.
    answered_at: Option<Tick>,
    read_ms: i64,
    /// The session on which it has answered without a failure, and since when. A quick failover shows only as a new one.
    session: Option<(i32, Tick)>,
    was_away: bool,
    /// When a serving group last had it, as far as this unit has heard. That counts from [`TIME_TO_FIND`] after its return.
    pub used_ms: Option<i64>,
}

impl Database {
    pub fn is_current(&self, now: Tick) -> bool {
        self.session.is_some() && self.answered_at.is_some_and(|at| now.since(at) < LIVE_FOR)
    }

    /// `has_group` says whether the rows show a serving group.
    pub fn read(&mut self, now: Tick, Reading { session, time_ms }: Reading, has_group: bool) {
        let since = self.session.filter(|(last, _)| *last == session && self.is_current(now)).map(|(_, since)| since);
        self.was_away |= since.is_none() && self.answered_at.is_some();
        (self.session, self.answered_at) = (Some((session, since.unwrap_or(now))), Some(now));
        let is_in_use = has_group && since.is_some_and(|since| now.since(since) >= TIME_TO_FIND);
        (self.read_ms, self.used_ms) = (time_ms, is_in_use.then_some(time_ms));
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

    /// A unit that has the database passes on only what it has seen, so the clock of a former server is forgotten.
    pub fn hear(&mut self, now: Tick, used_ms: Option<i64>) {
        if !self.is_current(now) {
            self.used_ms = self.used_ms.max(used_ms);
        }
    }

    pub fn is_lost(&self, now: Tick) -> bool {
        self.answered_at.is_some_and(|at| now.since(at) >= BROKEN_AFTER)
    }

    pub fn is_lost_while_others_have_it(&self, now: Tick) -> bool {
        let missed_ms = self.used_ms.and_then(|used_ms| u64::try_from(used_ms.saturating_sub(self.read_ms)).ok());
        self.is_lost(now) && missed_ms.is_some_and(|it| Duration::from_millis(it) >= BROKEN_AFTER)
    }
}
