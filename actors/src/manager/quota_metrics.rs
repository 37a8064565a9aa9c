//! The leader's metrics of quotas. Their names are listed in docs/reference/metrics.md.

use leasehold_model::poison::abort_or_recover;
use leasehold_model::quota::{ResourceName, ResourceStatus};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::{Arc, Mutex};

type Labels = [(&'static str, String); 2];
type Reading = fn(&ResourceStatus) -> u64;

const STATES: [(&str, Reading); 8] = [
    ("limit", |it| it.definition.limit.most_at_once()),
    ("free", |it| it.free),
    ("held", |it| it.held),
    ("in_use", |it| it.in_use),
    ("spent", |it| it.spent),
    ("written_off", |it| it.written_off),
    ("deficit", |it| it.deficit),
    ("waiting", |it| it.waiting),
];

#[derive(Debug, Clone, Default)]
pub(super) struct QuotaMetrics {
    units: Family<Labels, Gauge>,
    hints: Counter,
    shown: Arc<Mutex<Vec<ResourceName>>>,
}

fn labels(name: &ResourceName, state: &str) -> Labels {
    [("resource", name.to_string()), ("state", state.to_owned())]
}

impl QuotaMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "leasehold_quota_units",
            "Units by resource and state: limit, free, held, in_use, spent, written_off, deficit, waiting",
            metrics.units.clone(),
        );
        registry.register("leasehold_quota_hints", "Hints to executors to renew at once", metrics.hints.clone());
        metrics
    }

    pub fn hinted(&self) {
        self.hints.inc();
    }

    /// Shows these resources and no others.
    pub fn show(&self, resources: &[ResourceStatus]) {
        let names: Vec<_> = resources.iter().map(|it| it.name.clone()).collect();
        let mut shown = self.shown.lock().unwrap_or_else(abort_or_recover);
        for (state, read) in STATES {
            for gone in shown.iter().filter(|name| !names.contains(name)) {
                self.units.remove(&labels(gone, state));
            }
            for status in resources {
                self.units
                    .get_or_create(&labels(&status.name, state))
                    .set(i64::try_from(read(status)).unwrap_or(i64::MAX));
            }
        }
        *shown = names;
    }
}
