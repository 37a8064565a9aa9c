//! Decides from what an application reports whether one key's work has stopped it. Nothing here does I/O, reads a clock,
//! logs or awaits.
//!
//! While its event loop is blocked, an application takes *samples* of the code that runs. It also keeps a *mark* of
//! the work whose first step is running, which outlives a crash. A *step* is code that runs without waiting. Only those
//! two are evidence, and in doubt nobody is blamed.
//!
//! | The process | The culprit is |
//! | --- | --- |
//! | stalls, is killed, or runs out of memory | the work whose step has been seen for 2 s, up to that moment |
//! | crashes in another way | the same, or else the marked work |

use leasehold_model::unit::End;
use leasehold_persistence::objects::ObjectId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How often a blocked application is sampled.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// An application takes its first sample when it has been blocked for this long.
pub const FIRST_SAMPLE_AFTER: Duration = Duration::from_millis(500);
/// A blockage of this length is logged, and a step of this length is evidence.
const LONG: Duration = Duration::from_secs(2);
/// The most that the time between two samples counts. A longer gap may have been a pause of the process.
const LONGEST_GAP: Duration = Duration::from_millis(500);
/// A sample is no evidence once the application has given no sign for this long.
const STALE_AFTER: Duration = Duration::from_millis(1500);

/// A frame with one of these in its path is in a runtime or a library.
const LIBRARY_PATHS: [&str; 3] = ["/lib/python", "/node_modules/", "(node:"];

/// The sorts of work that can be held.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    /// The calls of one method.
    Method,
    /// All blocks of `open`.
    Open,
    /// The live instance, with its load, its saves and its handlers.
    Live,
}

/// What is struck and held: one method of one key, its blocks, or its live instance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyWork {
    /// The object's kind.
    pub kind: Arc<str>,
    /// The object's key.
    pub key: Arc<str>,
    /// The sort of work.
    pub work: Sort,
    /// The method's name. Only [`Sort::Method`] has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<Arc<str>>,
}

impl KeyWork {
    /// The object that it belongs to.
    #[must_use]
    pub fn object(&self) -> ObjectId {
        ObjectId { kind: self.kind.clone(), key: self.key.clone() }
    }
}

impl fmt::Display for KeyWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.work {
            Sort::Method => write!(f, "its method {}", self.method.as_deref().unwrap_or_default()),
            Sort::Open => f.write_str("its block of open"),
            Sort::Live => f.write_str("its live instance"),
        }
    }
}

/// The code of one key that is running.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Running {
    /// Tells one call of the code from the next. Its value means nothing else.
    pub run: u64,
    /// The object's kind.
    pub kind: Arc<str>,
    /// The object's key.
    pub key: Arc<str>,
    /// The name of the method, the handler or the task.
    pub name: Arc<str>,
    /// `None` for code that is only named in the log. Messages, timers, alarms and tasks have rules of their own.
    #[serde(default)]
    pub work: Option<Sort>,
}

impl Running {
    fn key_work(&self) -> Option<KeyWork> {
        let work = self.work?;
        let method = if work == Sort::Method { Some(self.name.clone()) } else { None };
        Some(KeyWork { kind: self.kind.clone(), key: self.key.clone(), work, method })
    }
}

/// One look at a blocked application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// `None` if the running code belongs to no object.
    pub running: Option<Running>,
    /// The key of the request whose code runs.
    pub request: Option<String>,
    /// One frame on each line, the innermost first. `None` if the runtime cannot tell.
    pub stack: Option<String>,
}

/// The work that has stopped a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Culprit {
    /// Which work it is.
    pub work: KeyWork,
    /// Where it has stopped: a frame of its stack, or else the name of its method or handler.
    pub place: String,
}

/// What is known of one blockage of an application. Replace it by a new one when the application responds again.
#[derive(Debug, Default)]
pub struct Blockage {
    last: Option<Sample>,
    /// How long the samples have shown any code, and how long the present step.
    blocked: Duration,
    step: Duration,
    /// The time since the last sample, and since the last sign that the application is not paused.
    since_sample: Duration,
    since_sign: Duration,
    was_named: bool,
}

