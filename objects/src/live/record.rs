//! Records the live objects of one kind for the operator's page: how steps end, connections, and why instances end.

use super::closing::{Cause, End};
use super::handler::Step;
use crate::figures::{Figures, Tally};
use leasehold_objects_calls::{InstanceEnd, LiveCounts};
use leasehold_objects_storage::ObjectId;
use std::sync::Arc;

pub(super) struct Record {
    figures: Arc<Figures>,
    kind: Arc<str>,
    tallies: [(Step, Arc<Tally>); Step::ALL.len()],
}

impl Record {
    pub fn new(figures: &Arc<Figures>, kind: &str) -> Self {
        let kind = Arc::from(kind);
        figures.add_live_kind(&kind);
        let tallies = Step::ALL.map(|step| (step, figures.tally(&kind, step.name())));
        Self { figures: Arc::clone(figures), kind, tallies }
    }

    /// Lets `change` raise or lower the numbers of a key's instances and connections.
    pub fn count(&self, key: &str, change: impl FnOnce(&mut LiveCounts)) {
        self.figures.count_live(&self.id(key), change);
    }

    /// A step that a move or another turn has interrupted is not counted.
    pub fn step_ended(&self, key: &str, step: Step, end: Option<&End>) {
        let tally = self.tally(step);
        match end {
            // A `run` need not return, so its success is counted when its instance ends.
            None if step == Step::Run => {}
            None => tally.succeed(),
            Some(end) if end.is_failure() => tally.fail(key, || end.report()),
            Some(end) if end.cause == Cause::Refused => tally.reject(),
            Some(_) => {}
        }
    }

    pub fn instance_ended(&self, key: &str, end: &End) {
        if !matches!(end.step, Some(Step::Load | Step::Run)) {
            self.tally(Step::Run).succeed();
        }

        let cause = match end.cause {
            Cause::Unused => "idle",
            Cause::Moved => "moved",
            Cause::Obsolete(_) | Cause::Rewound => "stale",
            Cause::Deleted => "deleted",
            Cause::Refused => "refused",
            Cause::Unavailable | Cause::Failed | Cause::Unsavable => "failed",
        };
        let mut ended = InstanceEnd { cause: cause.to_owned(), step: None, error: None, at_ms: 0 };
        if end.is_failure() {
            ended.step = end.step.map(|step| step.name().to_owned());
            ended.error = Some(end.report().error);
        }
        self.figures.note_end(&self.id(key), ended);
    }

    fn tally(&self, step: Step) -> &Tally {
        &self.tallies.iter().find(|(it, _)| *it == step).expect("each step is listed").1
    }

    fn id(&self, key: &str) -> ObjectId {
        ObjectId { kind: Arc::clone(&self.kind), key: key.into() }
    }
}
