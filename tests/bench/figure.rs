//! What is measured, in which unit, and what it must be.

use crate::{
    admission, changes, crowd, etcd, failover, fleet, library, memory, oplogs, placement, processes, pushes, quotas,
    recovery, renewals, requests,
};
use futures::future::LocalBoxFuture;
use leasehold::cli::table;

/// Whatever keeps a figure from being measured. It fails the run.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The present state of a measurement, or why there is none.
pub type Result<T> = std::result::Result<T, Error>;

/// A subject and its baseline.
#[derive(Debug, Clone, Copy)]
pub struct Measured {
    /// The subject.
    pub value: f64,
    /// What it is compared with.
    pub baseline: f64,
}

impl Measured {
    pub fn ratio(self) -> f64 {
        self.value / self.baseline
    }
}

/// What a figure must be. Today's code keeps it with room for noise, so a miss means a regression.
#[derive(Debug, Clone, Copy)]
pub enum Bound {
    /// value / baseline.
    RatioAtLeast(f64),
    /// value / baseline.
    RatioAtMost(f64),
    /// The value, in its unit.
    AtMost(f64),
    /// The value, in its unit.
    AtLeast(f64),
    /// Printed, to be looked at.
    None,
}

impl Bound {
    fn limit(self) -> Option<f64> {
        match self {
            Self::RatioAtLeast(limit) | Self::RatioAtMost(limit) | Self::AtMost(limit) | Self::AtLeast(limit) => {
                Some(limit)
            }
            Self::None => None,
        }
    }
}

/// One thing that is measured.
pub struct Figure {
    /// Its name on the command line.
    pub name: &'static str,
    /// Of value and baseline.
    pub unit: &'static str,
    /// What it must be.
    pub bound: Bound,
    /// The limit that we want it to keep, if that is stricter than the bound's. Missing it fails nothing.
    pub aim: Option<f64>,
    /// Takes the measurement.
    pub measure: fn() -> LocalBoxFuture<'static, Result<Measured>>,
}

impl Figure {
    const fn aiming_at(mut self, aim: f64) -> Self {
        self.aim = Some(aim);
        self
    }
}

/// One figure; the last argument is an async function without arguments.
macro_rules! figure {
    ($name:literal, $unit:literal, $bound:expr, $measure:path) => {
        Figure { name: $name, unit: $unit, bound: $bound, aim: None, measure: || Box::pin($measure()) }
    };
}

/// One figure that `objects/figures.py` measures under the same name.
macro_rules! of_objects {
    ($name:literal, $unit:literal, $bound:expr) => {
        Figure {
            name: $name,
            unit: $unit,
            bound: $bound,
            aim: None,
            measure: || Box::pin(crate::clients::objects($name)),
        }
    };
}

/// One figure that `tests/system/up/lost_machines.py` measures under the same name.
macro_rules! of_lost_machines {
    ($name:literal, $unit:literal, $bound:expr) => {
        Figure {
            name: $name,
            unit: $unit,
            bound: $bound,
            aim: None,
            measure: || Box::pin(crate::clients::lost_machines($name)),
        }
    };
}

