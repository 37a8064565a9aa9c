//! Counts the runs of each method by outcome and duration.
//!
//! Prometheus scrapes these counts. The operator's page gets the same counts from each owner as [`MethodStatistics`],
//! and adds them up.

use super::by_name::ByName;
use super::ends::{FinalEnd, LastError, Sort};
use super::histogram::{Bounds, Buckets};
use crate::Outcome;
use leasehold_objects_storage::{Error, ErrorReport, Evidence, ObjectId, unix_ms};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The upper bounds of the buckets of durations, in seconds. They must not change: processes of different releases
/// exchange [`MethodStatistics`], which has the counts but not the bounds.
const BOUNDS: Bounds =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
const OUTCOMES: [&str; 6] = ["succeeded", "rejected", "failed", "refused", "unknown", "postponed"];

/// Where the time of a run went.
#[derive(Clone, Copy)]
pub(crate) struct RunTimes {
    /// The time until its method began. `None` if the method has not begun, or the runner has not reported its start.
    pub wait: Option<Duration>,
    /// The time from then until its end, or its whole time if `wait` is `None`.
    pub duration: Duration,
    /// Whether it is a call whose deadline has passed.
    pub is_overdue: bool,
}

/// What has asked for a run. That decides whether the run is repeated after a failure.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Call,
    /// A call by an attempt of a task.
    Task,
    /// A message or a timer.
    Message,
}

impl Origin {
    /// Whether Leasehold repeats a run that has failed. `refusal` is `None` if the error is the method's own.
    const fn repeats(self, refusal: Option<&Error>) -> bool {
        use Error::{
            NotMine, OutcomeUnknown, Overloaded, StoreUnavailable, TurnCancelled, Unreachable, VersionConflict,
        };
        match self {
            Self::Call => false,
            // A task's call waits through moves and outages of any length.
            Self::Task => matches!(
                refusal,
                Some(
                    NotMine(_)
                        | TurnCancelled(_)
                        | Unreachable(_)
                        | VersionConflict(_)
                        | OutcomeUnknown(_)
                        | Overloaded(_)
                        | StoreUnavailable(_)
                )
            ),
            Self::Message => true,
        }
    }
}

/// A run that is to be counted.
pub(crate) struct MethodRun<'a> {
    pub object: &'a ObjectId,
    pub method: &'a Arc<str>,
    pub origin: Origin,
    /// The name of this executor.
    pub process: &'a str,
}

impl MethodRun<'_> {
    /// Describes the failure of this run, which has just `ended`.
    fn error(&self, ended: Result<&str, &Error>) -> LastError {
        let text = match ended.map(serde_json::from_str::<Outcome<IgnoredAny>>) {
            Ok(Ok(Outcome::Error { name, message, .. })) => format!("{name}: {message}"),
            Ok(_) => "the application has answered with an outcome that cannot be read".to_owned(),
            Err(refusal) => format!("{}: {refusal}", refusal.code()),
        };
        let evidence = Evidence {
            at_ms: unix_ms(SystemTime::now()),
            process: Some(self.process.to_owned()),
            attempt: 1,
            report: ErrorReport::plain(&text),
        };
        LastError { kind: self.object.kind.clone(), key: self.object.key.clone(), evidence }
    }
}

pub(crate) struct MethodMetrics(pub(super) ByName);

impl Default for MethodMetrics {
    fn default() -> Self {
        Self(ByName::new(Sort::Method, &OUTCOMES, &BOUNDS))
    }
}

