//! The Prometheus metrics of a gateway's tunnels and membership.

use crate::router::tunnels::Registry;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use std::fmt;
use std::sync::Arc;

type ByOutcome = Family<[(&'static str, &'static str); 1], Counter>;

#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) member: Gauge,
    pub(super) reaped: Counter,
    requests: ByOutcome,
    relayed: ByOutcome,
}

impl Metrics {
    pub(super) fn register(&self, all: &mut prometheus_client::registry::Registry, tunnels: Arc<Registry>) {
        let own = all.sub_registry_with_prefix("tunnels");
        own.register("member", "1 while the manager answers this gateway's heartbeats", self.member.clone());
        own.register("reaped", "Times that this gateway found itself reaped", self.reaped.clone());
        own.register("requests", "Requests to open a tunnel, by outcome", self.requests.clone());
        own.register("relayed_calls", "Calls from other gateways, by outcome", self.relayed.clone());
        own.register_collector(Box::new(Open(tunnels)));
    }

    pub(super) fn requested(&self, outcome: &'static str) {
        self.requests.get_or_create(&[("outcome", outcome)]).inc();
    }

    pub(super) fn relayed(&self, outcome: &'static str) {
        self.relayed.get_or_create(&[("outcome", outcome)]).inc();
    }
}

/// Counts tunnels and their calls when the metrics are read.
struct Open(Arc<Registry>);

impl fmt::Debug for Open {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Open")
    }
}

impl Collector for Open {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let tunnels = i64::try_from(self.0.count()).unwrap_or(i64::MAX);
        let calls = i64::try_from(self.0.open_calls()).unwrap_or(i64::MAX);
        encoder.encode_descriptor("open", "Tunnels in use", None, MetricType::Gauge)?.encode_gauge(&tunnels)?;
        encoder
            .encode_descriptor("open_calls", "Calls under way in tunnels", None, MetricType::Gauge)?
            .encode_gauge(&calls)
    }
}
