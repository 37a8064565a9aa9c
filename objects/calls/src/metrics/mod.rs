//! The Prometheus metrics of calls, messages and tasks. [`Metrics::register`] has the name and the meaning of each.

mod by_name;
mod ends;
mod figures;
mod histogram;
mod instances;
mod methods;

pub(crate) use by_name::{Name, Series};
pub(crate) use ends::FinalEnd;
pub use ends::{EndCounts, LastError, Sort, Subject};
pub use figures::{BLOCK_STEP, Figures, StepEnds, StepError};
pub use instances::{InstanceChange, InstanceEnd, LiveCounts, LiveStatus, LiveSummary, Room, RoomSelection};
pub use methods::MethodStatistics;
pub(crate) use methods::{MethodMetrics, MethodRun, Origin, RunTimes};

use by_name::{ByName, Labels};
use figures::Reported;
use histogram::Bounds;
use leasehold_objects_storage::ObjectId;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use std::sync::Arc;

const TASK_BOUNDS: Bounds =
    [0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 120.0, 300.0, 900.0, 3600.0, 21_600.0];
const TASK_OUTCOMES: [&str; 5] = ["succeeded", "failed", "replaced", "given_back", "crashed"];

type ByOutcome = Family<[(&'static str, &'static str); 1], Counter>;

#[derive(Clone)]
pub(crate) struct Metrics {
    pub calls: ByOutcome,
    pub call_time: Histogram,
    pub messages: ByOutcome,
    pub message_lateness: Histogram,
    pub messages_failing: Gauge,
    pub long_polls: Gauge,
    pub task_attempts: ByOutcome,
    pub tasks_running: Gauge,
    pub methods: Arc<MethodMetrics>,
    pub tasks: Arc<ByName>,
    pub reported: Arc<Reported>,
    task_ends: Family<Labels<3>, Counter>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            calls: Family::default(),
            call_time: Histogram::new(exponential_buckets(0.0005, 2.0, 17)),
            messages: Family::default(),
            message_lateness: Histogram::new(exponential_buckets(0.005, 2.5, 14)),
            messages_failing: Gauge::default(),
            long_polls: Gauge::default(),
            task_attempts: Family::default(),
            tasks_running: Gauge::default(),
            methods: Arc::default(),
            tasks: Arc::new(ByName::new(Sort::Task, &TASK_OUTCOMES, &TASK_BOUNDS)),
            reported: Arc::default(),
            task_ends: Family::default(),
        }
    }
}

impl Metrics {
    /// Creates the metrics of a task at 0, so that a rate shows its first attempt and its first end.
    pub fn declare_task(&self, name: &Name) {
        let series = self.tasks.series(name, true);
        for outcome in FinalEnd::LABELS {
            self.task_ends(&series, outcome);
        }
    }

    /// Counts the final end of the task of `series`.
    pub fn count_task_end(&self, series: &Series, end: FinalEnd) {
        self.task_ends(series, end.label()).inc();
        self.tasks.note_end(series, end);
    }

    /// The counter of a task's ends with this outcome. It is created if it does not exist.
    fn task_ends(&self, series: &Series, outcome: &str) -> Counter {
        let Subject { kind, name, .. } = series.subject.clone();
        self.task_ends.get_or_create(&[("kind", kind), ("task", name), ("outcome", outcome.into())]).clone()
    }

    /// How each subject has ended in this process in the last ten minutes.
    pub fn recent_ends(&self) -> Vec<(Subject, EndCounts)> {
        [self.methods.0.recent_ends(), self.tasks.recent_ends(), self.reported.recent_ends()].concat()
    }

    /// The last errors of a subject in this process. The latest is first.
    pub fn last_errors(&self, subject: &Subject) -> Vec<LastError> {
        match subject.sort {
            Sort::Method => self.methods.0.last_errors(subject),
            Sort::Task => self.tasks.last_errors(subject),
            Sort::Block | Sort::Live => self.reported.errors.of(subject),
        }
    }

    /// Removes the texts of the errors of `object`. They still count as failures.
    pub fn erase_errors(&self, object: &ObjectId) {
        self.methods.0.errors.erase(object);
        self.tasks.errors.erase(object);
        self.reported.erase_errors(object);
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "leasehold_objects_calls",
            "Calls that this process made, by outcome: answered, not_run, unknown",
            self.calls.clone(),
        );
        let help = "How long this process's calls took";
        registry.register_with_unit("leasehold_objects_call", help, Unit::Seconds, self.call_time.clone());

