//! The executor's quota metrics. The fast path counts nothing: the accounts are read when they are scraped.

use super::{QuotaError, Quotas};
use crate::labels::Reason;
use leasehold_model::quota::NANO;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::fmt;

const GAUGES: [(&str, &str); 5] = [
    ("available", "Units that this executor can reserve without asking"),
    ("in_use", "Slots and capacity held by open reservations"),
    ("waiting", "Units that reservations wait for"),
    ("debt", "Units used above what was reserved, not yet paid"),
    ("share_per_second", "This executor's share of a rate"),
];

#[derive(Default)]
pub(super) struct Counters {
    pub(super) early_renewals: Counter,
    /// Not by resource: callers choose the names.
    refusals: Family<Reason, Counter>,
}

impl Quotas {
    /// Shows the metrics in `registry`.
    #[doc(hidden)]
    pub fn register_metrics(&self, registry: &mut Registry) {
        let Counters { early_renewals, refusals } = &self.shared.counters;
        let registry = registry.sub_registry_with_prefix("leasehold_executor_quota");
        registry.register("early_renewals", "Renewals that a quota asked for", early_renewals.clone());
        registry.register("refusals", "Refused reservations, by reason", refusals.clone());
        registry.register_collector(Box::new(Gauges(self.clone())));
    }

    pub(super) fn count(&self, error: &QuotaError) {
        self.shared.counters.refusals.get_or_create(&Reason { reason: error.code() }).inc();
    }
}

#[derive(Debug)]
struct Gauges(Quotas);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut rows = Vec::new();
        self.0.shared.change_all(|accounts, now| {
            for account in accounts.iter_mut() {
                account.advance(now);
                let usage = account.usage(now);
                let values: [f64; GAUGES.len()] = [
                    account.available(now) as f64,
                    usage.in_use as f64,
                    usage.demand.total as f64,
                    account.debt() as f64,
                    account.share().rate as f64 / NANO as f64,
                ];
                rows.push((account.name().clone(), values));
            }
        });
        for (index, (name, help)) in GAUGES.into_iter().enumerate() {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (resource, values) in &rows {
                gauge.encode_family(&[("resource", resource.as_str())])?.encode_gauge(&values[index])?;
            }
        }
        Ok(())
    }
}
