//! Decides what becomes of a task when an attempt ends. Nothing here does I/O, reads a clock, logs or awaits.
//!
//! Only a failure that is the task's own fault uses one of its tries. After a crash, it is unknown which task caused
//! it. So a task that was running in two crashes becomes a *suspect*. With each further crash, fewer other suspects may
//! run beside it. A crash is *lone* if the task ran as the only suspect. After two lone crashes, the task is stopped
//! for a while.
//!
//! | The attempt | Uses | The next one begins |
//! | --- | --- | --- |
//! | has returned | | never: the result goes to `then` |
//! | has failed, or timed out | a try | after a doubling pause; without a try left, the error goes to `on_failure` |
//! | has failed or timed out in an outage | | after a doubling pause |
//! | has rejected | all tries | never |
//! | could not begin | | after a doubling pause |
//! | was given back | | at once |
//! | was in a crash | | after a doubling pause, and from the second crash on beside half as many suspects |

use super::{Attempt, StopReason, TaskDefinition};
use crate::Outcome;
use crate::metrics::{FinalEnd, LastError};
use crate::outbox::retry_pause;
use leasehold_model::backoff::doubled;
use leasehold_objects_storage::error::storable;
use leasehold_objects_storage::limits::{MAX_VALUE_BYTES, check_size};
use leasehold_objects_storage::{Error, ErrorReport, Evidence, ObjectId, random_id};
use leasehold_persistence::objects::outputs::OutputStatus;
use leasehold_persistence::objects::tasks::{NEVER, TaskChange, TaskRecord};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// After this many crashes, a task is a suspect.
pub(super) const SUSPECT_CRASHES: u32 = 2;
/// After this many lone crashes, a task is stopped for a pause that doubles from [`FIRST_STOP`] on.
const LONE_CRASHES: u32 = 2;
const CRASHED: &str = "Crashed: its process has ended, or gone silent";
const KEEPS_CRASHING: &str = "it keeps ending processes, and is stopped for";
const FIRST_STOP: Duration = Duration::from_secs(60);
const LONGEST_STOP: Duration = Duration::from_secs(3600);

/// How an attempt has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum End {
    /// The function has ended, with its result as JSON text or with its failure.
    Finished(Result<String, Failure>),
    NotBegun(Error),
    Stopped(StopReason),
    /// The application has ended or hangs. The number says how many attempts may be to blame.
    Crashed(u32),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    /// The name of the error's type.
    error: String,
    /// The error's text, followed by its causes.
    message: String,
    /// The code of a deliberate rejection. Other failures have none.
    code: Option<String>,
    report: Box<ErrorReport>,
}

impl Failure {
    fn new(error: &str, message: &str, code: Option<&str>) -> Self {
        Self { code: code.map(storable), ..Self::with_causes(error, message, &[], None) }
    }

    fn with_causes(error: &str, message: &str, causes: &[String], traceback: Option<&str>) -> Self {
        let report = Box::new(ErrorReport::new(&format!("{error}: {message}"), causes, traceback));
        let message = report.causes.iter().fold(storable(message), |text, cause| text + ": " + cause);
        Self { error: storable(error), message, code: None, report }
    }

    /// Adds causes to the report for operators, and not to the message.
    fn with_context(mut self, context: &[String]) -> Self {
        let causes = [&self.report.causes, context].concat();
        *self.report = ErrorReport::new(&self.report.error, &causes, self.report.traceback.as_deref());
        self
    }
}

impl End {
    /// The end that the text of an [`Outcome`] stands for.
    pub fn of(outcome: &str) -> Self {
        match serde_json::from_str::<Outcome<&RawValue>>(outcome) {
            // The result becomes the only argument of `then`, so it must fit the limit with an array's brackets.
            Ok(Outcome::Result(result)) => match check_size("result", result.get().len() + "[]".len(), MAX_VALUE_BYTES)
            {
                Ok(()) => Self::Finished(Ok(result.get().to_owned())),
                Err(why) => Self::invalid(&why),
            },
            Ok(Outcome::Rejected { code, message, .. }) => {
                Self::Finished(Err(Failure::new("Rejected", &message, Some(&code))))
            }
            Ok(Outcome::Error { name, message, causes, context, traceback }) => {
                let failure = Failure::with_causes(&name, &message, &causes, traceback.as_deref());
                Self::Finished(Err(failure.with_context(&context)))
            }
            Err(why) => Self::invalid(&format!("outcome: {why}")),
        }
    }