impl Blockage {
    /// Lets time pass.
    pub fn pass(&mut self, passed: Duration) {
        self.since_sample += passed;
        self.since_sign += passed;
    }

    /// Adds a sample that was taken just now.
    pub fn see(&mut self, mut sample: Sample) {
        self.note_sign();
        let passed = std::mem::take(&mut self.since_sample).min(LONGEST_GAP);
        match self.last.take() {
            Some(last) if last.running == sample.running => {
                self.step += passed;
                sample.stack = sample.stack.or(last.stack);
            }
            Some(_) | None => self.step = Duration::ZERO,
        }
        self.last = Some(sample);
    }

    /// Notes that the application is not paused, but takes no samples. That happens in native code, and in a long
    /// garbage collection. A `mark` then stands for a sample. Without one, the last sample only stays valid.
    pub fn see_unsampled(&mut self, mark: Option<Running>) {
        if mark.is_some() || self.last.is_none() {
            self.see(Sample { running: mark, ..Sample::default() });
        } else {
            self.note_sign();
        }
    }

    fn note_sign(&mut self) {
        let passed = std::mem::take(&mut self.since_sign).min(LONGEST_GAP);
        self.blocked = if self.last.is_some() { self.blocked + passed } else { FIRST_SAMPLE_AFTER };
    }

    /// The sample to log (C9). Each blockage has one, as soon as it has lasted for 2 s.
    pub fn take_sample_to_log(&mut self) -> Option<&Sample> {
        if self.was_named || self.blocked < LONG {
            return None;
        }
        self.was_named = true;
        self.last.as_ref()
    }

    /// The work to blame if the process stalls or is killed now (C10).
    #[must_use]
    pub fn culprit(&self) -> Option<Culprit> {
        if self.step < LONG || self.since_sign > STALE_AFTER {
            return None;
        }

        let sample = self.last.as_ref()?;
        let running = sample.running.as_ref()?;
        let frame = sample.stack.as_deref().and_then(innermost_own_frame);
        Some(Culprit { work: running.key_work()?, place: frame.unwrap_or(&running.name).trim().to_owned() })
    }
}

/// The innermost frame of the work's own code. If all of that code is in libraries, it is the innermost frame of all.
fn innermost_own_frame(stack: &str) -> Option<&str> {
    let mut frames_of_work = stack.lines().take_while(|frame| !frame.contains("/leasehold/"));
    let own = frames_of_work.find(|frame| !LIBRARY_PATHS.iter().any(|path| frame.contains(path)));
    own.or_else(|| stack.lines().next())
}

