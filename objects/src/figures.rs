//! Counts how blocks and the steps of live objects end, and what each live object has in memory, for the operator's page.
//!
//! [`Calls`](leasehold_objects_calls::Calls) takes these figures once a second, as the holder does from the Python and
//! TypeScript packages. So a block or a message that succeeds only increments a counter.

use crate::methods::outcome::evidence_of;
use crate::{Error, MethodError, lock};
use leasehold_objects_calls::{self as calls, EndCounts, InstanceChange, InstanceEnd, LiveCounts, StepEnds, StepError};
use leasehold_objects_storage::{ErrorReport, ObjectId};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The most errors of one step in one report.
pub(crate) const MAX_ERRORS: usize = 5;

/// How the blocks of a kind, or one step of its live objects, have ended since the last report.
#[derive(Default)]
pub(crate) struct Tally {
    succeeded: AtomicU64,
    rejected: AtomicU64,
    failures: Mutex<Failures>,
}

#[derive(Default)]
struct Failures {
    count: u64,
    first: Vec<StepError>,
}

impl Tally {
    pub fn succeed(&self) {
        self.succeeded.fetch_add(1, Ordering::Relaxed);
    }

    pub fn reject(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
    }

    pub fn fail(&self, key: &str, report: impl FnOnce() -> ErrorReport) {
        let mut failures = lock(&self.failures);
        failures.count += 1;
        if failures.first.len() < MAX_ERRORS {
            failures.first.push(StepError { key: key.into(), report: report() });
        }
    }

    /// Counts an error with which Leasehold has refused a block, or has not stored it. A move is no end.
    pub fn count_error(&self, key: &str, error: &Error) {
        if let Error::InvalidField(_) | Error::ConstraintViolated(_) | Error::ResultErased(_) = error {
            // The key, the refused value or the repeat usually comes from a client, which gets a status from 400 to 410.
            self.reject();
        } else if !matches!(error, Error::NotMine(_) | Error::TurnCancelled(_)) {
            self.fail(key, || evidence_of(&MethodError::of(error.clone())));
        }
    }

    /// Returns what was counted, if anything, and begins anew.
    fn take(&self, kind: &Arc<str>, step: &str) -> Option<StepEnds> {
        let failures = std::mem::take(&mut *lock(&self.failures));
        let counts = EndCounts {
            succeeded: self.succeeded.swap(0, Ordering::Relaxed),
            rejected: self.rejected.swap(0, Ordering::Relaxed),
            failed: failures.count,
        };
        if counts == EndCounts::default() {
            return None;
        }
        Some(StepEnds { kind: kind.clone(), step: step.into(), counts, errors: failures.first })
    }
}

#[derive(Default)]
struct LiveObjects {
    /// The kinds that have a live model.
    kinds: Vec<Arc<str>>,
    counts: HashMap<ObjectId, LiveCounts>,
    /// The objects that have changed since the last report, each with its latest end in that time.
    changed: HashMap<ObjectId, Option<InstanceEnd>>,
}

/// A kind, and one of its steps.
type Name = (Arc<str>, &'static str);

#[derive(Default)]
pub(crate) struct Figures {
    tallies: Mutex<HashMap<Name, Arc<Tally>>>,
    live: Mutex<LiveObjects>,
}

impl Figures {
    pub fn tally(&self, kind: &Arc<str>, step: &'static str) -> Arc<Tally> {
        Arc::clone(lock(&self.tallies).entry((kind.clone(), step)).or_default())
    }

    pub fn add_live_kind(&self, kind: &Arc<str>) {
        lock(&self.live).kinds.push(kind.clone());
    }

    /// Lets `change` raise or lower the numbers of an object's instances and connections.
    pub fn count_live(&self, id: &ObjectId, change: impl FnOnce(&mut LiveCounts)) {
        let live = &mut *lock(&self.live);
        change(live.counts.entry(id.clone()).or_default());
        live.changed.entry(id.clone()).or_default();
    }

    pub fn note_end(&self, id: &ObjectId, end: InstanceEnd) {
        lock(&self.live).changed.insert(id.clone(), Some(end));
    }

    /// What has happened since the last call.
    pub fn take(&self) -> calls::Figures {
        let ends = lock(&self.tallies).iter().filter_map(|((kind, step), tally)| tally.take(kind, step)).collect();

        let LiveObjects { kinds, counts: all, changed } = &mut *lock(&self.live);
        let mut live = Vec::new();
        for (id, ended) in std::mem::take(changed) {
            let counts = all.get(&id).copied().unwrap_or_default();
            if counts == LiveCounts::default() {
                all.remove(&id);
            }
            live.push(InstanceChange { kind: id.kind, key: id.key, counts, ended });
        }
        calls::Figures { ends, live, live_kinds: kinds.clone() }
    }
}