    /// The end of an attempt whose result or output cannot be stored.
    pub fn invalid(why: &str) -> Self {
        Self::Finished(Err(Failure::new("InvalidResult", why, None)))
    }

    /// Whether the function has failed, and not on purpose.
    pub const fn is_error(&self) -> bool {
        matches!(self, Self::Finished(Err(Failure { code: None, .. })))
    }

    /// The outcome under which the metrics count this end.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Finished(Ok(_)) => "succeeded",
            Self::Finished(Err(_)) | Self::Stopped(StopReason::Timeout) | Self::NotBegun(_) => "failed",
            Self::Stopped(StopReason::Replaced) => "replaced",
            Self::Stopped(StopReason::GivenBack) => "given_back",
            Self::Crashed(_) => "crashed",
        }
    }
}

/// An attempt that is stored in its task's record as the running one (J3).
pub(super) struct Recorded {
    pub definition: TaskDefinition,
    pub attempt: Attempt,
    pub record: TaskRecord,
}

impl Recorded {
    /// The change of the task's row after `end`, and the error to log if there is one. `None` for a replaced attempt,
    /// which stores nothing.
    pub fn after(&self, end: &End, in_outage: bool, now: i64) -> Option<(TaskChange, Option<String>)> {
        let Self { definition, record, .. } = self;
        let after_pause = later(now, retry_pause(record.attempts - 1));
        let failed = |failure: &Failure| {
            if !in_outage {
                return self.failed(failure, now);
            }
            let error = format!("in an outage, which uses no try: {}", failure.report.error);
            let report = ErrorReport { error, ..*failure.report.clone() };
            let why = report.summary();
            (excused(record, after_pause, evidence(record, report, now)), Some(why))
        };

        Some(match end {
            End::Finished(Ok(result)) => {
                (definition.then.as_ref().map_or(TaskChange::Remove, |then| finish(then, result, now)), None)
            }
            End::Finished(Err(failure)) => failed(failure),
            End::Stopped(StopReason::Timeout) => failed(&self.timeout()),
            End::Stopped(StopReason::GivenBack) => (given_back(record, now), None),
            End::Stopped(StopReason::Replaced) => return None,
            End::NotBegun(Error::Unreachable(_) | Error::Overloaded(_)) => {
                (waits(record, later(now, retry_pause(0)), None), None)
            }
            End::NotBegun(error) => {
                let why = error.to_string();
                (waits(record, after_pause, Some(evidence(record, ErrorReport::plain(&why), now))), Some(why))
            }
            End::Crashed(together) => (crashed(record, *together, false, now), None),
        })
    }

    /// The status of the task's output, if it has one and `change` ends the task.
    pub fn output_after(&self, end: &End, change: &TaskChange, now: i64) -> Option<OutputStatus> {
        if goes_on(change) {
            return None;
        }
        let keep_ms = self.definition.keep_output_ms?;

        let failed = |failure: &Failure| json!({"type": "end", "status": "failed", "failure": self.describe(failure)});
        let event = match end {
            End::Finished(Ok(_)) => json!({"type": "end", "status": "succeeded"}),
            End::Finished(Err(failure)) => failed(failure),
            End::Stopped(StopReason::Timeout) => failed(&self.timeout()),
            End::Stopped(_) | End::NotBegun(_) | End::Crashed(_) => return None,
        };
        let end = Some(event.to_string().into());
        Some(OutputStatus { name: self.attempt.name.clone(), keep_ms, end, until: Some(now + keep_ms) })
    }

    /// How the task has ended for good, if `change` ends it. A failure counts even if `on_failure` gets it.
    pub fn final_end(&self, end: &End, change: &TaskChange, now: i64) -> Option<FinalEnd> {
        if goes_on(change) {
            return None;
        }

        let report = match end {
            End::Finished(Ok(_)) => return Some(FinalEnd::Succeeded),
            End::Finished(Err(Failure { code: Some(_), .. })) => return Some(FinalEnd::Rejected),
            End::Finished(Err(failure)) => *failure.report.clone(),
            End::Stopped(StopReason::Timeout) => *self.timeout().report,
            End::Stopped(_) | End::NotBegun(_) | End::Crashed(_) => return None,
        };
        let ObjectId { kind, key } = self.attempt.object.clone();
        let evidence = Arc::unwrap_or_clone(evidence(&self.record, report, now));
        Some(FinalEnd::Failed(LastError { kind, key, evidence }))
    }

