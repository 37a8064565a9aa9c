//! Decides from the strikes of a key's work whether it is held (C10). Nothing here does I/O, reads a clock, logs or
//! awaits. Times are Unix milliseconds.
//!
//! | A strike comes | Then the work is |
//! | --- | --- |
//! | first, or over ten minutes after the last strike or hold | remembered |
//! | within ten minutes of the first | held for ten minutes |
//! | during a hold, from a process that did not know of it yet | held as before |
//! | within ten minutes of a hold's end | held for twice as long, up to an hour |

use super::evidence::{Culprit, KeyWork};
use crate::breaker::{Pause, after};
use leasehold_persistence::objects::ObjectId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const REMEMBERED: Duration = Duration::from_secs(600);
const FIRST_HOLD: Duration = Duration::from_secs(600);
/// A process that ends or takes a shard over this close to a strike is assumed to do so because of it.
const AFTERMATH_MS: u64 = 60_000;
/// The most works that are remembered. Beyond that, those that are not held go first.
const MAX_RECORDS: usize = 64;
const MAX_PLACE_BYTES: usize = 300;

/// The recent strikes of all keys of a namespace. It is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Strikes {
    records: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub work: KeyWork,
    /// Where it has stopped at its last strike.
    pub place: String,
    struck_at: i64,
    /// Its last hold, which may be over.
    hold: Option<Pause>,
}

impl Record {
    pub fn held_until(&self) -> i64 {
        self.hold.map_or(0, |hold| hold.until)
    }

    fn forgotten_at(&self) -> i64 {
        after(self.struck_at.max(self.held_until()), REMEMBERED)
    }
}

impl Strikes {
    /// Counts a strike. Repeating it with the same time changes nothing.
    pub fn strike(&mut self, culprit: &Culprit, now: i64) {
        self.records.retain(|record| now < record.forgotten_at());
        let place = culprit.place[..culprit.place.floor_char_boundary(MAX_PLACE_BYTES)].to_owned();

        let Some(record) = self.records.iter_mut().find(|record| record.work == culprit.work) else {
            self.make_room(now);
            self.records.push(Record { work: culprit.work.clone(), place, struck_at: now, hold: None });
            return;
        };

        if record.struck_at != now && record.held_until() <= now {
            record.hold = Some(record.hold.unwrap_or_default().next(FIRST_HOLD, now));
        }
        record.struck_at = now;
        record.place = place;
    }

    fn make_room(&mut self, now: i64) {
        if self.records.len() < MAX_RECORDS {
            return;
        }
        self.records.sort_by_key(|record| (now < record.held_until(), record.forgotten_at()));
        self.records.remove(0);
    }

    /// Ends the hold of `work` for an operator's retry. One more strike holds it again.
    pub fn retry(&mut self, work: &KeyWork, now: i64) {
        for record in self.records.iter_mut().filter(|record| record.work == *work) {
            record.hold = Some(Pause { count: 0, until: now });
        }
    }

    /// Forgets all work of an object that was deleted.
    pub fn forget(&mut self, object: &ObjectId) {
        self.records.retain(|record| record.work.object() != *object);
    }

    pub fn held(&self, now: i64) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(move |record| now < record.held_until())
    }

    /// Whether a strike explains a crash that was noticed at `time`.
    pub fn explains(&self, time: i64) -> bool {
        self.records.iter().any(|record| record.struck_at.abs_diff(time) <= AFTERMATH_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::strikes::Sort;

    const MINUTE: i64 = 60_000;

    fn culprit(key: &str, work: Sort) -> Culprit {
        Culprit { work: KeyWork { kind: "room".into(), key: key.into(), work, method: None }, place: "é".repeat(999) }
    }

    /// The minute until which the work is held after strikes at these minutes.
    fn held_after(minutes: &[i64]) -> Option<i64> {
        let mut strikes = Strikes::default();
        for minute in minutes {
            strikes.strike(&culprit("a", Sort::Live), minute * MINUTE);
            strikes = serde_json::from_str(&serde_json::to_string(&strikes).unwrap()).unwrap();
        }
        strikes.held(minutes.last()? * MINUTE).next().map(|record| record.held_until() / MINUTE)
    }

    #[test]
    fn c10_two_strikes_in_ten_minutes_hold_for_ten_minutes() {
        assert_eq!(held_after(&[1]), None);
        assert_eq!(held_after(&[1, 10]), Some(20));
        assert_eq!(held_after(&[1, 11]), None);
    }

    #[test]
    fn c10_a_strike_soon_after_a_hold_doubles_it_up_to_an_hour() {
        assert_eq!(held_after(&[1, 2, 13]), Some(33));
        assert_eq!(held_after(&[1, 2, 13, 33]), Some(73));
        assert_eq!(held_after(&[1, 2, 13, 33, 80]), Some(140));
        assert_eq!(held_after(&[1, 2, 22]), None);
    }

    #[test]
    fn c10_a_repeated_strike_and_one_during_the_hold_change_nothing() {
        assert_eq!(held_after(&[1, 1]), None);
        assert_eq!(held_after(&[1, 2, 3]), Some(12));
    }

    #[test]
    fn c10_other_work_of_the_key_and_other_keys_count_apart() {
        let mut strikes = Strikes::default();
        for (now, (key, sort)) in (1..).zip([("a", Sort::Live), ("a", Sort::Open), ("b", Sort::Live)]) {
            strikes.strike(&culprit(key, sort), now);
        }
        assert_eq!(strikes.held(3).count(), 0);
    }

    #[test]
    fn c10_after_a_retry_one_strike_holds_again_and_after_a_delete_two_do() {
        let bad = culprit("a", Sort::Live);
        let mut strikes = Strikes::default();
        strikes.strike(&bad, 1);
        strikes.strike(&bad, 2);

        strikes.retry(&bad.work, 3);
        assert_eq!(strikes.held(3).count(), 0);
        strikes.strike(&bad, 4);
        assert_eq!(Vec::from_iter(strikes.held(4).map(Record::held_until)), [4 + 10 * MINUTE]);

        strikes.forget(&bad.work.object());
        strikes.strike(&bad, 5);
        assert_eq!(strikes.held(5).count(), 0);
    }

    #[test]
    fn c10_many_single_strikes_stay_bounded_and_push_out_no_hold() {
        let mut strikes = Strikes::default();
        strikes.strike(&culprit("held", Sort::Live), 1);
        strikes.strike(&culprit("held", Sort::Live), 2);
        for number in 0..1000 {
            strikes.strike(&culprit(&number.to_string(), Sort::Live), 3 + number);
        }
        assert_eq!((strikes.records.len(), strikes.held(2000).count()), (MAX_RECORDS, 1));
    }

    #[test]
    fn c10_a_strike_explains_the_crashes_of_its_minute() {
        let mut strikes = Strikes::default();
        strikes.strike(&culprit("a", Sort::Live), 5 * MINUTE);
        assert_eq!([3, 4, 6, 7].map(|minute| strikes.explains(minute * MINUTE)), [false, true, true, false]);
    }
}