impl MethodMetrics {
    /// Counts one run that has `ended` with the text of an outcome, or with a refusal.
    pub fn count(&self, run: &MethodRun<'_>, ended: Result<&str, &Error>, times: RunTimes) {
        let has_begun = ended.is_ok() || times.wait.is_some();
        // If the application has begun the method or has checked its arguments, then it has declared that method.
        let is_declared = has_begun || matches!(ended, Err(Error::InvalidArgument(_)));
        let series = self.0.series(&(run.object.kind.clone(), run.method.clone()), is_declared);

        let label = match ended {
            Ok(outcome) => label_of_outcome(outcome),
            // A caller gets this as a rejection. A message fails, and is delivered again.
            Err(Error::ConstraintViolated(_)) if !matches!(run.origin, Origin::Message) => "rejected",
            Err(error) => label_of_refusal(error, times),
        };
        series.runs(label).inc();
        if has_begun {
            series.durations.observe(times.duration);
        }
        if let Some(wait) = times.wait {
            series.waits.observe(wait);
        }

        let end = match label {
            "succeeded" => FinalEnd::Succeeded,
            "rejected" => FinalEnd::Rejected,
            "postponed" => return,
            _ if run.origin.repeats(ended.err()) => return,
            _ => FinalEnd::Failed(run.error(ended)),
        };
        self.0.note_end(&series, end);
    }

    pub fn statistics(&self) -> Vec<MethodStatistics> {
        let each = self.0.all().into_iter().map(|((kind, method), series)| {
            let [succeeded, rejected, failed, refused, unknown, _] = OUTCOMES.map(|it| series.runs(it).get());
            let failed = failed + refused + unknown;
            let durations = series.durations.buckets();
            MethodStatistics { kind, method, count: succeeded + rejected + failed, failed, durations }
        });
        each.filter(|it| it.count > 0).collect()
    }
}

fn label_of_outcome(text: &str) -> &'static str {
    if crate::outcome::is_plain_result(text) {
        return "succeeded";
    }
    match serde_json::from_str::<Outcome<IgnoredAny>>(text) {
        Ok(Outcome::Result(_)) => "succeeded",
        Ok(Outcome::Rejected { .. }) => "rejected",
        Ok(Outcome::Error { .. }) | Err(_) => "failed",
    }
}

/// The outcome under which a refused run is counted.
fn label_of_refusal(error: &Error, times: RunTimes) -> &'static str {
    use Error::{NotMine, OutcomeUnknown, TurnCancelled, Unreachable, VersionConflict};
    if matches!(error, OutcomeUnknown(_)) {
        return "unknown";
    }

    // The method has begun, so the invalid value came from the method and not from its caller.
    if times.wait.is_some() && matches!(error, Error::InvalidField(_) | Error::InvalidState(_)) {
        return "failed";
    }

    // A run that will be repeated is not counted as a failure. Otherwise every rollout would show failures.
    let comes_again = matches!(error, NotMine(_) | TurnCancelled(_) | Unreachable(_) | VersionConflict(_));
    if comes_again && !times.is_overdue { "postponed" } else { "refused" }
}

/// The calls, messages and timers of one method, since an executor began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MethodStatistics {
    /// The kind of object. It is empty in the one entry that collects all methods that are not known to be declared.
    pub kind: Arc<str>,
    /// The method's name. Empty whenever `kind` is.
    pub method: Arc<str>,
    /// The runs that have ended, without those that were postponed.
    pub count: u64,
    /// Those that have failed, were refused, or have an unknown outcome.
    pub failed: u64,
    durations: Buckets,
}