    fn timeout(&self) -> Failure {
        Failure::new("Timeout", &format!("it has not ended within {} ms", self.definition.timeout_ms), None)
    }

    /// The failure as `on_failure` and the readers of the output get it.
    fn describe(&self, Failure { error, message, code, .. }: &Failure) -> Value {
        let id = self.attempt.id.to_string();
        let name = &self.attempt.name;
        json!({"id": id, "name": name, "error": error, "message": message, "code": code})
    }

    /// The change after a failure that uses a try, and the error to log. A rejection uses all tries.
    fn failed(&self, failure: &Failure, now: i64) -> (TaskChange, Option<String>) {
        let Self { definition, record, .. } = self;
        let used_tries = if failure.code.is_some() { definition.tries } else { record.used_tries.saturating_add(1) };
        let has_failed = used_tries >= definition.tries;
        let why = failure.report.summary();
        let evidence = evidence(record, *failure.report.clone(), now);

        // The function has ended without a crash, so the new record forgets earlier crashes.
        let record = TaskRecord { attempts: record.attempts, used_tries, has_failed, ..TaskRecord::default() };
        let change = if !has_failed {
            waits(&record, later(now, retry_pause(used_tries - 1)), Some(evidence))
        } else if let Some(method) = &definition.on_failure {
            finish(method, &self.describe(failure).to_string(), now)
        } else {
            waits(&record, NEVER, Some(evidence))
        };
        (change, Some(why))
    }
}

/// Whether the task has another attempt after `change`.
const fn goes_on(change: &TaskChange) -> bool {
    matches!(change, TaskChange::Record { time, .. } if *time != NEVER)
}

/// The change after the attempt of `record` was interrupted on purpose: the task is due again at once.
pub(crate) fn given_back(record: &TaskRecord, now: i64) -> TaskChange {
    waits(record, now, None)
}

/// The change after the process of the attempt of `record` has ended or gone silent.
///
/// `together` is how many attempts may be to blame. `is_proved` is set if the leader has confirmed the crash. In that
/// case the owner has already waited for the attempt's heartbeats, so after a first crash the task is due again at
/// once.
pub(crate) fn crashed(record: &TaskRecord, together: u32, is_proved: bool, now: i64) -> TaskChange {
    let crashes = record.crashes.saturating_add(1);
    let lone_crashes = record.lone_crashes.saturating_add((record.suspect_slots == Some(1)).into());
    let half = (record.suspect_slots.unwrap_or(u32::MAX).min(together) / 2).max(1);
    let record = TaskRecord {
        crashes,
        lone_crashes,
        suspect_slots: (crashes >= SUSPECT_CRASHES).then_some(half),
        ..record.clone()
    };

    let Some(stops) = lone_crashes.checked_sub(LONE_CRASHES) else {
        let pause = if is_proved && crashes == 1 { Duration::ZERO } else { retry_pause(crashes - 1).min(FIRST_STOP) };
        let report = ErrorReport::plain(CRASHED);
        return excused(&record, later(now, pause), evidence(&record, report, now));
    };

    let pause = doubled(FIRST_STOP, stops, LONGEST_STOP);
    let report = ErrorReport::plain(&format!("{KEEPS_CRASHING} {pause:?}"));
    waits(&record, later(now, pause), Some(evidence(&record, report, now)))
}

/// Makes a task no suspect, because the work of a key has caused its last crash.
pub(super) fn excuse_crashes(record: &mut TaskRecord) {
    record.crashes = record.crashes.min(1);
    record.lone_crashes = 0;
    record.suspect_slots = None;
}

/// Whether `evidence` describes a crash, that is, whether [`crashed`] created it. Comparing texts is good enough,
/// because a mistake costs only a count in a metric, or a suspect's limit.
pub(super) fn is_crash(evidence: &Evidence) -> bool {
    [CRASHED, KEEPS_CRASHING].iter().any(|it| evidence.report.error.starts_with(it))
}