/// The work to blame for a crash without a long step, if `mark` was set when the process ended. `end` is `None` if no
/// unit has told how it ended.
#[must_use]
pub fn culprit_of_crash(mark: &Running, is_short_of_memory: bool, end: Option<End>) -> Option<Culprit> {
    // Any code can be the last to ask for memory.
    if is_short_of_memory || end != Some(End::Crashed) {
        return None;
    }
    Some(Culprit { work: mark.key_work()?, place: mark.name.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quickcheck::{Gen, QuickCheck};

    fn running(run: u64, work: Option<Sort>) -> Running {
        Running { run, kind: "room".into(), key: "a".into(), name: "edit".into(), work }
    }

    fn sample(run: u64) -> Sample {
        let stack = Some("  apply (app.js:3)\n  edit (app.js:9)".to_owned());
        Sample { running: Some(running(run, Some(Sort::Method))), request: None, stack }
    }

    fn after(samples: impl IntoIterator<Item = Sample>) -> Blockage {
        let mut blockage = Blockage::default();
        for sample in samples {
            blockage.pass(SAMPLE_EVERY);
            blockage.see(sample);
        }
        blockage
    }

    #[test]
    fn c10_the_place_of_a_strike_is_not_in_a_library_if_the_work_has_code_of_its_own() {
        let library = "match (/usr/lib/python3.11/re/__init__.py:166)";
        let below =
            "_call (/app/.venv/lib/python3.11/site-packages/leasehold/handlers.py:9)\n<module> (/app/main.py:1)";

        let with_own = format!("{library}\nedit (/app/rooms.py:7)\n{below}");
        assert_eq!(innermost_own_frame(&with_own), Some("edit (/app/rooms.py:7)"));
        assert_eq!(innermost_own_frame(&format!("{library}\n{below}")), Some(library));
    }

    #[test]
    fn c10_a_step_of_2_s_is_the_culprit_with_its_innermost_frame() {
        assert_eq!(after(vec![sample(1); 8]).culprit(), None);

        let Culprit { work, place } = after(vec![sample(1); 9]).culprit().unwrap();
        assert_eq!((work.to_string(), &*work.key, &*place), ("its method edit".to_owned(), "a", "apply (app.js:3)"));
    }

    #[test]
    fn c9_a_blockage_is_logged_once_after_2_s_also_if_nobody_is_to_blame() {
        assert_eq!(after((0..6).map(sample)).take_sample_to_log(), None);

        let mut crowd = after((0..7).map(sample));
        assert_eq!(crowd.take_sample_to_log(), Some(&sample(6)));
        assert_eq!((crowd.take_sample_to_log().cloned(), crowd.culprit()), (None, None));
    }

    #[test]
    fn c10_code_of_no_key_and_work_with_rules_of_its_own_are_not_blamed() {
        let message = Sample { running: Some(running(1, None)), ..sample(1) };
        assert_eq!(after(vec![message; 40]).culprit(), None);
        assert_eq!(after(vec![Sample::default(); 40]).culprit(), None);
    }

    #[test]
    fn c10_a_pause_makes_a_long_step_no_evidence_but_a_garbage_collection_does_not() {
        let mut paused = after(vec![sample(1); 12]);
        let mut collecting = after(vec![sample(1); 12]);
        for _ in 0..20 {
            paused.pass(SAMPLE_EVERY);
            collecting.pass(SAMPLE_EVERY);
            collecting.see_unsampled(None);
        }
        assert_eq!((paused.culprit().is_some(), collecting.culprit().is_some()), (false, true));
    }

    #[test]
    fn c10_a_mark_is_evidence_in_native_code() {
        let mut blockage = Blockage::default();
        for _ in 0..9 {
            blockage.pass(SAMPLE_EVERY);
            blockage.see_unsampled(Some(running(1, Some(Sort::Live))));
        }
        assert_eq!(blockage.culprit().map(|it| (it.work.method, it.place)), Some((None, "edit".to_owned())));
    }

    #[test]
    fn c10_a_mark_is_blamed_only_for_a_crash_that_a_unit_has_seen_and_that_is_no_lack_of_memory() {
        let mark = running(1, Some(Sort::Open));
        for end in [None, Some(End::Killed), Some(End::Hung), Some(End::Crashed)] {
            assert_eq!(culprit_of_crash(&mark, false, end).is_some(), end == Some(End::Crashed));
            assert_eq!(culprit_of_crash(&mark, true, end), None);
        }
        assert_eq!(culprit_of_crash(&running(1, None), false, Some(End::Crashed)), None);
    }

    /// Each step runs for up to 1.5 s. Between any two samples, the process may be paused for up to a minute.
    fn short_steps_are_never_blamed(steps: Vec<(u8, Vec<u16>)>) -> bool {
        let mut blockage = Blockage::default();
        for (run, (samples, pauses)) in steps.into_iter().enumerate() {
            for number in 0..usize::from(samples % 7) {
                // One pause in each step.
                let pause_ms = if number == 1 { pauses.first().copied().unwrap_or(0) } else { 0 };
                blockage.pass(SAMPLE_EVERY + Duration::from_millis(pause_ms.into()));
                blockage.see(sample(run as u64));
                if blockage.culprit().is_some() {
                    return false;
                }
            }
        }
        true
    }

    #[test]
    fn c10_no_crowd_of_short_steps_of_one_key_is_blamed_whatever_the_pauses() {
        let property: fn(_) -> _ = short_steps_are_never_blamed;
        QuickCheck::new().rng(Gen::from_size_and_seed(60, 107)).quickcheck(property);
    }
}