impl MethodStatistics {
    /// What the same executor has added since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.combined(earlier, u64::saturating_sub)
    }

    /// Adds the numbers of `other`.
    pub fn add(&mut self, other: &Self) {
        *self = self.combined(other, u64::saturating_add);
    }

    fn combined(&self, other: &Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            count: combine(self.count, other.count),
            failed: combine(self.failed, other.failed),
            durations: std::array::from_fn(|at| combine(self.durations[at], other.durations[at])),
            ..self.clone()
        }
    }

    /// Estimates a quantile of the durations, as Prometheus does. `share` is from 0 to 1, so 0.5 gives the median. The
    /// result is at most 30 s.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let counts = self.durations.map(|count| count as f64);
        let mut rank = share.clamp(0.0, 1.0) * counts.iter().sum::<f64>();
        let mut lower = 0.0;
        for (count, upper) in counts.into_iter().zip(BOUNDS) {
            if count > 0.0 && rank <= count {
                return Some(Duration::from_secs_f64(lower + (upper - lower) * rank / count));
            }
            rank -= count;
            lower = upper;
        }

        // The rank is in the last bucket, which has no upper bound, unless there were no runs at all.
        if self.durations.iter().all(|count| *count == 0) {
            return None;
        }
        Some(Duration::from_secs_f64(lower))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndCounts, Subject};

    const RESULT: Result<&str, &Error> = Ok(r#"{"result":1}"#);

    fn count(metrics: &MethodMetrics, method: &str, ended: Result<&str, &Error>, ms: u64) {
        count_from(Origin::Call, metrics, method, ended, ms);
    }

    fn count_from(origin: Origin, metrics: &MethodMetrics, method: &str, ended: Result<&str, &Error>, ms: u64) {
        let object = ObjectId { kind: "room".into(), key: "lobby".into() };
        let times = RunTimes { wait: None, duration: Duration::from_millis(ms), is_overdue: false };
        metrics.count(&MethodRun { object: &object, method: &method.into(), origin, process: "a" }, ended, times);
    }

    #[test]
    fn v7_a_rejection_is_no_failure_and_a_run_that_is_repeated_is_no_end() {
        let error = Ok(r#"{"error": {"name": "TypeError", "message": "no"}}"#);
        let outage = Error::StoreUnavailable("it is away".to_owned());
        let metrics = MethodMetrics::default();
        for origin in [Origin::Call, Origin::Task, Origin::Message] {
            count_from(origin, &metrics, "say", RESULT, 1);
            count_from(origin, &metrics, "say", Ok(r#"{"rejected": {"code": "FULL", "message": ""}}"#), 1);
            count_from(origin, &metrics, "say", Err(&Error::Unreachable(String::new())), 1);
            count_from(origin, &metrics, "say", error, 1);
            count_from(origin, &metrics, "say", Err(&outage), 1);
        }

        // The failures are the call's error, the call's outage, and the error of the task's call.
        let say = Subject { sort: Sort::Method, kind: "room".into(), name: "say".into() };
        let errors = Vec::from_iter(metrics.0.last_errors(&say).into_iter().map(|it| it.evidence.report.error));
        assert_eq!(errors, ["TypeError: no", "STORE_UNAVAILABLE: it is away", "TypeError: no"]);
        assert_eq!(metrics.0.recent_ends(), [(say, EndCounts { succeeded: 3, rejected: 3, failed: 3 })]);
    }

    #[test]
    fn v6_statistics_of_an_interval_have_its_failures_and_quantiles_and_no_move() {
        let metrics = MethodMetrics::default();
        count(&metrics, "say", RESULT, 60_000);
        let before = metrics.statistics().remove(0);
        (0..8).for_each(|_| count(&metrics, "say", RESULT, 7));
        count(&metrics, "say", Ok(r#"{"rejected": {"code": "FULL", "message": ""}}"#), 700);
        count(&metrics, "say", Ok(r#"{"error": {"name": "Error", "message": ""}}"#), 700);
        count(&metrics, "say", Err(&Error::Unreachable(String::new())), 0);
        let added = metrics.statistics()[0].since(&before);
        let ms = |of: &MethodStatistics, share| of.quantile(share).map(|it| it.as_millis());
        assert_eq!((added.count, added.failed, ms(&added, 0.5), ms(&added, 1.0)), (10, 1, Some(8), Some(1000)));
        assert_eq!((ms(&before, 0.5), ms(&before.since(&before), 0.5)), (Some(30_000), None));
    }

    #[test]
    fn v6_the_series_are_bounded_even_if_an_application_answers_every_name() {
        let metrics = MethodMetrics::default();
        (0..2000).for_each(|number| count(&metrics, &format!("m{number}"), RESULT, 1));
        let all = metrics.statistics();
        assert_eq!((all.len(), all.iter().map(|it| it.count).sum::<u64>()), (1025, 2000));
    }
}
