//! What crash marks mean (K7). Nothing here does I/O, reads a clock, logs or awaits.
//!
//! | Marks of a key | Its next run |
//! | --- | --- |
//! | not watched | costs no write |
//! | 0 or 1 | is marked first |
//! | 2 or 3 | is marked first, and runs beside no other suspect |
//! | 4 | waits for an operator |
//!
//! A crash has all pending keys watched. So work that always ends its process ends five.

use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::marks::{Cursor, Entry, Survey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) const SUSPECT: u32 = 2;
const LONE_CRASHES: u32 = 2;
pub(super) const STOPPED: u32 = SUSPECT + LONE_CRASHES;
/// The marks after an operator's retry. The work stays a suspect, and one more crash stops it again.
pub const RETRIED: u32 = STOPPED - 1;
/// The pause after one mark. It doubles, so keys with fewer marks run first, and do not crash beside a suspect.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// How a run has ended, in a process that lives on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The callback has returned or failed.
    Finished,
    /// The callback was not called, or was cancelled.
    Unfinished,
}

/// Whether a key's work may run now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Run,
    RunAlone,
    /// In Unix milliseconds.
    PausedUntil(i64),
    /// It is stopped, or the shard is leaving.
    Never,
}

/// When the pause ends for work whose marks a new owner has found at `since_ms`.
pub(super) fn pause_end(marks: u32, since_ms: i64) -> i64 {
    since_ms.saturating_add_unsigned(doubled(FIRST_PAUSE, marks.saturating_sub(1), FIRST_PAUSE * 60).as_secs() * 1000)
}

pub(super) const fn verdict(marks: u32, paused_until: i64, now_ms: i64) -> Verdict {
    match marks {
        STOPPED.. => Verdict::Never,
        1.. if now_ms < paused_until => Verdict::PausedUntil(paused_until),
        SUSPECT.. => Verdict::RunAlone,
        _ => Verdict::Run,
    }
}

/// What must be stored before any work runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Opening {
    /// An earlier owner has crashed. The keys after the cursor are not watched yet.
    Watch(Option<Cursor>),
    Begin,
    Done,
}

/// What one owner knows about one sort of work of one kind in one shard.
#[derive(Debug)]
pub(super) struct History {
    /// The marks that crashes have left, and the end of the pause. A run's own mark is not counted.
    crashes: BTreeMap<Arc<str>, (u32, i64)>,
    opening: Opening,
    is_watched: bool,
    /// The store cannot keep marks.
    is_disabled: bool,
    /// Runs that have begun and not ended. `None` before the first.
    running: Option<u32>,
    /// Whether a run may have ended its process.
    has_lost_run: bool,
    is_leaving: bool,
}

impl History {
    pub fn new(Survey { is_begun, is_watched, marks }: Survey, now_ms: i64) -> Self {
        let paused = |(key, marks)| (key, (marks, pause_end(marks, now_ms)));
        Self {
            crashes: marks.into_iter().map(paused).collect(),
            opening: if is_begun { Opening::Watch(None) } else { Opening::Begin },
            is_watched: is_watched || is_begun,
            is_disabled: false,
            running: None,
            has_lost_run: false,
            is_leaving: false,
        }
    }

    /// From now on nothing is written. What is known of crashes still counts.
    pub fn disable(&mut self) {
        (self.is_disabled, self.is_watched, self.opening) = (true, false, Opening::Done);
    }

    pub fn marks(&self, key: &str) -> u32 {
        self.crashes.get(key).map_or(0, |(marks, _)| *marks)
    }

    /// How many keys may be due and still not run.
    pub fn count_marked(&self) -> usize {
        self.crashes.len()
    }

    pub fn stopped(&self) -> Vec<Arc<str>> {
        self.crashes.iter().filter(|(_, (marks, _))| *marks >= STOPPED).map(|(key, _)| key.clone()).collect()
    }

    pub fn verdict(&self, key: &str, now_ms: i64) -> Verdict {
        let (marks, until) = self.crashes.get(key).copied().unwrap_or((0, i64::MIN));
        if self.is_leaving { Verdict::Never } else { verdict(marks, until, now_ms) }
    }

    /// Counts a run. Returns whether it is this owner's first.
    pub fn begin(&mut self) -> bool {
        self.running.replace(self.running.unwrap_or(0) + 1).is_none()
    }

    pub const fn opening(&self) -> &Opening {
        &self.opening
    }

    /// A step of the opening is stored. With a cursor, more keys must be watched.
    pub fn opened(&mut self, rest: Option<Cursor>) {
        self.opening = rest.map_or(Opening::Done, |after| Opening::Watch(Some(after)));
    }

    /// What to store before a run.
    pub fn entry_before(&self, key: &Arc<str>) -> Option<Entry> {
        self.is_watched.then(|| Entry::Mark(key.clone(), self.marks(key) + 1))
    }

