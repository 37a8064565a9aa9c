//! Limits how many *suspects* run together: tasks that were running in several crashes. The fewer run together, the
//! clearer it is which of them causes the next crash.
//!
//! A suspect's record has its *slots*: how many suspects may run together with it. Each crash halves them. Most
//! suspects are innocent, so each success in this process doubles the limit again, and so does each *quiet period*
//! without a crash. Suspected messages have a separate limit, because they must not wait as long as a task runs.
//!
//! Nothing here does I/O, reads a clock or awaits.

use super::rules::SUSPECT_CRASHES;
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::tasks::TaskRecord;
use std::collections::HashMap;
use std::time::Duration;

/// This many doublings allow more attempts than a process can run.
const MAX_DOUBLINGS: u32 = 16;
/// The quiet period of a new suspect. Each further crash doubles it, so even a task that crashes only after a long time
/// runs alone in the end.
const FIRST_QUIET: Duration = Duration::from_secs(10);
const LONGEST_QUIET: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Admitted,
    /// Not yet: the record of the attempt with this number says that it runs alone, and must change first.
    After(u64),
    Refused,
}

#[derive(Default)]
pub(super) struct Suspects {
    /// The running suspects by number, each with the slots and the crashes that its record had when it was admitted.
    running: HashMap<u64, (u32, u32)>,
    /// The attempt whose record says that it runs alone. It is blamed if the process ends.
    lone: Option<u64>,
    /// How many suspects have finished since the last known crash.
    successes: u32,
    /// Since when suspects have been running without a known crash.
    quiet_since: Duration,
    /// The count of crashes in the last record that revealed a new crash. A record with a higher count reveals another
    /// one.
    most_crashes: u32,
}

/// Changes `record` to allow other suspects beside this task, so that a crash is not blamed on this task alone.
pub(super) fn note_company(record: &mut TaskRecord) {
    record.suspect_slots = record.suspect_slots.map(|slots| slots.max(2));
}

impl Suspects {
    /// Decides whether the attempt `number` may begin. A task that is no suspect always may. If a suspect is admitted,
    /// `record` is changed to say whether it runs alone.
    pub fn admit(&mut self, now: Duration, number: u64, record: &mut TaskRecord) -> Admission {
        // A record that shows a new crash cancels the doublings so far.
        if record.crashes == 1 || record.crashes > self.most_crashes {
            self.successes = 0;
            self.quiet_since = now;
            self.most_crashes = record.crashes;
        }

        let Some(slots) = record.suspect_slots else { return Admission::Admitted };
        if self.running.is_empty() {
            self.quiet_since = now;
        }

        // Among this suspect and the running ones, use the fewest slots and the most crashes.
        let own = (slots.max(1), record.crashes);
        let (mut fewest, mut crashes) = own;
        for (other_slots, other_crashes) in self.running.values() {
            fewest = fewest.min(*other_slots);
            crashes = crashes.max(*other_crashes);
        }

        let quiet = doubled(FIRST_QUIET, crashes.saturating_sub(SUSPECT_CRASHES), LONGEST_QUIET);
        let periods = now.saturating_sub(self.quiet_since).div_duration_f64(quiet) as u32;
        let room = u64::from(fewest) << self.successes.saturating_add(periods).min(MAX_DOUBLINGS);
        if self.running.len() as u64 >= room {
            return Admission::Refused;
        }

        match self.lone {
            Some(lone) => return Admission::After(lone),
            None if slots == 1 && self.running.is_empty() => self.lone = Some(number),
            None => note_company(record),
        }
        self.running.insert(number, own);
        Admission::Admitted
    }

    /// Notes that the stored record of the attempt `number` no longer says that it runs alone.
    pub fn allow_company(&mut self, number: u64) {
        if self.lone == Some(number) {
            self.lone = None;
        }
    }

    pub fn end(&mut self, number: u64, has_finished: bool) {
        self.allow_company(number);
        if self.running.remove(&number).is_some() && has_finished {
            self.successes = self.successes.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspect(slots: u32, crashes: u32) -> TaskRecord {
        TaskRecord { crashes, suspect_slots: Some(slots), ..TaskRecord::default() }
    }

    /// How many run, once as many as may have begun.
    fn fill(suspects: &mut Suspects, second: u64, record: &TaskRecord) -> usize {
        for number in 100 * second..100 * (second + 1) {
            suspects.admit(Duration::from_secs(second), number, &mut record.clone());
        }
        suspects.running.len()
    }

    #[test]
    fn j5_each_success_doubles_the_suspects_that_run_together() {
        let mut suspects = Suspects::default();
        assert_eq!(fill(&mut suspects, 0, &suspect(2, 2)), 2);
        suspects.end(0, false);
        suspects.end(1, true);
        assert_eq!(fill(&mut suspects, 1, &suspect(2, 2)), 4);
    }

    #[test]
    fn j5_each_quiet_period_doubles_the_suspects_and_each_crash_doubles_that_period() {
        for (crashes, expected) in [(2, [2, 2, 4, 8, 32]), (3, [2, 2, 2, 4, 8]), (4, [2, 2, 2, 2, 4])] {
            let mut suspects = Suspects::default();
            assert_eq!([0, 9, 10, 20, 40].map(|second| fill(&mut suspects, second, &suspect(2, crashes))), expected);
        }
    }

    #[test]
    fn j5_no_suspect_runs_beside_one_whose_record_says_that_it_is_alone() {
        let (mut suspects, mut first, mut second) = (Suspects::default(), suspect(1, 2), suspect(1, 2));
        assert_eq!(suspects.admit(Duration::ZERO, 1, &mut first), Admission::Admitted);
        assert_eq!(suspects.admit(FIRST_QUIET, 2, &mut second), Admission::After(1));
        suspects.allow_company(1);
        assert_eq!(suspects.admit(FIRST_QUIET, 2, &mut second), Admission::Admitted);
        assert_eq!((first.suspect_slots, second.suspect_slots), (Some(1), Some(2)));
    }
}
