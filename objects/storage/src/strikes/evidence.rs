//! Decides from what an application reports whether one key's work has stopped it. Nothing here does I/O, reads a clock,
//! logs or awaits.
//!
//! While its event loop is blocked, an application takes *samples* of the code that runs. It also keeps a *mark* of
//! the work whose first step is running, which outlives a crash. A *step* is code that runs without waiting. Only those
//! two are evidence, and in doubt nobody is blamed.
//!
//! A step is *long* if it has taken most of the stall, and at least 2 s. Time in which it has waited for a core does not
//! count, so a step on a busy machine may become long only some time after the process has lost its shards.
//!
//! | The process | The culprit is |
//! | --- | --- |
//! | stalls, is killed, or runs out of memory | the work whose step is long, and has been seen up to that moment |
//! | crashes in another way | the same, or else the marked work, but only if its thread is known to have had the crash |

use leasehold_model::unit::End;
use leasehold_persistence::objects::ObjectId;
use leasehold_rpc::platform::CoreUse;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How often a blocked application is sampled.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// An application takes its first sample when it has been blocked for this long.
pub const FIRST_SAMPLE_AFTER: Duration = Duration::from_millis(500);
/// A blockage of this length is logged, and no shorter step is evidence.
const LONG: Duration = Duration::from_secs(2);
/// The most that the time between two signs counts. A longer gap may have been a pause of the process.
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
    /// Whether the event loop is on another thread than the main one. Nobody can tell if such a thread has had a crash.
    #[serde(default)]
    pub off_main_thread: bool,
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

/// How long an application has sent no heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Silence {
    /// Up to now, with all pauses of the process.
    pub lasted: Duration,
    /// The silence that is a stall.
    pub stall_timeout: Duration,
}

/// What is known of the end of an application.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ending {
    /// `None` if no unit has told how it ended.
    pub end: Option<End>,
    /// Whether the holder has seen the main thread end it. A unit cannot see that if a script has started it.
    pub is_by_main_thread: bool,
    /// Whether any code could have exhausted the memory.
    pub is_short_of_memory: bool,
    /// The mark that was set.
    pub mark: Option<Running>,
}

impl Ending {
    fn is_on_thread_of(&self, running: &Running) -> bool {
        let is_on_main_thread = self.is_by_main_thread || self.end == Some(End::CrashedOnMainThread);
        is_on_main_thread && !running.off_main_thread
    }
}

/// A length of time.
#[derive(Debug, Clone, Copy, Default)]
struct Span {
    whole: Duration,
    /// Without the waits for a core.
    counted: Duration,
}

impl Span {
    fn add(&mut self, other: Self) {
        self.whole += other.whole;
        self.counted += other.counted;
    }
}

/// What is known of one blockage of an application. Replace it by a new one when the application responds again.
#[derive(Debug, Default)]
pub struct Blockage {
    last: Option<Sample>,
    /// How long the samples have shown any code, and how long the present step.
    blocked: Duration,
    step: Span,
    /// The time from the last sample to the last sign that the application is not paused. It belongs to the step only
    /// if the next sample shows that again.
    unconfirmed: Span,
    since_sign: Span,
    was_named: bool,
}

impl Blockage {
    /// Lets time pass. Without `cores`, all of it counts, and only late samples show that the application is starved.
    pub fn pass(&mut self, passed: Duration, cores: Option<CoreUse>) {
        // While threads want a core, each gets about the same share. While none does, the step sleeps by itself.
        let share = cores.and_then(|cores| cores.computed.checked_div(cores.runnable_threads));
        let counted = share.map_or(passed, |share| share.min(passed));
        self.since_sign.add(Span { whole: passed, counted });
    }