    /// What to store after a marked run. One that has proved nothing takes back only its own mark.
    pub fn entry_after(&self, key: &Arc<str>, ending: Ending) -> Entry {
        match ending {
            Ending::Finished => Entry::Forget(key.clone()),
            Ending::Unfinished => Entry::Mark(key.clone(), self.marks(key)),
        }
    }

    /// A run is over. `None` if nobody knows how, or its entry was not stored.
    pub fn end(&mut self, key: &str, ending: Option<Ending>) {
        self.running = self.running.map(|running| running - 1);
        self.has_lost_run |= ending.is_none();
        if ending == Some(Ending::Finished) {
            self.crashes.remove(key);
        }
    }

    /// The key's work is gone, and its [`Entry::Forget`] is stored.
    pub fn forget(&mut self, key: &str) {
        self.crashes.remove(key);
    }

    /// What to store for an operator's retry.
    pub fn entry_to_retry(key: &Arc<str>) -> Entry {
        Entry::Mark(key.clone(), RETRIED)
    }

    pub fn retried(&mut self, key: &Arc<str>) {
        self.crashes.insert(key.clone(), (RETRIED, i64::MIN));
    }

    /// No further run begins.
    pub const fn leave(&mut self) {
        self.is_leaving = true;
    }

    pub fn is_idle(&self) -> bool {
        self.running.unwrap_or(0) == 0
    }

    /// What to store when the shard leaves. Without it, the next owner sees a crash.
    pub fn last_entry(&self) -> Option<Entry> {
        let is_orderly = self.is_idle() && !self.has_lost_run && !matches!(self.opening, Opening::Watch(_));
        (is_orderly && !self.is_disabled).then_some(Entry::End)
    }
}

#[cfg(test)]
mod tests {
    use super::Ending::{Finished, Unfinished};
    use super::*;

    fn after_crash(marks: u32) -> History {
        let marks = Vec::from_iter((marks > 0).then(|| ("a".into(), marks)));
        History::new(Survey { is_begun: true, is_watched: !marks.is_empty(), marks }, 0)
    }

    #[test]
    fn k7_marks_pause_a_key_then_make_it_a_suspect_and_then_stop_it() {
        for (marks, now_ms, verdict) in [
            (0, 0, Verdict::Run),
            (1, 999, Verdict::PausedUntil(1000)),
            (1, 1000, Verdict::Run),
            (2, 1000, Verdict::PausedUntil(2000)),
            (2, 2000, Verdict::RunAlone),
            (3, 4000, Verdict::RunAlone),
            (4, i64::MAX, Verdict::Never),
        ] {
            let history = after_crash(marks);
            assert_eq!(history.verdict("a", now_ms), verdict, "{marks} marks at {now_ms}");
            assert_eq!(history.verdict("b", now_ms), Verdict::Run);
            assert_eq!(history.stopped().len(), usize::from(verdict == Verdict::Never));
        }
    }

    #[test]
    fn k7_runs_are_marked_only_after_a_crash() {
        let key = Arc::from("a");
        for (is_begun, is_watched, opening, entry) in [
            (false, false, Opening::Begin, None),
            (false, true, Opening::Begin, Some(Entry::Mark(Arc::clone(&key), 1))),
            (true, false, Opening::Watch(None), Some(Entry::Mark(Arc::clone(&key), 1))),
        ] {
            let history = History::new(Survey { is_begun, is_watched, marks: Vec::new() }, 0);
            assert_eq!((history.opening(), history.entry_before(&key)), (&opening, entry));
        }
    }

    #[test]
    fn k7_only_a_finished_run_clears_the_marks_and_only_a_lost_one_looks_like_a_crash() {
        let key = Arc::from("a");
        for (ending, entry, marks, last) in [
            (Some(Finished), Some(Entry::Forget(Arc::clone(&key))), 0, Some(Entry::End)),
            (Some(Unfinished), Some(Entry::Mark(Arc::clone(&key), 2)), 2, Some(Entry::End)),
            (None, None, 2, None),
        ] {
            let mut history = after_crash(2);
            assert_eq!(history.last_entry(), None, "not every key is watched yet");
            history.opened(None);
            assert!(history.begin());
            assert_eq!(history.entry_before(&key), Some(Entry::Mark(Arc::clone(&key), 3)));
            history.leave();
            assert_eq!((history.verdict("b", 0), history.last_entry()), (Verdict::Never, None));
            assert_eq!(ending.map(|ending| history.entry_after(&key, ending)), entry);
            history.end(&key, ending);
            assert_eq!((history.marks(&key), history.last_entry()), (marks, last));
        }
    }

    #[test]
    fn k7_a_retried_key_runs_alone_at_once_and_one_more_crash_stops_it() {
        let (mut history, key) = (after_crash(STOPPED), Arc::from("a"));
        history.retried(&key);
        assert_eq!(history.verdict(&key, 0), Verdict::RunAlone);
        assert_eq!(history.entry_before(&key), Some(Entry::Mark(key, STOPPED)));
    }
}
