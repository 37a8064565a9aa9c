//! Counts the seconds in which shards were not served, labelled by the executor that lost them.

use leasehold_model::poison::abort_or_recover;
use leasehold_model::{ExecutorName, Tick};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The most series. Beyond that, the series that has not changed for longest is removed.
const MAX_NAMES: usize = 1024;

type Label = [(&'static str, String); 1];

#[derive(Debug, Clone, Default)]
pub(super) struct NotServed {
    pub(super) seconds: Family<Label, Counter<f64>>,
    counted_until: Arc<Mutex<BTreeMap<Label, Tick>>>,
}

impl NotServed {
    /// Counts a `gap` in service that ends `now`. Any part that overlaps this executor's previous gap is not counted
    /// again.
    pub(super) fn add(&self, executor: ExecutorName, now: Tick, gap: Duration) {
        let label = [("executor", String::from(executor))];
        let mut counted_until = self.counted_until.lock().unwrap_or_else(abort_or_recover);
        let new = counted_until.insert(label.clone(), now).map_or(gap, |until| gap.min(now.since(until)));
        self.seconds.get_or_create(&label).inc_by(new.as_secs_f64());

        if counted_until.len() > MAX_NAMES
            && let Some(oldest) = counted_until.iter().min_by_key(|(_, until)| **until).map(|(label, _)| label.clone())
        {
            counted_until.remove(&oldest);
            self.seconds.remove(&oldest);
        }
    }
}