    /// Adds a sample that was taken just now.
    pub fn see(&mut self, mut sample: Sample) {
        self.note_sign();
        let passed = std::mem::take(&mut self.unconfirmed);
        match self.last.take() {
            Some(last) if last.running == sample.running => {
                self.step.add(passed);
                sample.stack = sample.stack.or(last.stack);
            }
            Some(_) | None => self.step = Span::default(),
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
        let Span { whole, counted } = std::mem::take(&mut self.since_sign);
        let passed = Span { whole: whole.min(LONGEST_GAP), counted: counted.min(LONGEST_GAP) };
        self.unconfirmed.add(passed);
        self.blocked = if self.last.is_some() { self.blocked + passed.whole } else { FIRST_SAMPLE_AFTER };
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
    pub fn culprit(&self, silence: Silence) -> Option<Culprit> {
        let stall = silence.lasted.min(silence.stall_timeout);
        let is_long = self.step.counted >= LONG && self.step.counted > stall / 2;
        // A step that has begun late is not why the application has stalled, however long it goes on.
        let has_begun_early = self.step.whole > silence.lasted / 2;
        if !is_long || !has_begun_early || self.since_sign.whole > STALE_AFTER {
            return None;
        }

        let sample = self.last.as_ref()?;
        let running = sample.running.as_ref()?;
        let frame = sample.stack.as_deref().and_then(innermost_own_frame);
        Some(Culprit { work: running.key_work()?, place: frame.unwrap_or(&running.name).trim().to_owned() })
    }

    /// The work to blame for the end of the process (C10).
    #[must_use]
    pub fn culprit_of_end(&self, silence: Silence, ending: &Ending) -> Option<Culprit> {
        if let Some(culprit) = self.culprit(silence) {
            let running = self.last.as_ref()?.running.as_ref()?;
            let is_no_crash = ending.is_short_of_memory || matches!(ending.end, Some(End::Hung | End::Killed));
            return if is_no_crash || ending.is_on_thread_of(running) { Some(culprit) } else { None };
        }

        let mark = ending.mark.as_ref()?;
        let has_crashed = matches!(ending.end, Some(End::Crashed | End::CrashedOnMainThread));
        // Any code can be the last to ask for memory.
        if !has_crashed || ending.is_short_of_memory || !ending.is_on_thread_of(mark) {
            return None;
        }
        Some(Culprit { work: mark.key_work()?, place: mark.name.to_string() })
    }
}

/// The innermost frame of the work's own code. If all of that code is in libraries, it is the innermost frame of all.
fn innermost_own_frame(stack: &str) -> Option<&str> {
    let mut frames_of_work = stack.lines().take_while(|frame| !frame.contains("/leasehold/"));
    let own = frames_of_work.find(|frame| !LIBRARY_PATHS.iter().any(|path| frame.contains(path)));
    own.or_else(|| stack.lines().next())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quickcheck::{Gen, QuickCheck};

    fn running(run: u64, work: Option<Sort>) -> Running {
        Running { run, kind: "room".into(), key: "a".into(), name: "edit".into(), work, off_main_thread: false }
    }

    fn sample(run: u64) -> Sample {
        let stack = Some("  apply (app.js:3)\n  edit (app.js:9)".to_owned());
        Sample { running: Some(running(run, Some(Sort::Method))), request: None, stack }
    }

    fn after(samples: impl IntoIterator<Item = Sample>) -> Blockage {
        after_with(samples, None)
    }

    fn after_with(samples: impl IntoIterator<Item = Sample>, cores: Option<CoreUse>) -> Blockage {
        let mut blockage = Blockage::default();
        for sample in samples {
            blockage.pass(SAMPLE_EVERY, cores);
            blockage.see(sample);
        }
        blockage
    }

    fn silence(seconds: u64) -> Silence {
        Silence { lasted: Duration::from_secs(seconds), stall_timeout: Duration::from_secs(10) }
    }

    /// The samples of one step.
    fn step(run: u64, seconds: usize) -> Vec<Sample> {
        vec![sample(run); 4 * seconds]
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
        assert_eq!(after(vec![sample(1); 8]).culprit(silence(3)), None);

        let Culprit { work, place } = after(vec![sample(1); 9]).culprit(silence(3)).unwrap();
        assert_eq!((work.to_string(), &*work.key, &*place), ("its method edit".to_owned(), "a", "apply (app.js:3)"));
    }

    #[test]
    fn c9_a_blockage_is_logged_once_after_2_s_also_if_nobody_is_to_blame() {
        assert_eq!(after((0..6).map(sample)).take_sample_to_log(), None);

        let mut crowd = after((0..7).map(sample));
        assert_eq!(crowd.take_sample_to_log(), Some(&sample(6)));
        assert_eq!((crowd.take_sample_to_log().cloned(), crowd.culprit(silence(3))), (None, None));
    }

    #[test]
    fn c10_code_of_no_key_and_work_with_rules_of_its_own_are_not_blamed() {
        let message = Sample { running: Some(running(1, None)), ..sample(1) };
        assert_eq!(after(vec![message; 40]).culprit(silence(3)), None);
        assert_eq!(after(vec![Sample::default(); 40]).culprit(silence(3)), None);
    }

    #[test]
    fn c10_a_pause_makes_a_long_step_no_evidence_but_a_garbage_collection_does_not() {
        let mut paused = after(vec![sample(1); 12]);
        let mut collecting = after(vec![sample(1); 12]);
        for _ in 0..20 {
            paused.pass(SAMPLE_EVERY, None);
            collecting.pass(SAMPLE_EVERY, None);
            collecting.see_unsampled(None);
        }
        assert_eq!((paused.culprit(silence(3)).is_some(), collecting.culprit(silence(3)).is_some()), (false, true));
    }

    #[test]
    fn c10_a_mark_is_evidence_in_native_code() {
        let mut blockage = Blockage::default();
        for _ in 0..9 {
            blockage.pass(SAMPLE_EVERY, None);
            blockage.see_unsampled(Some(running(1, Some(Sort::Live))));
        }
        assert_eq!(blockage.culprit(silence(3)).map(|it| (it.work.method, it.place)), Some((None, "edit".to_owned())));
    }

    #[test]
    fn c10_time_in_which_a_step_waits_for_a_core_does_not_count() {
        // By the percent of a core that the process gets, and the threads that want one.
        for (percent, runnable_threads, struck_after_s) in [
            (0, 0, Some(10)),
            (100, 1, Some(10)),
            (60, 1, Some(10)),
            (25, 1, Some(21)),
            (100, 2, Some(11)),
            (1, 1, None),
            (100, 8, None),
        ] {
            let cores = Some(CoreUse { computed: SAMPLE_EVERY * percent / 100, runnable_threads });
            let is_struck = |seconds: &u8| {
                let blockage = after_with(step(1, (*seconds).into()), cores);
                blockage.culprit(silence((*seconds).into())).is_some()
            };
            assert_eq!((10..=30).find(is_struck), struck_after_s, "{percent} % for {runnable_threads}");
        }
    }

    #[test]
    fn c10_only_a_step_that_took_most_of_the_stall_is_struck() {
        for (before_s, step_s, is_struck) in [(7, 3, false), (5, 5, false), (3, 7, true), (12, 8, false)] {
            let lasted = silence((before_s + step_s) as u64);
            let after_another = after([step(1, before_s), step(2, step_s)].concat());
            assert_eq!(after_another.culprit(lasted).is_some(), is_struck, "{before_s} s, {step_s} s");

            let after_a_pause = after(step(2, step_s));
            assert_eq!(after_a_pause.culprit(lasted).is_some(), is_struck, "{before_s} s, {step_s} s");
        }
    }

    #[test]
    fn c10_a_garbage_collection_belongs_to_a_step_that_goes_on_afterwards() {
        let mut blockage = after(step(1, 3));
        for _ in 0..28 {
            blockage.pass(SAMPLE_EVERY, None);
            blockage.see_unsampled(None);
        }
        assert_eq!(blockage.culprit(silence(10)), None);

        blockage.see(sample(1));
        assert!(blockage.culprit(silence(10)).is_some());
    }

    /// Whether a work is blamed for `ending`: if it is only marked, and if its step is long.
    fn is_blamed(running: &Running, ending: &Ending) -> [bool; 2] {
        let ending = Ending { mark: Some(running.clone()), ..ending.clone() };
        let long_step = after(vec![Sample { running: Some(running.clone()), ..Sample::default() }; 12]);
        [Blockage::default(), long_step].map(|blockage| blockage.culprit_of_end(silence(3), &ending).is_some())
    }

    #[test]
    fn c10_a_crash_is_blamed_only_on_the_thread_that_had_it() {
        let on_main_thread = running(1, Some(Sort::Open));
        let off_main_thread = Running { off_main_thread: true, ..on_main_thread.clone() };
        for (end, is_by_main_thread, expected) in [
            (Some(End::CrashedOnMainThread), false, [true, true]),
            (Some(End::Crashed), true, [true, true]),
            (Some(End::Crashed), false, [false, false]),
            (None, true, [false, true]),
            (None, false, [false, false]),
        ] {
            let ending = Ending { end, is_by_main_thread, ..Ending::default() };
            assert_eq!(is_blamed(&on_main_thread, &ending), expected, "{ending:?}");
            assert_eq!(is_blamed(&off_main_thread, &ending), [false, false], "{ending:?}");
            assert_eq!(is_blamed(&running(1, None), &ending), [false, false], "{ending:?}");
        }
    }

    #[test]
    fn c10_only_a_long_step_is_blamed_for_a_kill_or_a_lack_of_memory() {
        for (end, is_short_of_memory) in
            [(End::Killed, false), (End::Hung, false), (End::Crashed, true), (End::CrashedOnMainThread, true)]
        {
            let ending = Ending { end: Some(end), is_short_of_memory, ..Ending::default() };
            assert_eq!(is_blamed(&running(1, Some(Sort::Open)), &ending), [false, true], "{ending:?}");
        }
    }

    /// Each step runs for up to 1.5 s. Between any two samples, the process may be paused for up to a minute.
    fn short_steps_are_never_blamed(steps: Vec<(u8, Vec<u16>)>) -> bool {
        let mut blockage = Blockage::default();
        for (run, (samples, pauses)) in steps.into_iter().enumerate() {
            for number in 0..usize::from(samples % 7) {
                // One pause in each step.
                let pause_ms = if number == 1 { pauses.first().copied().unwrap_or(0) } else { 0 };
                blockage.pass(SAMPLE_EVERY + Duration::from_millis(pause_ms.into()), None);
                blockage.see(sample(run as u64));
                if blockage.culprit(silence(3)).is_some() {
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