/// All, in the order in which they run.
pub const FIGURES: &[Figure] = &[
    of_objects!("deployed_write_vs_sql", "requests/s", Bound::RatioAtLeast(0.3)).aiming_at(0.55),
    of_objects!("deployed_keyed_write_vs_sql", "requests/s", Bound::RatioAtLeast(0.39)).aiming_at(0.65),
    of_objects!("deployed_write_vs_transaction", "requests/s", Bound::RatioAtLeast(0.72)).aiming_at(1.1),
    of_objects!("deployed_unkeyed_write_vs_transaction", "requests/s", Bound::None),
    of_objects!("deployed_hot_key_vs_transaction", "requests/s", Bound::None),
    of_objects!("table_write_vs_transaction", "requests/s", Bound::RatioAtLeast(1.2)),
    of_objects!("table_hot_key_vs_transaction", "requests/s", Bound::RatioAtLeast(3.0)),
    of_objects!("deployed_latency_vs_sql", "ms", Bound::RatioAtMost(3.0)).aiming_at(2.5),
    of_objects!("deployed_read_vs_sql", "requests/s", Bound::RatioAtLeast(0.37)).aiming_at(0.75),
    of_objects!("deployed_keyed_read_vs_sql", "requests/s", Bound::RatioAtLeast(0.95)).aiming_at(1.2),
    of_objects!("database_cpu_vs_upsert", "us", Bound::RatioAtMost(1.35)).aiming_at(1.1),
    of_objects!("pair_vs_hot_key", "requests/s", Bound::RatioAtLeast(0.4)),
    of_objects!("idle_sessions", "sessions", Bound::AtMost(12.0)),
    of_objects!("idle_statements_per_s", "statements/s", Bound::AtMost(25.0)),
    of_objects!("holder_rss_mib", "MiB", Bound::AtMost(48.0)).aiming_at(45.0),
    figure!("renewal_vs_state_cas_sqlite", "renewals/s", Bound::RatioAtLeast(20.0), renewals::against_state_cas),
    figure!("renewal_vs_bare_tonic", "renewals/s", Bound::RatioAtLeast(0.6), renewals::against_bare_tonic)
        .aiming_at(0.65),
    figure!("renewal_with_viewers", "renewals/s", Bound::RatioAtLeast(0.8), crate::viewers::renewals).aiming_at(0.95),
    figure!("renewal_tls_vs_plain", "renewals/s", Bound::RatioAtLeast(0.7), crate::tls::renewals).aiming_at(0.8),
    figure!("invocation_tls_vs_plain", "calls/s", Bound::RatioAtLeast(0.75), crate::tls::invocations),
    figure!("durable_writes_per_renewal", "writes/renewal", Bound::AtMost(0.0), renewals::durable_writes),
    figure!("plan_vs_counting", "us", Bound::RatioAtMost(5.0), placement::plan_against_counting),
    figure!("plan_by_load_ms", "ms", Bound::AtMost(40.0), placement::plan_by_load).aiming_at(20.0),
    figure!("plan_excess_moves", "moves", Bound::AtMost(0.0), placement::excess_moves),
    figure!("admission_ns", "ns", Bound::AtMost(100.0), admission::alone),
    figure!("admission_two_threads", "ns", Bound::RatioAtMost(1.3), admission::on_two_threads),
    figure!("enter_ns", "ns", Bound::AtMost(240.0), library::enter).aiming_at(150.0),
    figure!("handover_ms", "ms", Bound::AtMost(50.0), library::handover),
    figure!("warm_handover_ms", "ms", Bound::AtMost(50.0), library::warm_handover),
    figure!("reserve_ns", "ns", Bound::AtMost(240.0), quotas::reserve).aiming_at(100.0),
    figure!("reserve_two_threads", "ns", Bound::RatioAtMost(1.5), quotas::reserve_on_two_threads),
    figure!("quota_calls_per_1000", "calls", Bound::AtMost(9.0), quotas::calls),
    figure!("quota_use_of_limit", "served/allowed", Bound::AtLeast(0.9), quotas::use_of_limit).aiming_at(0.95),
    figure!("quota_quietest_refused", "refusals/call", Bound::AtMost(0.02), quotas::quietest_refused),
    figure!("quota_writes_per_steady_renewal", "writes/renewal", Bound::AtMost(0.0), quotas::steady_writes),
    figure!("register_per_s", "registrations/s", Bound::RatioAtLeast(0.25), requests::registrations).aiming_at(0.3),
    figure!("routing_table_per_s", "tables/s", Bound::RatioAtLeast(0.6), requests::routing_tables),
    figure!("port_open_ms", "ms", Bound::AtMost(60.0), processes::port_open).aiming_at(50.0),
    figure!("fenced_append_sqlite", "appends/s", Bound::RatioAtLeast(0.75), oplogs::fenced).aiming_at(0.9),
    figure!("fenced_append_postgres", "appends/s", Bound::RatioAtLeast(0.75), oplogs::fenced_postgres).aiming_at(0.9),
    figure!("fenced_append_redis", "appends/s", Bound::RatioAtLeast(0.7), oplogs::fenced_redis).aiming_at(0.85),
    figure!("grouped_append_vs_raw_sqlite", "appends/s", Bound::RatioAtLeast(0.8), oplogs::grouped_sqlite),
    figure!("grouped_append_postgres", "appends/s", Bound::RatioAtLeast(0.7), oplogs::grouped_postgres).aiming_at(0.8),
    figure!("grouped_append_redis", "appends/s", Bound::RatioAtLeast(0.8), oplogs::grouped_redis),
    figure!("recover_agents_per_s", "agents/s", Bound::RatioAtLeast(0.45), recovery::agents).aiming_at(0.5),
    figure!("replay_100k_ms", "ms", Bound::None, recovery::replay),
    figure!("manager_bytes_per_shard", "bytes", Bound::AtMost(70.0), memory::per_shard).aiming_at(64.0),
    figure!("manager_bytes_per_executor", "bytes", Bound::AtMost(2048.0), memory::per_executor),
    figure!("renewal_vs_state_cas_etcd", "renewals/s", Bound::RatioAtLeast(20.0), etcd::renewals_against_state_cas),
    figure!("etcd_revisions_per_10k_renewals", "revisions", Bound::AtMost(0.0), etcd::revisions),
    figure!("first_assignment_bytes", "bytes", Bound::RatioAtMost(1.5), etcd::assignment_bytes),
    figure!("first_assignment_time", "ms", Bound::RatioAtMost(2.2), etcd::assignment_time).aiming_at(2.0),
    figure!("failover_kill_s", "s", Bound::AtMost(3.0), failover::killed).aiming_at(2.5),
    figure!("failover_graceful_ms", "ms", Bound::AtMost(130.0), failover::stopped).aiming_at(100.0),
    figure!("postgres_failover_kill_s", "s", Bound::AtMost(1.0), failover::killed_on_postgres),
    figure!("postgres_failover_frozen_s", "s", Bound::AtMost(3.0), failover::frozen_on_postgres),
    figure!("push_p99_ms", "ms", Bound::AtMost(20.0), pushes::p99_beyond_bare),
    figure!("hold_crash_s", "s", Bound::AtMost(1.0), crate::clients::hold_crash),
    figure!("python_enter_us", "us", Bound::AtMost(6.0), crate::clients::python_enter).aiming_at(5.0),
    figure!("node_enter_us", "us", Bound::AtMost(6.0), crate::clients::node_enter).aiming_at(5.0),
    of_objects!("object_write_vs_upsert", "requests/s", Bound::RatioAtLeast(0.8)).aiming_at(1.0),
    of_objects!("object_write_vs_upsert_local", "requests/s", Bound::None),
    of_objects!("object_read_vs_select", "requests/s", Bound::RatioAtLeast(1.0)).aiming_at(1.3),
    of_objects!("object_memory_growth", "MiB", Bound::RatioAtMost(1.3)).aiming_at(1.2),
    of_objects!("alarm_late_ms", "ms", Bound::AtMost(500.0)),
    of_objects!("hot_key_vs_many", "requests/s", Bound::RatioAtLeast(0.7)),
    of_objects!("hot_key_vs_workerd", "requests/s", Bound::RatioAtLeast(1.5)),
    of_objects!("append_vs_workerd", "requests/s", Bound::RatioAtLeast(1.0)),
    of_objects!("append_cost_growth", "ms or kB", Bound::RatioAtMost(1.5)),
    of_objects!("call_vs_http", "calls/s", Bound::RatioAtLeast(1.0)),
    of_objects!("message_late_ms", "ms", Bound::AtMost(250.0)),
    of_objects!("follow_late_ms", "ms", Bound::AtMost(350.0)).aiming_at(250.0),
    of_objects!("task_vs_message", "tasks/s", Bound::RatioAtLeast(0.4)),
    of_objects!("task_late_ms", "ms", Bound::AtMost(650.0)).aiming_at(250.0),
    of_objects!("emit_vs_call", "items/s", Bound::RatioAtLeast(5.0)),
    of_objects!("streams_statements_per_item", "statements", Bound::AtMost(0.7)),
    of_objects!("streams_late_ms", "ms", Bound::None),
    of_objects!("objects_page_ms", "ms", Bound::AtMost(1000.0)),
    of_objects!("live_vs_workerd", "edits/s", Bound::RatioAtLeast(1.0)),
    of_objects!("live_lone_edit_vs_workerd", "edits/s", Bound::None),
    of_objects!("live_delay_vs_workerd", "ms", Bound::None),
    of_objects!("live_idle_statements", "statements", Bound::RatioAtMost(1.1)),
    of_objects!("live_memory_growth", "MiB", Bound::RatioAtMost(1.2)),
    of_objects!("updates_load_growth", "ms", Bound::RatioAtMost(2.3)).aiming_at(2.0),
    of_objects!("updates_rows_growth", "kB", Bound::RatioAtMost(3.0)),
    of_objects!("updates_written", "kB", Bound::RatioAtMost(8.0)),
    of_objects!("open_vs_hocuspocus", "ms", Bound::None),
    of_objects!("open_snapshot_vs_hocuspocus", "ms", Bound::None),
    of_objects!("flood_vs_capacity", "calls/s", Bound::RatioAtLeast(0.4)).aiming_at(0.5),
    of_objects!("sql_flood_vs_capacity", "calls/s", Bound::None),
    of_objects!("long_polls_vs_nginx", "ms", Bound::RatioAtMost(2.2)).aiming_at(2.0),
    figure!("forwarded_vs_nginx", "requests/s", Bound::RatioAtLeast(0.65), crate::nginx::forwarded).aiming_at(0.8),
    figure!("invocation_vs_nginx", "requests/s", Bound::RatioAtLeast(0.5), crate::nginx::invocations),
    figure!("tunnel_vs_direct", "calls/s", Bound::RatioAtLeast(0.75), crate::tunnels::against_direct).aiming_at(0.8),
    figure!("tunnel_p99_beside_bulk_ms", "ms", Bound::AtMost(10.0), crate::tunnels::p99_beside_bulk),
    figure!("tunnel_idle_kib", "KiB", Bound::AtMost(64.0), crate::tunnels::idle_memory),
    figure!("dev_rss_mib", "MiB", Bound::AtMost(150.0), processes::dev_resident),
    figure!("orphan_takeover_s", "s", Bound::AtMost(4.0), crate::clients::orphan_takeover),
    figure!("restart_takeover_s", "s", Bound::AtMost(5.0), crate::clients::restart_takeover),
    figure!("task_takeover_s", "s", Bound::AtMost(7.0), crate::clients::task_takeover).aiming_at(6.0),
    of_lost_machines!("lost_unit_s", "s", Bound::AtMost(10.0)),
    of_lost_machines!("lost_leader_s", "s", Bound::AtMost(14.0)),
    of_lost_machines!("lost_unit_short_lease_s", "s", Bound::AtMost(6.0)),
    of_lost_machines!("lost_leader_short_lease_s", "s", Bound::AtMost(10.0)),
    of_lost_machines!("shards_moved_by_stalls", "shards", Bound::AtMost(0.0)),
    figure!("up_rss_mib", "MiB", Bound::AtMost(100.0), crate::clients::up_resident),
    figure!("fleet_leases_lost", "leases", Bound::AtMost(0.0), fleet::leases_lost),
    figure!("first_renewal_vs_steady", "us", Bound::RatioAtMost(3.0), fleet::first_renewal),
    figure!("renewal_delay_by_status_ms", "ms", Bound::AtMost(10.0), fleet::status_delay),
    figure!("storm_leases_lost", "leases", Bound::AtMost(0.0), fleet::storm),
    figure!("witness_messages_while_granting", "messages", Bound::AtMost(0.0), crate::witnesses::messages),
    figure!("witness_writes_while_granting", "writes", Bound::AtMost(0.0), crate::witnesses::writes),
    figure!("ride_through_leases_lost", "leases", Bound::AtMost(0.0), crate::witnesses::leases_lost),
    figure!("change_cost_growth", "ms", Bound::RatioAtMost(2.0), changes::growth),
    figure!("restart_mb", "MB", Bound::AtMost(3.0), crowd::restart_mb),
    // It comes last, because it alone needs root.
    of_objects!("idle_cost_growth", "kB/s or ms/s", Bound::RatioAtMost(1.5)),
];