/// The change for a task that has used all its tries, and has become due nevertheless.
///
/// If an operator has retried it, it gets all its tries again. The only other cause is a delayed write by an earlier
/// owner, which has set a new due time. The task then goes back to waiting indefinitely.
pub(super) fn due_after_failure(record: &TaskRecord, is_retried: bool, now: i64) -> TaskChange {
    if is_retried {
        waits(&TaskRecord { used_tries: 0, has_failed: false, ..record.clone() }, now, None)
    } else {
        waits(record, NEVER, None)
    }
}

/// What operators see of the failure of the attempt that `record` names as running.
fn evidence(record: &TaskRecord, report: ErrorReport, now: i64) -> Arc<Evidence> {
    let process = record.running.as_ref().map(|it| it.process.clone());
    Arc::new(Evidence { at_ms: now, process, attempt: record.attempts, report })
}

/// The count of failures with which the task of `record` stays listed as failing, also while its next attempt runs. It
/// is 0 unless the task has used a try, or was stopped for its crashes.
pub(super) const fn lasting_failures(record: &TaskRecord) -> u32 {
    let is_failing = record.used_tries > 0 || record.has_failed || record.lone_crashes >= LONE_CRASHES;
    if is_failing { record.attempts } else { 0 }
}

/// Has the task wait until `time` after an end that may not be its fault. It keeps the evidence, but is listed as
/// failing only if it was before.
fn excused(record: &TaskRecord, time: i64, evidence: Arc<Evidence>) -> TaskChange {
    let failures = lasting_failures(record);
    let record = TaskRecord { running: None, ..record.clone() }.text();
    TaskChange::Record { record, time, failures, error: Some(evidence) }
}

/// Has the task wait until `time`. It is listed as failing if there is an `error`, or if it was before.
fn waits(record: &TaskRecord, time: i64, error: Option<Arc<Evidence>>) -> TaskChange {
    let failures = if error.is_some() { record.attempts } else { lasting_failures(record) };
    let record = TaskRecord { running: None, ..record.clone() }.text();
    TaskChange::Record { record, time, failures, error }
}

/// Replaces the task with a timer that calls `method` with `argument`.
fn finish(method: &Arc<str>, argument: &str, time: i64) -> TaskChange {
    TaskChange::Finish { id: random_id(), method: method.clone(), args: format!("[{argument}]").into(), time }
}

fn later(now: i64, pause: Duration) -> i64 {
    now.saturating_add_unsigned(pause.as_secs() * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j5_each_crash_halves_the_suspects_and_lone_crashes_stop_a_task_for_a_doubling_pause() {
        let mut record = TaskRecord { attempts: 1, ..TaskRecord::default() };
        for expected in [
            (None, 1, 0),
            (Some(4), 2, 0),
            (Some(2), 4, 0),
            (Some(1), 8, 0),
            (Some(1), 16, 0),
            (Some(1), 60, 1),
            (Some(1), 120, 1),
        ] {
            let TaskChange::Record { record: text, time, failures, .. } = crashed(&record, 8, false, 0) else {
                panic!("it is gone")
            };
            record = TaskRecord::read(Some(&text));
            assert_eq!((record.suspect_slots, time / 1000, failures), expected);
        }
        assert_eq!(record.used_tries, 0);
    }

    #[test]
    fn v5_the_context_of_an_error_is_in_the_report_and_not_in_the_message() {
        let outcome = json!({"error": {"name": "E", "message": "no", "causes": ["named"], "context": ["key=1"]}});
        let End::Finished(Err(failure)) = End::of(&outcome.to_string()) else { panic!("it has not failed") };
        assert_eq!(failure.message, "no: named");
        assert_eq!(failure.report.summary(), "E: no, caused by: named, caused by: key=1");
    }

    #[test]
    fn a_task_that_has_used_a_try_stays_failing_through_a_stop_and_a_crash() {
        for (used_tries, expected) in [(0, 0), (1, 2)] {
            let record = TaskRecord { attempts: 2, used_tries, ..TaskRecord::default() };
            for change in [given_back(&record, 0), crashed(&record, 1, false, 0)] {
                assert!(matches!(change, TaskChange::Record { failures, .. } if failures == expected), "{change:?}");
            }
        }
    }

    #[test]
    fn j7_only_a_retry_revives_a_failed_task() {
        let failed = TaskRecord { attempts: 2, used_tries: 2, has_failed: true, ..TaskRecord::default() };
        assert_eq!(
            [true, false].map(|is_retried| due_after_failure(&failed, is_retried, 7).time()),
            [Some(7), Some(NEVER)]
        );
    }
}
