//! Decides whether only this unit has lost the database, or every unit has.
//!
//! If only one unit has lost it, that unit must step aside. In an outage of the database no unit may step aside,
//! because none would be left to serve. A failed query looks the same in both cases. So each greeting says when a
//! serving group last used the database, by the database's own clock. If that is well after this unit's last reading,
//! the fault is in this unit's link. Only such spans count as failures of that link.

use super::failures::Failures;
use super::{BROKEN_AFTER, LIVE_FOR};
use crate::time::Tick;
use std::time::Duration;

/// How long each unit has to reconnect after an outage or a failover, before it can count as cut off.
pub(super) const TIME_TO_FIND: Duration = Duration::from_secs(30);
/// A reading that takes this long makes the database count as slow, for [`SLOW_FOR`].
const SLOW_READING: Duration = Duration::from_millis(500);
const SLOW_FOR: Duration = Duration::from_secs(10);

/// What a unit learns about the database each time that it reads the rows.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    /// Identifies the database session that has read the rows.
    pub session: i32,
    /// The time on the database's clock. Units compare their readings by this clock, so a greeting that arrives late
    /// cannot mislead them.
    pub time_ms: i64,
    /// How long the unit has waited for the rows.
    pub took: Duration,
}

/// What one unit knows about the database.
#[derive(Debug, Clone, Default)]
pub(super) struct Database {
    /// When the database last answered this unit.
    answered_at: Option<Tick>,
    /// When a reading was last slow.
    slow_at: Option<Tick>,
    /// When this unit last read the rows, on the database's clock.
    read_ms: i64,
    /// The current database session, and since when it has read the rows without a failure. A quick failover may cause
    /// no failure, and then a new session is the only sign of it.
    session: Option<(i32, Tick)>,
    /// Whether a reading has ever failed, or the session has ever been interrupted.
    was_away: bool,
    /// When a serving group last used the database, on the database's clock, as far as this unit knows. The first
    /// [`TIME_TO_FIND`] of a session does not count as use, so that the other units have time to reconnect.
    pub used_ms: Option<i64>,
    /// The spans in which a serving group has used the database, and this unit could not.
    failures: Failures,
    /// Until when this unit was overloaded, which may be why it could not.
    excused_until: Tick,
}

impl Database {
    /// Whether the last attempt to read the rows has succeeded, and was recent.
    pub fn is_current(&self, now: Tick) -> bool {
        self.session.is_some() && self.answered_at.is_some_and(|at| now.since(at) < LIVE_FOR)
    }

    pub fn is_slow(&self, now: Tick) -> bool {
        self.slow_at.is_some_and(|at| now.since(at) < SLOW_FOR)
    }

    /// Records a successful reading. `has_group` says whether the rows show a serving group.
    pub fn read(&mut self, now: Tick, reading: Reading, has_group: bool) {
        if let Some((_, until)) = self.missed_span(now) {
            self.failures.end(until);
        }

        let unbroken_since = match self.session {
            Some((session, since)) if session == reading.session && self.is_current(now) => Some(since),
            Some(_) | None => None,
        };
        if unbroken_since.is_none() && self.answered_at.is_some() {
            self.was_away = true;
        }

        self.session = Some((reading.session, unbroken_since.unwrap_or(now)));
        self.answered_at = Some(now);
        self.read_ms = reading.time_ms;
        if reading.took >= SLOW_READING {
            self.slow_at = Some(now);
        }

        let is_in_use = has_group && unbroken_since.is_some_and(|since| now.since(since) >= TIME_TO_FIND);
        self.used_ms = if is_in_use { Some(reading.time_ms) } else { None };
    }

    /// Records a failed reading. `has_answered` says that the database works, and only the table of units does not.
    pub fn failed(&mut self, now: Tick, has_answered: bool) {
        self.session = None;
        self.was_away = true;
        if has_answered {
            self.answered_at = Some(now);
            self.failures.excuse();
        }
    }

    /// Records that no failure up to `now` counts against this unit's link.
    pub const fn excuse(&mut self, now: Tick) {
        self.failures.excuse();
        self.excused_until = now;
    }

    /// Whether the last attempt to read the rows has failed.
    pub const fn is_failing(&self) -> bool {
        self.was_away && self.session.is_none()
    }

    /// Whether the database came back so recently that other units may not have reconnected yet.
    pub fn has_just_returned(&self, now: Tick) -> bool {
        self.was_away && self.session.is_some_and(|(_, since)| now.since(since) < TIME_TO_FIND)
    }

    /// Records the time of last use from a greeting. Returns whether it shows that this unit's link is broken.
    ///
    /// A unit that reaches the database ignores this time, and passes on only its own readings. So after a failover,
    /// times from the former server's clock stop circulating among the units.
    pub fn hear_of_use(&mut self, now: Tick, used_ms: Option<i64>) -> bool {
        if self.is_current(now) {
            return false;
        }
        self.used_ms = self.used_ms.max(used_ms);

        let Some((from, until)) = self.missed_span(now) else { return false };
        self.failures.add(from, until);
        self.failures.break_link(now)
    }

    /// From this unit's last answer to the last known use by a serving group, if that came later. Excused time is left out.
    fn missed_span(&self, now: Tick) -> Option<(Tick, Tick)> {
        let answered_at = self.answered_at?;
        let missed_ms = u64::try_from(self.used_ms?.saturating_sub(self.read_ms)).ok().filter(|it| *it > 0)?;

        let from = answered_at.max(self.excused_until);
        let until = now.min(answered_at.plus(Duration::from_millis(missed_ms)));
        (from <= until).then_some((from, until))
    }

    /// Whether this unit keeps losing the database while a serving group has it.
    pub fn flaps(&self, now: Tick) -> bool {
        self.failures.flaps(now)
    }

    /// Whether the database has answered before, but not for [`BROKEN_AFTER`].
    pub fn is_lost(&self, now: Tick) -> bool {
        self.answered_at.is_some_and(|at| now.since(at) >= BROKEN_AFTER)
    }
}
