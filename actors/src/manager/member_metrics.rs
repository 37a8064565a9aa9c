//! The manager's metrics of gateways and tunnels.

use leasehold_model::membership::Members;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Debug, Clone, Default)]
pub(super) struct MemberMetrics {
    gateways: Gauge,
    present: Gauge,
    pub reaped: Counter,
}

impl MemberMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register("leasehold_gateways", "Gateways that take tunnels", metrics.gateways.clone());
        registry.register(
            "leasehold_present_executors",
            "Executors whose tunnel a gateway holds",
            metrics.present.clone(),
        );
        registry.register("leasehold_reaped_gateways", "Gateways removed for their silence", metrics.reaped.clone());
        metrics
    }

    pub fn published(&self, members: &Members) {
        let present = members.tunnels.iter().filter(|(_, record)| record.holder().is_some()).count();
        self.present.set(i64::try_from(present).unwrap_or(i64::MAX));
        self.gateways.set(i64::try_from(members.gateways.len()).unwrap_or(i64::MAX));
    }
}
