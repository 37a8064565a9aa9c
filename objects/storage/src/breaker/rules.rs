//! What the circuit breaker of one routine decides. Nothing here does I/O, reads a clock, logs or awaits.
//!
//! - A *trial* is a run that is recorded here before it begins. During its *head start*, no other trial of the routine
//!   begins in the cluster, so a crash in that time is blamed on it alone.
//! - *Inherited* work has crash marks, or was due before its owner took the shard. It may have crashed the previous owner.
//! - A *hold* begins when trials of three keys have crashed. It postpones the work that was due by then.
//!
//! | The breaker has | Work that | Runs |
//! | --- | --- | --- |
//! | no hold | is inherited | as trials, until this process's trials add up to the length of one head start |
//! | no hold | is a suspect by its crash marks | as a trial |
//! | a hold | was due before the hold, or has marks | as one trial after each pause; a success ends the hold |
//! | a hold | fell due later | as trials, until one succeeds |

use crate::marks::{Ending, SUSPECT};
use leasehold_model::backoff::doubled;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// A hold begins when trials of this many keys have crashed alone.
const KEYS: usize = 3;
const FIRST_HEAD_START: Duration = Duration::from_secs(1);
const LONGEST_HEAD_START: Duration = Duration::from_secs(32);
/// If a trial's process ends, its shard should have another owner within this time.
const TAKEOVER: Duration = Duration::from_secs(20);
/// The first pause of held work.
const HELD_PAUSE: Duration = Duration::from_secs(50);
/// The first pause of work that fell due during a hold. Such work is paused only after one of its own trials has
/// crashed.
const LATER_PAUSE: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
/// All crashes are forgotten once this long has passed since the last crash.
const REMEMBERED: Duration = Duration::from_secs(2 * 3600);

