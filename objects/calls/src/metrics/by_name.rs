//! Counts and times the runs of each method or task, under its name.
//!
//! Looking metrics up by their labels for each run would be slow, so the metrics of a name, its *series*, are cached
//! together. Only the first run of a declared name allocates, or takes the write lock.

use super::ends::{EndCounts, FinalEnd, LastError, LastErrors, RecentEnds, Sort, Subject};
use super::histogram::{Bounds, Times};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};
use tokio::time::Instant;

/// The most names with series of their own. Further names share the series of the undeclared ones.
const MAX_NAMES: usize = 1024;

/// A kind, and one of its methods or tasks.
pub(crate) type Name = (Arc<str>, Arc<str>);
pub(super) type Labels<const N: usize> = [(&'static str, Arc<str>); N];

/// The metrics of one name.
pub(crate) struct Series {
    pub(super) subject: Subject,
    ends: RecentEnds,
    outcomes: Vec<(&'static str, Counter)>,
    pub durations: Times,
    pub waits: Times,
}

impl Series {
    pub fn runs(&self, outcome: &str) -> &Counter {
        &self.outcomes.iter().find(|(name, _)| *name == outcome).expect("each outcome is listed").1
    }
}

#[derive(Debug, Clone)]
pub(super) struct WithBounds(&'static Bounds);

impl MetricConstructor<Times> for WithBounds {
    fn new_metric(&self) -> Times {
        Times::new(self.0)
    }
}

pub(crate) struct ByName {
    sort: Sort,
    outcomes: &'static [&'static str],
    pub(super) runs: Family<Labels<3>, Counter>,
    pub(super) durations: Family<Labels<2>, Times, WithBounds>,
    pub(super) waits: Family<Labels<2>, Times, WithBounds>,
    known: RwLock<HashMap<Name, Arc<Series>>>,
    pub(super) errors: LastErrors,
}

impl ByName {
    pub(super) fn new(sort: Sort, outcomes: &'static [&'static str], bounds: &'static Bounds) -> Self {
        let times = || Family::new_with_constructor(WithBounds(bounds));
        Self {
            sort,
            outcomes,
            runs: Family::default(),
            durations: times(),
            waits: times(),
            known: RwLock::default(),
            errors: LastErrors::default(),
        }
    }

    /// The series of `name`. Callers can send any name, so a name gets its own series only if the application has
    /// declared it (V6). All other names share one series with empty labels.
    pub fn series(&self, name: &Name, is_declared: bool) -> Arc<Series> {
        if let Some(series) = self.known.read().unwrap_or_else(PoisonError::into_inner).get(name) {
            return Arc::clone(series);
        }

        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let name = if is_declared && known.len() < MAX_NAMES { name.clone() } else { Name::default() };
        Arc::clone(known.entry(name).or_insert_with_key(|name| self.create(name)))
    }

    /// Creates the counter of each outcome at 0, so that a rate shows the first failure.
    fn create(&self, name: &Name) -> Arc<Series> {
        let (kind, name) = name;
        let label = if self.sort == Sort::Task { "task" } else { "method" };
        let labels = [("kind", kind.clone()), (label, name.clone())];
        let counter = |outcome: &'static str| {
            let [kind, name] = labels.clone();
            (outcome, self.runs.get_or_create(&[kind, name, ("outcome", outcome.into())]).clone())
        };
        Arc::new(Series {
            subject: Subject { sort: self.sort, kind: kind.clone(), name: name.clone() },
            ends: RecentEnds::default(),
            outcomes: self.outcomes.iter().copied().map(counter).collect(),
            durations: self.durations.get_or_create(&labels).clone(),
            waits: self.waits.get_or_create(&labels).clone(),
        })
    }

    /// Remembers an end of the method or task of `series`, for the operator's page.
    pub(super) fn note_end(&self, series: &Series, end: FinalEnd) {
        series.ends.add(Instant::now(), end.counts());
        if let FinalEnd::Failed(error) = end {
            self.errors.add(&series.subject, error);
        }
    }

    /// The ends of the last ten minutes. Names without any are left out.
    pub(super) fn recent_ends(&self) -> Vec<(Subject, EndCounts)> {
        let now = Instant::now();
        let each = self.all().into_values().map(|series| (series.subject.clone(), series.ends.sum(now)));
        each.filter(|(_, counts)| *counts != EndCounts::default()).collect()
    }

    pub(super) fn last_errors(&self, subject: &Subject) -> Vec<LastError> {
        self.errors.of(subject)
    }

    pub(super) fn all(&self) -> HashMap<Name, Arc<Series>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
