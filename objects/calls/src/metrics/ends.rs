//! Remembers how each part of the user's code has ended in the last ten minutes, and its last errors.
//!
//! The operator's page may be opened only after something has failed, so it cannot work these out from counters.
//!
//! An *end* is final: the result, rejection or failure after which Leasehold does not run that call, message or task
//! again. A try that is repeated is no end, and neither is a cancel.

use hashlink::LinkedHashMap;
use leasehold_objects_storage::{Evidence, ObjectId, lock};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// Ends are counted for this long.
const WINDOW: Duration = Duration::from_secs(600);
/// The ends of this much time are counted together, and leave the window together.
const STEP: Duration = Duration::from_secs(10);
/// The most errors that a process keeps of one subject.
const MAX_ERRORS_OF_ONE: usize = 5;
/// The most errors in one [`LastErrors`]. Each has at most 16 KiB.
const MAX_ERRORS: usize = 128;
/// For this long after an erasure, no error of its object is kept. An error from before it may arrive that late,
/// because the application reports once a second.
const LATE_ERRORS: Duration = Duration::from_secs(5);

/// How a call, a message or a task has ended for good.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FinalEnd {
    Succeeded,
    Rejected,
    Failed(LastError),
}

impl FinalEnd {
    pub const LABELS: [&str; 3] = ["succeeded", "rejected", "failed"];

    /// The outcome under which the metrics count this end.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Rejected => "rejected",
            Self::Failed(_) => "failed",
        }
    }

    /// The counts of this one end.
    pub(super) fn counts(&self) -> EndCounts {
        let none = EndCounts::default();
        match self {
            Self::Succeeded => EndCounts { succeeded: 1, ..none },
            Self::Rejected => EndCounts { rejected: 1, ..none },
            Self::Failed(_) => EndCounts { failed: 1, ..none },
        }
    }
}

/// The sorts of the user's code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Sort {
    /// A method, whether a call, a message or a timer runs it.
    Method,
    /// A task.
    Task,
    /// The blocks of `open`.
    Block,
    /// A step of a live object: its load, its save, or a handler.
    Live,
}

/// A part of the user's code, whose ends are counted.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// What it is.
    pub sort: Sort,
    /// The kind of object. It is empty in the one subject that collects all names that are not known to be declared.
    pub kind: Arc<str>,
    /// The name of the method, the task or the step. Empty whenever `kind` is.
    pub name: Arc<str>,
}

/// How many runs of a subject have ended in each way.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndCounts {
    /// Those that have returned a result.
    pub succeeded: u64,
    /// Those that have refused on purpose.
    pub rejected: u64,
    /// Those that have failed, and are not repeated.
    pub failed: u64,
}

impl EndCounts {
    /// Adds the numbers of `other`.
    pub const fn add(&mut self, other: Self) {
        self.succeeded = self.succeeded.saturating_add(other.succeeded);
        self.rejected = self.rejected.saturating_add(other.rejected);
        self.failed = self.failed.saturating_add(other.failed);
    }
}

/// One failure of a subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastError {
    /// The kind of its object.
    pub kind: Arc<str>,
    /// The key of its object.
    pub key: Arc<str>,
    /// What went wrong. The failure of a call has no causes and no traceback. Only a task's attempt is above 1.
    pub evidence: Evidence,
}

/// The ends of one subject in the last [`WINDOW`]. Each entry has the time of its first end, and the oldest is first.
#[derive(Default)]
pub(super) struct RecentEnds(Mutex<VecDeque<(Instant, EndCounts)>>);

impl RecentEnds {
    pub fn add(&self, now: Instant, ends: EndCounts) {
        let mut steps = lock(&self.0);
        if steps.back().is_none_or(|(began, _)| now - *began >= STEP) {
            steps.retain(|(began, _)| now - *began < WINDOW);
            steps.push_back((now, EndCounts::default()));
        }

        let (_, counts) = steps.back_mut().expect("there is a current step");
        counts.add(ends);
    }

    pub fn sum(&self, now: Instant) -> EndCounts {
        let mut sum = EndCounts::default();
        for (_, counts) in lock(&self.0).iter().filter(|(began, _)| now - *began < WINDOW) {
            sum.add(*counts);
        }
        sum
    }
}

