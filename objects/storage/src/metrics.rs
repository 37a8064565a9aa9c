//! The metrics of loads, commits and alarms.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use std::sync::Arc;

type ByKind<M> = Family<[(&'static str, Arc<str>); 1], M>;

pub(crate) struct StorageMetrics {
    pub loads: Counter,
    pub commits: Family<[(&'static str, &'static str); 1], Counter>,
    pub commit_time: Histogram,
    pub restores: Counter,
    pub alarm_lateness: Histogram,
    alarm_backlog: ByKind<Gauge>,
    pub alarm_failures: ByKind<Counter>,
    pub alarms_stopped: ByKind<Gauge>,
    pub keys_held: Gauge,
    pub alarms_slow: ByKind<Gauge>,
}

impl StorageMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self {
            loads: Counter::default(),
            commits: Family::default(),
            commit_time: Histogram::new(exponential_buckets(0.0005, 2.0, 16)),
            restores: Counter::default(),
            alarm_lateness: Histogram::new(exponential_buckets(0.005, 2.5, 14)),
            alarm_backlog: Family::default(),
            alarm_failures: Family::default(),
            alarms_stopped: Family::default(),
            keys_held: Gauge::default(),
            alarms_slow: Family::default(),
        };

        registry.register("leasehold_objects_loads", "Objects that were loaded", metrics.loads.clone());
        registry.register(
            "leasehold_objects_commits",
            "Commits by outcome: applied, refused, unknown",
            metrics.commits.clone(),
        );
        registry.register("leasehold_objects_alarm_failures", "Alarms that failed", metrics.alarm_failures.clone());
        registry.register("leasehold_objects_restores", "How often the database went back", metrics.restores.clone());
        let help = "How long commits took";
        registry.register_with_unit("leasehold_objects_commit", help, Unit::Seconds, metrics.commit_time.clone());
        let help = "How long after their time alarms began";
        registry.register_with_unit(
            "leasehold_objects_alarm_late",
            help,
            Unit::Seconds,
            metrics.alarm_lateness.clone(),
        );
        let help = "How long due alarms have been waiting";
        registry.register_with_unit(
            "leasehold_objects_alarm_backlog",
            help,
            Unit::Seconds,
            metrics.alarm_backlog.clone(),
        );
        let help = "Alarms that are stopped because they ended processes";
        registry.register("leasehold_objects_alarms_stopped", help, metrics.alarms_stopped.clone());
        let help = "Methods, blocks and live instances of single keys that are held because they stopped processes";
        registry.register("leasehold_objects_keys_held", help, metrics.keys_held.clone());
        registry.register(
            "leasehold_objects_alarms_slow",
            "Slow calls of on_alarm that still run",
            metrics.alarms_slow.clone(),
        );
        metrics
    }

    /// Starts the alarm gauges of `kind` at 0, so that an alert can tell "none" from "unknown". Returns the backlog's
    /// gauge.
    pub fn add_alarms(&self, kind: &Arc<str>) -> Gauge {
        let families = [&self.alarm_backlog, &self.alarms_slow, &self.alarms_stopped];
        let [backlog, ..] = families.map(|family| family.get_or_create(&[("kind", kind.clone())]).clone());
        backlog
    }
}
