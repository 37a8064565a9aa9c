//! Keeps what only the application can know: how its blocks and the steps of its live objects have ended.
//!
//! Methods and tasks pass through this crate, which counts them itself. A *block* of `open` and a *step* of a live
//! object, such as its `save`, do not. So the application counts those, and reports its [`Figures`] once a second.

use super::ends::{EndCounts, LastError, LastErrors, RecentEnds, Sort, Subject};
use super::instances::{InstanceChange, Instances};
use leasehold_objects_storage::{ErrorReport, Evidence, ObjectId, limits, lock, unix_ms};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;
use tokio::time::Instant;

/// The step under which an application reports its blocks.
pub const BLOCK_STEP: &str = "open";
/// The most pairs of a kind and a step whose ends are counted.
const MAX_SUBJECTS: usize = 4096;

/// What has happened in the application since its last report.
#[derive(Debug, Default)]
pub struct Figures {
    /// The steps that have ended.
    pub ends: Vec<StepEnds>,
    /// The live objects that have changed.
    pub live: Vec<InstanceChange>,
    /// Kinds that have live objects. They add to those of earlier reports.
    pub live_kinds: Vec<Arc<str>>,
}

/// How the blocks of a kind, or one step of its live objects, have ended.
#[derive(Debug, Deserialize)]
pub struct StepEnds {
    /// The kind of object.
    pub kind: Arc<str>,
    /// [`BLOCK_STEP`], or the name of a live object's step.
    pub step: Arc<str>,
    /// How many have ended in each way.
    #[serde(flatten)]
    pub counts: EndCounts,
    /// Some of the failures, the oldest first.
    #[serde(default)]
    pub errors: Vec<StepError>,
}

/// One failure of a block or a step.
#[derive(Debug, Deserialize)]
pub struct StepError {
    /// The key of its object.
    pub key: Arc<str>,
    /// What went wrong.
    #[serde(flatten)]
    pub report: ErrorReport,
}

/// All that the application has reported, within bounds.
#[derive(Default)]
pub(crate) struct Reported {
    ends: Mutex<BTreeMap<Subject, RecentEnds>>,
    pub(super) errors: LastErrors,
    pub instances: Instances,
}

impl Reported {
    /// Adds a report. `process` is the name of this executor.
    pub fn add(&self, figures: Figures, process: &str) {
        let at_ms = unix_ms(SystemTime::now());
        for ends in figures.ends {
            self.add_ends(ends, at_ms, process);
        }
        self.instances.add_kinds(figures.live_kinds);

        let mut live = figures.live;
        for InstanceChange { kind, key, ended, .. } in &mut live {
            if let Some(end) = ended
                && self.errors.is_just_erased(&ObjectId { kind: kind.clone(), key: key.clone() })
            {
                end.error = None;
            }
        }
        self.instances.apply(live, at_ms);
    }

    pub(super) fn erase_errors(&self, object: &ObjectId) {
        self.errors.erase(object);
        self.instances.erase_error(object);
    }

    fn add_ends(&self, ends: StepEnds, at_ms: i64, process: &str) {
        let StepEnds { kind, step, counts, errors } = ends;
        if limits::check_name("kind", &kind).and(limits::check_name("step", &step)).is_err() {
            return;
        }

        let sort = if *step == *BLOCK_STEP { Sort::Block } else { Sort::Live };
        let subject = Subject { sort, kind, name: step };
        let mut all = lock(&self.ends);
        if all.len() >= MAX_SUBJECTS && !all.contains_key(&subject) {
            return;
        }
        all.entry(subject.clone()).or_default().add(Instant::now(), counts);

        for StepError { key, report } in errors {
            // A block may have failed before its key was checked.
            let key = key[..key.floor_char_boundary(limits::MAX_KEY_BYTES)].into();
            let report = ErrorReport::new(&report.error, &report.causes, report.traceback.as_deref());
            let evidence = Evidence { at_ms, process: Some(process.to_owned()), attempt: 1, report };
            self.errors.add(&subject, LastError { kind: subject.kind.clone(), key, evidence });
        }
    }

    /// The ends of the last ten minutes. Subjects without any are left out.
    pub(super) fn recent_ends(&self) -> Vec<(Subject, EndCounts)> {
        let now = Instant::now();
        let all = lock(&self.ends);
        let each = all.iter().map(|(subject, ends)| (subject.clone(), ends.sum(now)));
        each.filter(|(_, counts)| *counts != EndCounts::default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(kind: &str, step: &str, error: &str) -> Figures {
        let report = ErrorReport { error: error.to_owned(), ..ErrorReport::default() };
        let errors = vec![StepError { key: "lobby".into(), report }];
        let counts = EndCounts { succeeded: 1, rejected: 0, failed: 2 };
        Figures { ends: vec![StepEnds { kind: kind.into(), step: step.into(), counts, errors }], ..Figures::default() }
    }

    #[test]
    fn v8_reports_add_up_by_kind_and_step() {
        let reported = Reported::default();
        for (step, error) in [("open", "first"), ("save", "second"), ("save", "third")] {
            reported.add(failures("room", step, error), "a");
        }

        let block = Subject { sort: Sort::Block, kind: "room".into(), name: "open".into() };
        let save = Subject { sort: Sort::Live, kind: "room".into(), name: "save".into() };
        let errors = Vec::from_iter(reported.errors.of(&save).into_iter().map(|it| it.evidence.report.error));
        assert_eq!(errors, ["third", "second"]);
        let once = EndCounts { succeeded: 1, rejected: 0, failed: 2 };
        let twice = EndCounts { succeeded: 2, rejected: 0, failed: 4 };
        assert_eq!(reported.recent_ends(), [(block, once), (save, twice)]);
    }

    #[test]
    fn v8_what_is_kept_is_bounded_whatever_the_application_reports() {
        let reported = Reported::default();
        reported.add(failures("no kind", "save", ""), "a");
        assert_eq!(reported.recent_ends(), []);

        reported.add(failures("room", "save", &"x".repeat(100_000)), "a");
        let save = Subject { sort: Sort::Live, kind: "room".into(), name: "save".into() };
        assert_eq!(reported.errors.of(&save)[0].evidence.report.error.len(), 2000);

        for number in 0..MAX_SUBJECTS {
            reported.add(failures(&format!("k{number}"), "save", ""), "a");
        }
        assert_eq!(reported.recent_ends().len(), MAX_SUBJECTS);
    }
}
