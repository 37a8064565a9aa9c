//! The metric that says when a process's certificates expire.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt;

/// For each certificate: the setting that names it, and when it expires in Unix seconds.
type Expiries = Vec<(&'static str, u64)>;

/// Shows what `expiries` returns at each scrape.
pub fn register_metric(registry: &mut Registry, expiries: impl Fn() -> Expiries + Send + Sync + 'static) {
    registry.register_collector(Box::new(Metric(Box::new(expiries))));
}

struct Metric(Box<dyn Fn() -> Expiries + Send + Sync>);

impl fmt::Debug for Metric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0().fmt(f)
    }
}

impl Collector for Metric {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let expiries = self.0();
        if expiries.is_empty() {
            return Ok(());
        }

        let help = "When a certificate expires, by the setting that names it";
        let mut family = encoder.encode_descriptor(
            "leasehold_certificate_expiry_timestamp_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;

        for (setting, at) in expiries {
            family.encode_family(&[("setting", setting)])?.encode_gauge(&at)?;
        }
        Ok(())
    }
}
