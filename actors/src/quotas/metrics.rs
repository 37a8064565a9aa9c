//! The executor's quota metrics. The fast path counts nothing: the accounts are read when they are scraped.

use super::{QuotaError, Quotas};
use crate::labels::Reason;
use leasehold_model::Tick;
use leasehold_model::quota::account::Account;
use leasehold_model::quota::{NANO, ResourceName};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::fmt;

#[derive(Default)]
pub(super) struct Counters {
    pub(super) early_renewals: Counter,
    /// Refusals have no label for the resource, because callers can ask for any number of names.
    refusals: Family<Reason, Counter>,
}

impl Quotas {
    /// Shows the metrics in `registry`.
    pub(super) fn add_metrics(&self, registry: &mut Registry) {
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

/// The gauges of one resource.
struct Row {
    name: ResourceName,
    available: f64,
    in_use: f64,
    waiting: f64,
    debt: f64,
    share_per_second: f64,
}

impl Row {
    fn read(account: &mut Account, now: Tick) -> Self {
        account.advance(now);
        let usage = account.usage(now);
        Self {
            name: account.name().clone(),
            available: account.available(now) as f64,
            in_use: usage.in_use as f64,
            waiting: usage.demand.total as f64,
            debt: account.debt() as f64,
            share_per_second: account.share().rate as f64 / NANO as f64,
        }
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let rows: Vec<_> =
            self.0.shared.change_all(|accounts, now| accounts.iter_mut().map(|it| Row::read(it, now)).collect());

        let show = |mut gauge: MetricEncoder<'_>, value: fn(&Row) -> f64| {
            rows.iter()
                .try_for_each(|row| gauge.encode_family(&[("resource", row.name.as_str())])?.encode_gauge(&value(row)))
        };

        let help = "Units that this executor can reserve without asking";
        show(encoder.encode_descriptor("available", help, None, MetricType::Gauge)?, |row| row.available)?;
        let help = "Slots and capacity held by open reservations";
        show(encoder.encode_descriptor("in_use", help, None, MetricType::Gauge)?, |row| row.in_use)?;
        let help = "Units that reservations wait for";
        show(encoder.encode_descriptor("waiting", help, None, MetricType::Gauge)?, |row| row.waiting)?;
        let help = "Units used above what was reserved, not yet paid";
        show(encoder.encode_descriptor("debt", help, None, MetricType::Gauge)?, |row| row.debt)?;
        let help = "This executor's share of a rate";
        show(encoder.encode_descriptor("share_per_second", help, None, MetricType::Gauge)?, |row| row.share_per_second)
    }
}