/// A figure and what came out.
pub struct Outcome {
    /// Which.
    pub figure: &'static Figure,
    /// What.
    pub measured: Measured,
}

/// Six significant digits are more than a measurement has.
fn rounded(number: f64) -> serde_json::Value {
    let digits = format!("{number:.5e}").parse().unwrap_or(number);
    // Not a number (0 / 0) becomes null.
    serde_json::Number::from_f64(digits).map_or(serde_json::Value::Null, serde_json::Value::Number)
}

impl Outcome {
    /// `{"name","value","unit","baseline","ratio","bound","aim","holds","languages"}`. What a figure lacks is null.
    pub fn line(&self) -> serde_json::Value {
        let Measured { value, baseline } = self.measured;
        serde_json::json!({
            "name": self.figure.name,
            "value": rounded(value),
            "unit": self.figure.unit,
            "baseline": rounded(baseline),
            "ratio": rounded(self.measured.ratio()),
            "bound": self.figure.bound.limit(),
            "aim": self.figure.aim,
            "holds": holds(self.figure.bound, self.measured),
            "languages": crate::clients::languages(self.figure.name),
        })
    }
}

/// Whether `measured` is what it must be.
pub fn holds(bound: Bound, measured: Measured) -> bool {
    match bound {
        Bound::RatioAtLeast(least) => measured.ratio() >= least,
        Bound::RatioAtMost(most) => measured.ratio() <= most,
        Bound::AtMost(most) => measured.value <= most,
        Bound::AtLeast(least) => measured.value >= least,
        Bound::None => true,
    }
}

/// For people.
pub fn summary(outcomes: &[Outcome]) -> String {
    let mut rows = table(&["figure", "value", "unit", "baseline", "ratio", "must be", "aim", ""]);
    for Outcome { figure, measured } in outcomes {
        let must = match figure.bound {
            Bound::RatioAtLeast(least) => format!("ratio >= {least}"),
            Bound::RatioAtMost(most) => format!("ratio <= {most}"),
            Bound::AtMost(most) => format!("value <= {most}"),
            Bound::AtLeast(least) => format!("value >= {least}"),
            Bound::None => "-".to_owned(),
        };
        rows.add_row([
            figure.name.to_owned(),
            format!("{:.2}", measured.value),
            figure.unit.to_owned(),
            format!("{:.2}", measured.baseline),
            format!("{:.3}", measured.ratio()),
            must,
            figure.aim.map_or_else(|| "-".to_owned(), |aim| aim.to_string()),
            if holds(figure.bound, *measured) { "pass".to_owned() } else { "FAIL".to_owned() },
        ]);
    }
    rows.to_string()
}
