//! The metrics of turns and of the cache. The Python and TypeScript packages count theirs under the same names.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use std::sync::Arc;

type Labelled<M, const N: usize> = Family<[(&'static str, Arc<str>); N], M>;

#[derive(Default)]
pub(crate) struct CacheMetrics {
    turns: Labelled<Counter, 2>,
    pub waiting: Gauge,
    pub objects: Gauge,
    pub bytes: Gauge,
    pub evictions: Counter,
    live_instances: Labelled<Gauge, 1>,
    live_connections: Labelled<Gauge, 1>,
}

impl CacheMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "leasehold_objects_turns",
            "Turns by kind and outcome: committed, unchanged, repeated, failed, refused",
            metrics.turns.clone(),
        );
        registry.register("leasehold_objects_waiting_turns", "Turns that wait for their key", metrics.waiting.clone());
        registry.register("leasehold_objects_cached", "Objects in memory", metrics.objects.clone());
        registry.register(
            "leasehold_objects_cached_bytes",
            "Encoded size of the objects in memory",
            metrics.bytes.clone(),
        );
        registry.register("leasehold_objects_evictions", "Objects that left the cache", metrics.evictions.clone());

        let instances = metrics.live_instances.clone();
        let connections = metrics.live_connections.clone();
        registry.register("leasehold_objects_live_instances", "Live instances in memory", instances);
        registry.register("leasehold_objects_live_connections", "Connections of live instances", connections);
        metrics
    }

    /// The gauges of a kind's live instances, and of their connections.
    pub fn live(&self, kind: &str) -> (Gauge, Gauge) {
        let labels = [("kind", kind.into())];
        (self.live_instances.get_or_create_owned(&labels), self.live_connections.get_or_create_owned(&labels))
    }

    pub fn turns(&self, kind: &Arc<str>) -> TurnCounters {
        let count =
            |outcome: &str| self.turns.get_or_create(&[("kind", kind.clone()), ("outcome", outcome.into())]).clone();
        TurnCounters {
            committed: count("committed"),
            unchanged: count("unchanged"),
            repeated: count("repeated"),
            failed: count("failed"),
            refused: count("refused"),
        }
    }
}

/// The turns of one kind, by outcome.
pub(crate) struct TurnCounters {
    pub committed: Counter,
    pub unchanged: Counter,
    pub repeated: Counter,
    pub failed: Counter,
    pub refused: Counter,
}

/// The counter for a turn's outcome, as far as that is known. Dropping it counts the turn, however the turn ends.
pub(crate) struct Outcome<'a>(pub &'a Counter);

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        self.0.inc();
    }
}
