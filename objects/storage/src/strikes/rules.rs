//! Decides from the strikes of a key's work whether it is held (C10). Nothing here does I/O, reads a clock, logs or
//! awaits. Times are Unix milliseconds.
//!
//! | A strike comes | Then the work is |
//! | --- | --- |
//! | first, or over ten minutes after the last strike or hold | remembered |
//! | within ten minutes of the first | held for ten minutes |
//! | during a hold, from a process that did not know of it yet | held as before |
//! | within ten minutes of a hold's end | held for twice as long, up to an hour |
//! | first, but its code has strikes under three keys with it | held for a minute, and so are the other two |
//!
//! A work's *code* is the method, the blocks or the live instance of its kind, whatever the key. The end of each hold
//! risks a process, and many at once would stop the service. So once code has strikes under three keys, each strike
//! postpones the ends of its holds, and they end one by one. If the fault is still there, the first key to run shows
//! that, and the others wait again.

use super::evidence::{Culprit, KeyWork};
use crate::breaker::{Pause, after};
use leasehold_persistence::objects::ObjectId;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::time::Duration;

const REMEMBERED: Duration = Duration::from_secs(600);
const FIRST_HOLD: Duration = Duration::from_secs(600);
/// Code with strikes under so many keys is held after one strike.
const MANY_KEYS: u32 = 3;
/// The least time between the ends of two holds of such code. It is enough for the first key to stall a process. After a
/// strike, no hold ends for this long times the number of keys, which is a minute at first.
const RELEASE_EVERY: Duration = Duration::from_secs(20);
const LONGEST_QUIET: Duration = Duration::from_secs(180);
/// The end of a hold is not postponed beyond this time after the work's own strike.
const LONGEST_HOLD: Duration = Duration::from_secs(3600);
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

    fn has_code_of(&self, work: &KeyWork) -> bool {
        self.work.kind == work.kind && self.work.work == work.work && self.work.method == work.method
    }

    fn forgotten_at(&self) -> i64 {
        after(self.struck_at.max(self.held_until()), REMEMBERED)
    }
}

impl Strikes {
    /// Counts a strike. Repeating it with the same time changes nothing.
    pub fn strike(&mut self, culprit: &Culprit, now: i64) {
        self.records.retain(|record| now < record.forgotten_at());
        self.note_strike(culprit, now);

        let keys = self.records.iter().map(|record| u32::from(record.has_code_of(&culprit.work))).sum();
        if keys >= MANY_KEYS {
            self.hold_in_turn(&culprit.work, LONGEST_QUIET.min(RELEASE_EVERY * keys), now);
        }
    }

