//! Decides from a key's crash marks whether its work may run. Nothing here does I/O, reads a clock, logs or awaits.
//!
//! Each mark stands for one crash during which the key's work was running.
//!
//! | The key | Its next run |
//! | --- | --- |
//! | is not watched | needs no mark |
//! | has 0 or 1 marks | is marked first |
//! | has 2 or 3 marks (a suspect) | is marked first, and runs beside no other suspect |
//! | has 4 marks (stopped) | waits for an operator |
//!
//! The first crash leaves no mark on an alarm. It only makes the next owner watch the keys with pending alarms. So work
//! that always crashes its process is stopped after five crashes, with four marks.

use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::marks::{Cursor, Entry, Survey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// With this many marks, a key is a suspect.
pub(crate) const SUSPECT: u32 = 2;
/// A suspect is stopped after this many further crashes. In each of them, it was the only suspect that ran.
const LONE_CRASHES: u32 = 2;
/// With this many marks, a key is stopped.
pub(super) const STOPPED: u32 = SUSPECT + LONE_CRASHES;
/// The marks after an operator's retry. The work stays a suspect, and one more crash stops it again.
pub const RETRIED: u32 = STOPPED - 1;
/// How long a new owner waits before it runs a key with one mark.
///
/// The pause doubles with each further mark. So keys with fewer marks run first, and are done before a suspect crashes.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// How a run has ended, if its process has not crashed.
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
    /// The key is a suspect, and may run only while no other suspect does.
    RunAlone,
    /// The work must wait until this time, in Unix milliseconds.
    PausedUntil(i64),
    /// The work is stopped, or the shard is leaving.
    Never,
}

/// When work with so many `marks` may run, if a new owner has found them at `since_ms`.
pub(super) fn pause_end(marks: u32, since_ms: i64) -> i64 {
    let pause = doubled(FIRST_PAUSE, marks.saturating_sub(1), FIRST_PAUSE * 60);
    since_ms.saturating_add_unsigned(pause.as_secs() * 1000)
}

/// The marks to store before a run of work that has so many `marks`.
///
/// If its shard has moved because another work stopped the last owner, that crash does not count: the mark that it has
/// left stands for this run.
pub(super) fn during_run(marks: u32, has_culprit: bool) -> u32 {
    if has_culprit { marks.max(1) } else { marks + 1 }
}

/// Whether work with so many `marks` may run now. The pause applies only to work that has marks.
pub(super) const fn verdict(marks: u32, paused_until: i64, now_ms: i64) -> Verdict {
    match marks {
        STOPPED.. => Verdict::Never,
        1.. if now_ms < paused_until => Verdict::PausedUntil(paused_until),
        SUSPECT.. => Verdict::RunAlone,
        _ => Verdict::Run,
    }
}

/// What an owner must still store before it runs any work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Opening {
    /// An earlier owner has crashed, so the pending keys must be watched. Those up to the cursor are watched already.
    Watch(Option<Cursor>),
    /// No crash was found, and [`Entry::Begin`] must be stored.
    Begin,
    /// Nothing: work may run.
    Done,
}

/// What crashes have left on one key.
#[derive(Debug, Clone, Copy)]
struct Crashes {
    /// The mark of a run in this process is not counted.
    marks: u32,
    /// In Unix milliseconds.
    paused_until: i64,
}

/// What one owner knows about the crashes and runs of one sort of work, of one kind of object in one shard.
#[derive(Debug)]
pub(super) struct History {
    /// The keys that have marks.
    crashes: BTreeMap<Arc<str>, Crashes>,
    opening: Opening,
    /// Whether any key may be watched. Only the database knows which, so every run then tries to store a mark.
    is_watched: bool,
    /// Whether the database cannot store marks.
    is_disabled: bool,
    /// How many runs have begun and not ended. `None` before the first run.
    running: Option<u32>,
    /// Whether a run has ended in an unknown way. The next owner must then treat the hand-over as a crash.
    has_lost_run: bool,
    /// Whether the shard is being handed over.
    is_leaving: bool,
}

