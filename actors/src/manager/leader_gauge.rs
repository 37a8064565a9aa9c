//! The gauge `leasehold_is_leader`.
//!
//! It is computed at each scrape. So a process that wakes after its leadership's deadline shows 0, even before any of
//! its actors has run.

use super::gate::Gate;
use leasehold_model::poison::abort_or_recover;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use std::sync::{Arc, Mutex, MutexGuard};

/// 1 while the `Leader` runs and its gate, if it has one, is open. Clones are the same gauge.
#[derive(Debug, Clone, Default)]
pub(super) struct LeaderGauge(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    running: bool,
    /// `None` in local mode.
    gate: Option<Gate>,
}

impl LeaderGauge {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    pub fn set_running(&self, running: bool) {
        self.state().running = running;
    }

    pub fn set_gate(&self, gate: Gate) {
        self.state().gate = Some(gate);
    }
}

impl EncodeMetric for LeaderGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> std::fmt::Result {
        let state = self.state();
        encoder.encode_gauge(&i64::from(state.running && state.gate.as_ref().is_none_or(Gate::is_open)))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}