/// The state of one routine's breaker. It is stored as JSON, and its times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Breaker {
    trial: Option<Trial>,
    /// How many trials have crashed.
    crashes: u32,
    /// When the last trial that crashed began.
    pub crashed_at: i64,
    /// Hashes of the keys whose trials have crashed *alone*: during their head start, or while they ran as the only
    /// suspect.
    keys: BTreeSet<u64>,
    hold: Option<Hold>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Trial {
    run: Candidate,
    began: i64,
    is_in_head_start: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Hold {
    since: i64,
    /// The pause of the work that is held.
    held: Pause,
    /// The pause of the work that fell due after `since`. `None` once such work has succeeded, and needs no more
    /// trials.
    later: Option<Pause>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pause {
    /// How many pauses there have been. Each is twice as long as the one before.
    pub count: u32,
    pub until: i64,
}

/// A message or an alarm that is about to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Candidate {
    /// A random number that tells this run from others.
    pub id: i64,
    pub shard: u32,
    pub epoch: u64,
    /// A hash of its key.
    pub key: u64,
    pub due: i64,
    pub marks: u32,
    pub is_inherited: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Run,
    RunAsTrial,
    HeldUntil(i64),
}

pub(crate) fn after(time: i64, span: Duration) -> i64 {
    time.saturating_add_unsigned(span.as_secs() * 1000)
}

impl Pause {
    pub fn next(self, first: Duration, now: i64) -> Self {
        Self { count: self.count.saturating_add(1), until: after(now, doubled(first, self.count, LONGEST_PAUSE)) }
    }
}

impl Hold {
    const fn holds(&self, run: &Candidate) -> bool {
        run.due <= self.since || run.marks > 0
    }

    fn pause_of(&self, run: &Candidate) -> Option<Pause> {
        if self.holds(run) { Some(self.held) } else { self.later }
    }
}

impl Breaker {
    /// The breaker as it is at `now`: crashes that are too old are forgotten.
    pub fn at(self, now: i64) -> Self {
        if now < after(self.crashed_at, REMEMBERED) { self } else { Self { trial: self.trial, ..Self::default() } }
    }

    /// How long the next trial runs before another may begin. Each crash makes that four times as long.
    pub fn head_start(&self) -> Duration {
        doubled(FIRST_HEAD_START, self.crashes.saturating_mul(2), LONGEST_HEAD_START)
    }

    pub const fn has_crashes(&self) -> bool {
        self.crashes > 0
    }

    /// When the next held work is tried.
    pub fn held_until(&self) -> Option<i64> {
        self.hold.as_ref().map(|hold| hold.held.until)
    }

    /// Whether and how `run` may begin. `tried_for` is how long this process's trials have taken since the last crash.
    pub fn verdict(&self, run: &Candidate, tried_for: Duration, now: i64) -> Verdict {
        match self.hold.as_ref().and_then(|hold| hold.pause_of(run)) {
            Some(Pause { until, .. }) if now < until => Verdict::HeldUntil(until),
            Some(_) => Verdict::RunAsTrial,
            None if run.marks >= SUSPECT || (run.is_inherited && tried_for < self.head_start()) => Verdict::RunAsTrial,
            None => Verdict::Run,
        }
    }

    /// The last trial, unless it has ended.
    pub fn running(&self) -> Option<Candidate> {
        self.trial.as_ref().map(|trial| trial.run)
    }

    /// When the last trial began, unless it has ended.
    pub fn running_since(&self) -> Option<i64> {
        self.trial.as_ref().map(|trial| trial.began)
    }

    /// Forgets the running trial, whose process was stopped by other work.
    pub const fn excuse_trial(&mut self) {
        self.trial = None;
    }

    /// Whether the next trial must wait, because the running one is in its head start or may have crashed in it.
    pub fn is_taken(&self, now: i64) -> bool {
        let Some(trial) = &self.trial else { return false };
        trial.is_in_head_start && now < after(trial.began, self.head_start() + TAKEOVER)
    }

    pub const fn begin(&mut self, run: Candidate, now: i64) {
        self.trial = Some(Trial { run, began: now, is_in_head_start: true });
    }

    pub fn end_head_start(&mut self, run: &Candidate) {
        if let Some(trial) = &mut self.trial
            && trial.run == *run
        {
            trial.is_in_head_start = false;
        }
    }

    /// Notes that a trial has ended without a crash.
    pub fn end(&mut self, run: &Candidate, ending: Ending) {
        self.trial.take_if(|it| it.run == *run);

        if ending == Ending::Finished
            && let Some(hold) = &mut self.hold
        {
            if hold.holds(run) {
                // `keys` stays, so that one more lone crash brings the hold back.
                self.hold = None;
            } else {
                hold.later = None;
            }
        }
    }

    /// Counts the running trial as a crash, because its shard has a later owner.
    pub fn note_crash(&mut self, now: i64) {
        let Some(Trial { run, began, is_in_head_start }) = self.trial.take() else { return };
        self.crashes = self.crashes.saturating_add(1);
        self.crashed_at = began;

        match &mut self.hold {
            Some(hold) if hold.holds(&run) => hold.held = hold.held.next(HELD_PAUSE, now),
            Some(hold) => hold.later = Some(hold.later.unwrap_or_default().next(LATER_PAUSE, now)),
            // In its head start, or as a suspect, the trial has crashed alone. So its key counts towards a hold.
            None if is_in_head_start || run.marks >= SUSPECT => {
                if self.keys.len() < KEYS {
                    self.keys.insert(run.key);
                }
                if self.keys.len() == KEYS {
                    let held = Pause::default().next(HELD_PAUSE, now);
                    self.hold = Some(Hold { since: now, held, later: Some(Pause::default()) });
                }
            }
            None => {}
        }
    }

    /// Ends the pauses for an operator's retry. The hold stays until a trial succeeds.
    pub fn retry(&mut self) {
        if let Some(hold) = &mut self.hold {
            hold.held = Pause::default();
            if hold.later.is_some() {
                hold.later = Some(Pause::default());
            }
            self.crashes = 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{HeldUntil, Run, RunAsTrial};
    use super::*;

    const NEW: Candidate = Candidate { id: 1, shard: 0, epoch: 1, key: 9, due: 1, marks: 0, is_inherited: false };
    const OLD: Candidate = Candidate { due: 0, is_inherited: true, ..NEW };

    fn crash(breaker: &mut Breaker, run: Candidate, now: i64) {
        breaker.begin(run, now);
        breaker.note_crash(now);
    }

    fn after_crashes(keys: &[u64]) -> Breaker {
        let mut breaker = Breaker::default();
        keys.iter().for_each(|key| crash(&mut breaker, Candidate { key: *key, ..OLD }, 0));
        breaker
    }

    fn verdicts(breaker: &Breaker, now: i64) -> [Verdict; 2] {
        [OLD, NEW].map(|run| breaker.verdict(&run, Duration::MAX, now))
    }

    #[test]
    fn m15_inherited_work_runs_alone_for_a_head_start_that_grows_with_each_crash() {
        for (keys, seconds, verdict) in [(&[][..], 0, RunAsTrial), (&[], 1, Run), (&[1], 3, RunAsTrial), (&[1], 4, Run)]
        {
            assert_eq!(after_crashes(keys).verdict(&OLD, Duration::from_secs(seconds), 0), verdict);
            assert_eq!(after_crashes(keys).verdict(&NEW, Duration::ZERO, 0), Run);
        }
    }

    #[test]
    fn m15_only_lone_crashes_under_three_keys_hold_a_method() {
        let mut breaker = after_crashes(&[1, 2, 1, 2]);
        breaker.begin(OLD, 0);
        assert!(breaker.is_taken(0) && !breaker.is_taken(60_000));
        breaker.end_head_start(&OLD);
        assert!(!breaker.is_taken(0));
        breaker.note_crash(0);
        assert_eq!(verdicts(&breaker, 0), [Run, Run]);
        crash(&mut breaker, OLD, 0);
        assert_eq!(verdicts(&breaker, 0), [HeldUntil(50_000), RunAsTrial]);
        assert_eq!(breaker.at(7_200_000), Breaker::default());
    }

    #[test]
    fn m15_held_work_is_tried_after_each_doubling_pause_or_a_retry_and_a_success_frees_it() {
        let mut breaker = after_crashes(&[1, 2, 3]);
        assert_eq!(verdicts(&breaker, 50_000)[0], RunAsTrial);
        crash(&mut breaker, OLD, 50_000);
        assert_eq!(verdicts(&breaker, 50_000)[0], HeldUntil(150_000));
        breaker.retry();
        breaker.end(&OLD, Ending::Unfinished);
        assert_eq!(verdicts(&breaker, 50_000)[0], RunAsTrial);
        breaker.end(&OLD, Ending::Finished);
        assert_eq!(verdicts(&breaker, 50_000), [Run, Run]);
    }

    #[test]
    fn m15_later_work_runs_one_at_a_time_until_one_succeeds() {
        let mut breaker = after_crashes(&[1, 2, 3]);
        crash(&mut breaker, NEW, 0);
        assert_eq!([0, 10_000].map(|now| verdicts(&breaker, now)[1]), [HeldUntil(10_000), RunAsTrial]);
        breaker.end(&NEW, Ending::Finished);
        assert_eq!(verdicts(&breaker, 10_000), [HeldUntil(50_000), Run]);
        assert_eq!(breaker.verdict(&Candidate { marks: 1, ..NEW }, Duration::MAX, 10_000), HeldUntil(50_000));
    }
}