        let help = "Deliveries of messages and timers, by outcome: delivered, failed, postponed";
        registry.register("leasehold_objects_messages", help, self.messages.clone());
        let help = "How late messages and timers took effect";
        registry.register_with_unit(
            "leasehold_objects_message_late",
            help,
            Unit::Seconds,
            self.message_lateness.clone(),
        );
        let help = "Messages, timers and tasks that have failed, and wait for another attempt";
        registry.register("leasehold_objects_messages_failing", help, self.messages_failing.clone());

        let help = "Followers and watchers, one for each process, that wait for a commit here";
        registry.register("leasehold_objects_long_polls", help, self.long_polls.clone());

        let help = "Ended attempts of all tasks together, by outcome";
        registry.register("leasehold_objects_task_attempts", help, self.task_attempts.clone());
        let help = "Attempts of tasks that run in this process";
        registry.register("leasehold_objects_tasks_running", help, self.tasks_running.clone());

        let ByName { runs, durations, waits, .. } = &self.methods.0;
        registry.register(
            "leasehold_objects_method_runs",
            "Runs for calls, messages and timers, by outcome",
            runs.clone(),
        );
        let help = "How long methods took, with their commits";
        registry.register_with_unit("leasehold_objects_method_run", help, Unit::Seconds, durations.clone());
        let help = "How long methods waited at their owner";
        registry.register_with_unit("leasehold_objects_method_wait", help, Unit::Seconds, waits.clone());

        let ByName { runs, durations, waits, .. } = &*self.tasks;
        registry.register(
            "leasehold_objects_task_runs",
            "Attempts by outcome: succeeded, failed, replaced, given_back, crashed",
            runs.clone(),
        );
        let help = "How long attempts took";
        registry.register_with_unit("leasehold_objects_task_run", help, Unit::Seconds, durations.clone());
        let help = "How long after their time attempts began";
        registry.register_with_unit("leasehold_objects_task_wait", help, Unit::Seconds, waits.clone());
        let help = "Tasks that have ended for good, by outcome: succeeded, rejected, failed";
        registry.register("leasehold_objects_task_ends", help, self.task_ends.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_objects_storage::{ErrorReport, Evidence};
    use std::time::Duration;

    const SORTS: [Sort; 3] = [Sort::Method, Sort::Task, Sort::Block];

    fn room(key: &str) -> ObjectId {
        ObjectId { kind: "room".into(), key: key.into() }
    }

    /// Lets a method, a task, a block and the live instance of `key` fail.
    fn fail(metrics: &Metrics, key: &str) {
        let ObjectId { kind, key } = room(key);
        let report = ErrorReport::plain("private");

        let evidence = Evidence { at_ms: 0, process: None, attempt: 1, report: report.clone() };
        let error = LastError { kind: kind.clone(), key: key.clone(), evidence };
        for by_name in [&metrics.methods.0, &*metrics.tasks] {
            let series = by_name.series(&(kind.clone(), BLOCK_STEP.into()), true);
            by_name.note_end(&series, FinalEnd::Failed(error.clone()));
        }

        let errors = vec![StepError { key: key.clone(), report }];
        let ends = StepEnds { kind: kind.clone(), step: BLOCK_STEP.into(), counts: EndCounts::default(), errors };
        let end = InstanceEnd { cause: "failed".to_owned(), step: None, error: Some("private".to_owned()), at_ms: 0 };
        let live = InstanceChange { kind, key, counts: LiveCounts::default(), ended: Some(end) };
        metrics.reported.add(Figures { ends: vec![ends], live: vec![live], live_kinds: Vec::new() }, "a");
    }

    fn count_texts(metrics: &Metrics, key: &str) -> usize {
        let subjects = SORTS.map(|sort| Subject { sort, kind: "room".into(), name: BLOCK_STEP.into() });
        let errors = subjects.iter().flat_map(|it| metrics.last_errors(it)).filter(|it| *it.key == *key);
        let last_end = metrics.reported.instances.status(&room(key), 0).unwrap().last_end;
        errors.count() + last_end.and_then(|it| it.error).iter().count()
    }

    #[tokio::test(start_paused = true)]
    async fn x9_an_erasure_removes_the_error_texts_of_its_object_also_those_that_arrive_late() {
        let metrics = Metrics::default();
        fail(&metrics, "ann");
        fail(&metrics, "bob");

        metrics.erase_errors(&room("ann"));
        assert_eq!((count_texts(&metrics, "ann"), count_texts(&metrics, "bob")), (0, 4));
        fail(&metrics, "ann");
        assert_eq!(count_texts(&metrics, "ann"), 0);

        tokio::time::advance(Duration::from_secs(5)).await;
        fail(&metrics, "ann");
        assert_eq!(count_texts(&metrics, "ann"), 4);
    }
}