impl History {
    pub fn new(survey: Survey, now_ms: i64) -> Self {
        let Survey { is_begun, is_watched, marks } = survey;
        let paused = |(key, marks)| (key, Crashes { marks, paused_until: pause_end(marks, now_ms) });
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

    /// Stops asking for writes, because the database cannot store marks. The marks that are already known still apply.
    pub fn disable(&mut self) {
        self.is_disabled = true;
        self.is_watched = false;
        self.opening = Opening::Done;
    }

    pub fn marks(&self, key: &str) -> u32 {
        self.crashes.get(key).map_or(0, |crashes| crashes.marks)
    }

    /// How many keys have marks.
    pub fn count_marked(&self) -> usize {
        self.crashes.len()
    }

    /// The keys that are stopped.
    pub fn stopped(&self) -> Vec<Arc<str>> {
        self.crashes.iter().filter(|(_, crashes)| crashes.marks >= STOPPED).map(|(key, _)| key.clone()).collect()
    }

    pub fn verdict(&self, key: &str, now_ms: i64) -> Verdict {
        if self.is_leaving {
            return Verdict::Never;
        }
        match self.crashes.get(key) {
            Some(crashes) => verdict(crashes.marks, crashes.paused_until, now_ms),
            None => Verdict::Run,
        }
    }

    /// Counts a run that begins. Returns whether it is this owner's first.
    pub fn begin(&mut self) -> bool {
        let is_first = self.running.is_none();
        self.running = Some(self.running.unwrap_or(0) + 1);
        is_first
    }

    pub const fn opening(&self) -> &Opening {
        &self.opening
    }

    /// Notes that a step of the opening is stored. If `rest` is a cursor, the keys after it must still be watched.
    pub fn opened(&mut self, rest: Option<Cursor>) {
        self.opening = rest.map_or(Opening::Done, |after| Opening::Watch(Some(after)));
    }

    /// What to store before a run: see [`during_run`]. `None` if no key is watched.
    pub fn entry_before(&self, key: &Arc<str>, has_culprit: bool) -> Option<Entry> {
        self.is_watched.then(|| Entry::Mark(key.clone(), during_run(self.marks(key), has_culprit)))
    }

    /// Whether any key may be watched.
    pub const fn is_watched(&self) -> bool {
        self.is_watched
    }

    /// What to store after a marked run.
    ///
    /// A finished run shows that the key does not crash, and clears all its marks. An unfinished run shows nothing, and
    /// removes only its own mark.
    pub fn entry_after(&self, key: &Arc<str>, ending: Ending) -> Entry {
        match ending {
            Ending::Finished => Entry::Forget(key.clone()),
            Ending::Unfinished => Entry::Mark(key.clone(), self.marks(key)),
        }
    }

    /// Counts a run that has ended. `ending` is `None` if it is unknown how, or the run's mark could not be removed.
    pub fn end(&mut self, key: &str, ending: Option<Ending>) {
        self.running = self.running.map(|running| running - 1);
        self.has_lost_run |= ending.is_none();
        if ending == Some(Ending::Finished) {
            self.crashes.remove(key);
        }
    }

    /// Drops the marks of a key whose work an operator has removed.
    pub fn forget(&mut self, key: &str) {
        self.crashes.remove(key);
    }

    /// What to store for an operator's retry.
    pub fn entry_to_retry(key: &Arc<str>) -> Entry {
        Entry::Mark(key.clone(), RETRIED)
    }

    /// Notes that an operator's retry is stored. The key may run without a pause.
    pub fn retried(&mut self, key: &Arc<str>) {
        self.crashes.insert(key.clone(), Crashes { marks: RETRIED, paused_until: i64::MIN });
    }

    /// Notes that the shard is being handed over, so that no further run begins.
    pub const fn leave(&mut self) {
        self.is_leaving = true;
    }

    pub fn is_idle(&self) -> bool {
        self.running.unwrap_or(0) == 0
    }

    /// What to store when the shard leaves. If this is `None`, the next owner treats the hand-over as a crash.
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
            assert_eq!((history.opening(), history.entry_before(&key, false)), (&opening, entry));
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
            assert_eq!(history.entry_before(&key, false), Some(Entry::Mark(Arc::clone(&key), 3)));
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
        assert_eq!(history.entry_before(&key, false), Some(Entry::Mark(key, STOPPED)));
    }

    #[test]
    fn c10_crashes_that_have_a_culprit_make_no_suspect() {
        let after_crashes = |has_culprit| (0..9).fold(0, |marks, _| during_run(marks, has_culprit));
        assert!(after_crashes(true) < SUSPECT && after_crashes(false) >= STOPPED);
    }
}
