//! Shows the problems that `status` lists as a metric. That list is bounded, and so is the number of series.

use leasehold_model::poison::abort_or_recover;
use leasehold_model::problem::ProblemStatus;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A problem that concerns no object has an empty kind. The key is no label: it may be a secret, and metrics need no token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
struct Labels {
    sort: String,
    kind: String,
}

#[derive(Debug, Clone, Default)]
pub(super) struct ProblemMetrics {
    gauges: Family<Labels, Gauge>,
    shown: Arc<Mutex<BTreeMap<Labels, i64>>>,
}

impl ProblemMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "leasehold_problems",
            "Problems of objects in status, by sort and kind",
            metrics.gauges.clone(),
        );
        metrics
    }

    /// Shows exactly the `listed` problems. The series are not cleared first: a scrape in between would miss them,
    /// which restarts the waiting time of their alerts.
    pub fn show(&self, listed: &[ProblemStatus]) {
        let mut counts = BTreeMap::new();
        for ProblemStatus { problem, .. } in listed {
            let kind = problem.object.as_ref().map(|it| it.kind.clone()).unwrap_or_default();
            *counts.entry(Labels { sort: problem.what.clone(), kind }).or_default() += 1;
        }

        let mut shown = self.shown.lock().unwrap_or_else(abort_or_recover);
        for (labels, count) in &counts {
            self.gauges.get_or_create(labels).set(*count);
        }
        for labels in shown.keys().filter(|labels| !counts.contains_key(labels)) {
            self.gauges.remove(labels);
        }
        *shown = counts;
    }
}