    fn note_strike(&mut self, culprit: &Culprit, now: i64) {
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

    /// Holds each work with the code of `struck` that was never held, and makes all its holds end one by one after
    /// `quiet`. Keys with a single strike come first, from the newest on.
    fn hold_in_turn(&mut self, struck: &KeyWork, quiet: Duration, now: i64) {
        let of_code = self.records.iter_mut().filter(|record| record.has_code_of(struck));
        let mut waiting = Vec::from_iter(of_code.filter(|record| record.hold.is_none_or(|hold| now < hold.until)));
        waiting.sort_by_key(|record| (record.hold.unwrap_or_default().count, Reverse(record.struck_at)));

        let mut next_end = after(now, quiet);
        for record in waiting {
            let hold = record.hold.get_or_insert_default();
            let has_later_turn = hold.until >= after(next_end, RELEASE_EVERY);
            if !has_later_turn {
                hold.until = hold.until.max(next_end.min(after(record.struck_at, LONGEST_HOLD)));
                next_end = next_end.max(after(hold.until, RELEASE_EVERY));
            }
        }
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

    fn of_method(key: &str, method: &str) -> Culprit {
        let mut culprit = culprit(key, Sort::Method);
        culprit.work.method = Some(method.into());
        culprit
    }

    /// The keys that are held at `now`, each with the seconds that are left.
    fn holds(strikes: &Strikes, now: i64) -> Vec<(&str, i64)> {
        Vec::from_iter(strikes.held(now).map(|record| (&*record.work.key, (record.held_until() - now) / 1000)))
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
    fn c10_once_code_has_strikes_under_three_keys_one_strike_holds_a_key_at_first_for_a_minute() {
        let sorts: [fn(&str) -> Culprit; 3] =
            [|key| of_method(key, "edit"), |key| culprit(key, Sort::Open), |key| culprit(key, Sort::Live)];
        for of_key in sorts {
            let mut strikes = Strikes::default();
            for (now, key) in [(1, "a"), (2, "b"), (MINUTE, "c"), (MINUTE, "c")] {
                strikes.strike(&of_key(key), now);
            }
            assert_eq!(holds(&strikes, MINUTE), [("a", 100), ("b", 80), ("c", 60)]);

            strikes.strike(&of_key("c"), 3 * MINUTE);
            assert_eq!(holds(&strikes, 3 * MINUTE), [("c", 600)]);
        }
    }

    #[test]
    fn c10_strikes_of_other_methods_of_other_kinds_or_long_ago_do_not_make_three_keys() {
        let mut of_other_kind = of_method("c", "edit");
        of_other_kind.work.kind = "desk".into();

        for (third, now) in [(of_method("c", "view"), 2), (of_other_kind, 2), (of_method("c", "edit"), 11 * MINUTE)] {
            let mut strikes = Strikes::default();
            strikes.strike(&of_method("a", "edit"), 1);
            strikes.strike(&of_method("b", "edit"), 1);
            strikes.strike(&third, now);
            assert_eq!(holds(&strikes, now), []);
        }
    }

    #[test]
    fn c10_a_further_strike_postpones_the_holds_of_its_code_and_they_end_one_by_one() {
        let mut strikes = Strikes::default();
        for (now, key) in (1..).zip(["a", "b", "c", "d", "e"]) {
            strikes.strike(&of_method(key, "edit"), now);
        }
        assert_eq!(holds(&strikes, 5), [("a", 180), ("b", 160), ("c", 140), ("d", 120), ("e", 100)]);

        // The first key to run is well again, and the second is not.
        strikes.strike(&of_method("d", "edit"), 130_000);
        assert_eq!(holds(&strikes, 130_000), [("a", 140), ("b", 120), ("c", 100), ("d", 600)]);
    }

    /// Each of twenty keys stalls a process 10 s after it may run.
    #[test]
    fn c10_twenty_bad_keys_stop_a_process_only_every_few_minutes_and_no_hold_lasts_over_an_hour() {
        let keys = Vec::from_iter((0..20).map(|number| of_method(&number.to_string(), "edit")));
        let mut strikes = Strikes::default();
        let mut struck = Vec::new();
        for now in (0..240 * MINUTE).step_by(10_000) {
            let was_free = |key: &&Culprit| strikes.held(now - 10_000).all(|record| record.work != key.work);
            if let Some(key) = keys.iter().find(was_free) {
                strikes.strike(key, now);
                struck.push(now);
            }
            assert!(strikes.held(now).all(|record| record.held_until() <= record.struck_at + 60 * MINUTE));
        }

        let (first_round, later) = struck.split_at(22);
        assert_eq!(first_round.last(), Some(&210_000));
        assert!(later.windows(2).take(15).all(|pair| pair[1] - pair[0] >= 3 * MINUTE), "{later:?}");
        assert!(later.len() <= 100, "{later:?}");
    }

    #[test]
    fn c10_the_hold_after_one_strike_is_stored_in_the_form_of_0_1_7() {
        let record = |key: &str, hold: &str| {
            let work = format!(r#""kind":"room","key":"{key}","work":"method","method":"edit""#);
            format!(r#"{{{work},"place":"edit","struck_at":5,"hold":{hold}}}"#)
        };
        let row = |records: &[String]| format!(r#"{{"records":[{}]}}"#, records.join(","));
        let mut strikes: Strikes = serde_json::from_str(&row(&[record("a", "null"), record("b", "null")])).unwrap();

        strikes.strike(&Culprit { place: "edit".to_owned(), ..of_method("c", "edit") }, 5);
        let held = [("a", 60_005), ("b", 80_005), ("c", 100_005)]
            .map(|(key, until)| record(key, &format!(r#"{{"count":0,"until":{until}}}"#)));
        assert_eq!(serde_json::to_string(&strikes).unwrap(), row(&held));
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
            strikes.strike(&of_method("a", &number.to_string()), 3 + number);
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