/// The last errors of this process's methods, of its tasks, or of its blocks and live objects. The oldest is first.
#[derive(Default)]
pub(super) struct LastErrors {
    errors: Mutex<VecDeque<(Subject, LastError)>>,
    /// When each object was erased, for at least [`LATE_ERRORS`]. The earliest is first.
    erased: Mutex<LinkedHashMap<ObjectId, Instant>>,
}

impl LastErrors {
    pub fn add(&self, subject: &Subject, error: LastError) {
        let mut errors = lock(&self.errors);
        if self.is_just_erased(&ObjectId { kind: error.kind.clone(), key: error.key.clone() }) {
            return;
        }

        // A subject that fails often displaces only its own errors.
        if errors.iter().filter(|(of, _)| of == subject).count() >= MAX_ERRORS_OF_ONE {
            let oldest = errors.iter().position(|(of, _)| of == subject).expect("the subject has errors");
            errors.remove(oldest);
        }
        if errors.len() >= MAX_ERRORS {
            errors.pop_front();
        }
        errors.push_back((subject.clone(), error));
    }

    /// The errors of `subject`. The latest is first.
    pub fn of(&self, subject: &Subject) -> Vec<LastError> {
        lock(&self.errors).iter().rev().filter(|(of, _)| of == subject).map(|(_, error)| error.clone()).collect()
    }

    /// Removes the errors of `object`, including those that are still on their way.
    pub fn erase(&self, object: &ObjectId) {
        let mut errors = lock(&self.errors);
        errors.retain(|(_, error)| error.kind != object.kind || error.key != object.key);

        let mut erased = lock(&self.erased);
        while erased.front().is_some_and(|(_, at)| at.elapsed() >= LATE_ERRORS) {
            erased.pop_front();
        }
        erased.insert(object.clone(), Instant::now());
    }

    /// Whether an error of `object` that arrives now may be from before its erasure.
    pub fn is_just_erased(&self, object: &ObjectId) -> bool {
        lock(&self.erased).get(object).is_some_and(|at| at.elapsed() < LATE_ERRORS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_objects_storage::ErrorReport;

    fn method(name: &str) -> Subject {
        Subject { sort: Sort::Method, kind: "room".into(), name: name.into() }
    }

    fn error(at_ms: i64) -> LastError {
        let evidence = Evidence { at_ms, process: None, attempt: 1, report: ErrorReport::plain("no") };
        LastError { kind: "room".into(), key: "lobby".into(), evidence }
    }

    #[test]
    fn v7_an_end_counts_for_ten_minutes_and_older_ones_take_no_memory() {
        let ends = RecentEnds::default();
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);

        ends.add(start, FinalEnd::Failed(error(0)).counts());
        ends.add(after(300), FinalEnd::Rejected.counts());
        assert_eq!(ends.sum(after(599)), EndCounts { succeeded: 0, rejected: 1, failed: 1 });
        assert_eq!(ends.sum(after(600)), EndCounts { succeeded: 0, rejected: 1, failed: 0 });

        for second in 1000..5000 {
            ends.add(after(second), FinalEnd::Succeeded.counts());
        }
        assert_eq!(ends.sum(after(4999)), EndCounts { succeeded: 600, rejected: 0, failed: 0 });
        assert_eq!(lock(&ends.0).len(), 60);
    }

    #[test]
    fn v7_the_last_errors_are_bounded_and_frequent_ones_displace_no_others() {
        let errors = LastErrors::default();
        errors.add(&method("rare"), error(0));
        for at_ms in 1..=1000 {
            errors.add(&method("frequent"), error(at_ms));
        }
        assert_eq!(errors.of(&method("rare")), [error(0)]);
        assert_eq!(errors.of(&method("frequent")), [1000, 999, 998, 997, 996].map(error));

        for number in 0..1000 {
            errors.add(&method(&format!("m{number}")), error(number));
        }
        assert_eq!(lock(&errors.errors).len(), MAX_ERRORS);
        assert_eq!(errors.of(&method("m999")), [error(999)]);
    }
}
