//! The manager's metrics, in Prometheus' conventions. Their names are listed in docs/reference/metrics.md.

use super::gate::Gate;
use super::leader_gauge::LeaderGauge;
use super::member_metrics::MemberMetrics;
use super::not_served::NotServed;
use super::problem_metrics::ProblemMetrics;
use super::quota_metrics::QuotaMetrics;
use crate::supervision::{Kind, RestartCounter};
use leasehold_model::command::{Changes, Move};
use leasehold_model::problem::ProblemStatus;
use leasehold_model::state::ClusterState;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};
use std::sync::Arc;
use std::time::Duration;

/// The label for how a request, a write or a pass ended.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Outcome {
    outcome: &'static str,
}

/// The label for why a shard moved.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Cause {
    cause: &'static str,
}

/// The label for a shard's state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct State {
    state: &'static str,
}

/// The manager's metrics. It is cheap to clone, and clones share their values.
#[derive(Debug, Clone)]
pub struct ManagerMetrics(Arc<Metrics>);

#[derive(Debug, Clone)]
struct Metrics {
    is_leader: LeaderGauge,
    executors: Gauge,
    unfit: Gauge,
    unreachable: Gauge,
    refused: Gauge,
    parked: Gauge,
    bad: Gauge,
    loading: Gauge,
    preparing: Gauge,
    failed_moves: Counter,
    members: MemberMetrics,
    problems: ProblemMetrics,
    shards: Family<State, Gauge>,
    renewals: Family<Outcome, Counter>,
    registrations: Family<Outcome, Counter>,
    mismatches: Counter,
    reaped: Counter,
    standstills: Counter,
    moves: Family<Cause, Counter>,
    pushes: Family<Outcome, Counter>,
    not_served: NotServed,
    repairs: Counter,
    quotas: QuotaMetrics,
    commits: Family<Outcome, Counter>,
    commit_commands: Histogram,
    commit_seconds: Histogram,
    confirmations: Counter,
    passes: Family<Outcome, Counter>,
    restarts: RestartCounter,
}

impl ManagerMetrics {
    /// Registers every metric in `registry`.
    #[must_use]
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Metrics {
            is_leader: LeaderGauge::default(),
            executors: Gauge::default(),
            unfit: Gauge::default(),
            unreachable: Gauge::default(),
            refused: Gauge::default(),
            parked: Gauge::default(),
            bad: Gauge::default(),
            loading: Gauge::default(),
            preparing: Gauge::default(),
            failed_moves: Counter::default(),
            members: MemberMetrics::register(registry),
            problems: ProblemMetrics::register(registry),
            shards: Family::default(),
            renewals: Family::default(),
            registrations: Family::default(),
            mismatches: Counter::default(),
            reaped: Counter::default(),
            standstills: Counter::default(),
            moves: Family::default(),
            pushes: Family::default(),
            not_served: NotServed::default(),
            repairs: Counter::default(),
            quotas: QuotaMetrics::new(registry),
            commits: Family::default(),
            commit_commands: Histogram::new(exponential_buckets(1.0, 2.0, 12)),
            commit_seconds: Histogram::new(exponential_buckets(0.000_25, 2.0, 16)),
            confirmations: Counter::default(),
            passes: Family::default(),
            restarts: RestartCounter::default(),
        };

        let m = metrics.clone();
        registry.register("leasehold_is_leader", "1 while this process leads", m.is_leader);
        registry.register("leasehold_executors", "Registered executors", m.executors);
        registry.register("leasehold_unfit_executors", "Executors that say they can serve nothing", m.unfit);
        registry.register("leasehold_executors_unreachable", "Executors that a gateway cannot reach", m.unreachable);
        registry.register("leasehold_refused_shards", "Shards that every executor refuses", m.refused);
        registry.register("leasehold_shards_parked", "Shards that nobody may load until they are unparked", m.parked);
        registry.register("leasehold_shards_bad", "Shards refused by executors that load other shards", m.bad);
        registry.register("leasehold_loading_shards", "Shards that have an owner and are not served yet", m.loading);
        registry.register("leasehold_preparing_shards", "Shards that their next owner prepares", m.preparing);
        registry.register("leasehold_failed_moves", "Shards that a target failed to load or prepare", m.failed_moves);
        registry.register("leasehold_shards", "Shards by state: owned, releasing, unassigned", m.shards);
        registry.register("leasehold_renewals", "Renewals by outcome", m.renewals);
        registry.register("leasehold_registrations", "Registrations by outcome", m.registrations);
        registry.register("leasehold_claim_mismatches", "Claims that had to be corrected", m.mismatches);
        registry.register("leasehold_reaped_leases", "Executors removed because their lease ended", m.reaped);
        let stood_still = "Times this manager did nothing for more than half a lease";
        registry.register("leasehold_standstills", stood_still, m.standstills);
        registry.register(
            "leasehold_moves",
            "Moves by cause: assign, rebalance, released, deregistered, reaped, replaced, epoch_floor",
            m.moves,
        );
        let not_served = "Time in which shards were not served, by the executor that lost them";
        registry.register_with_unit("leasehold_not_served", not_served, Unit::Seconds, m.not_served.seconds);
        registry.register("leasehold_pushes", "Pushed assignments by outcome", m.pushes);
        registry.register("leasehold_push_repairs", "Pushes that had to be repeated", m.repairs);
        registry.register("leasehold_commits", "Writes to the store by outcome: applied, failed", m.commits);
        registry.register("leasehold_commit_commands", "Commands in one write to the store", m.commit_commands);
        registry.register_with_unit(
            "leasehold_commit",
            "Time of one write to the store",
            Unit::Seconds,
            m.commit_seconds,
        );
        registry.register("leasehold_leadership_confirmations", "Checks that this process leads", m.confirmations);
        registry.register("leasehold_passes", "Planning passes that wrote, by outcome", m.passes);
        m.restarts.register(registry, &[Kind::Leader, Kind::Persistence, Kind::ExecutorSession]);

        Self(Arc::new(metrics))
    }

    pub(super) fn leads(&self, leads: bool) {
        self.0.is_leader.set_running(leads);

        // What executors have reported holds for one leadership only, so these gauges start and end at zero.
        self.unable(0, 0);
        self.set_aside(0, 0);
        self.moving(0, 0);
        self.unreachable(0);
        self.problems(&[]);
        self.0.quotas.show(&[]);
    }

    pub(super) fn problems(&self, listed: &[ProblemStatus]) {
        self.0.problems.show(listed);
    }

    pub(super) fn set_aside(&self, parked: usize, bad: usize) {
        self.0.parked.set(i64::try_from(parked).unwrap_or(i64::MAX));
        self.0.bad.set(i64::try_from(bad).unwrap_or(i64::MAX));
    }

    pub(super) fn unreachable(&self, executors: usize) {
        self.0.unreachable.set(i64::try_from(executors).unwrap_or(i64::MAX));
    }

    pub(super) fn unable(&self, unfit: usize, refused: usize) {
        self.0.unfit.set(i64::try_from(unfit).unwrap_or(i64::MAX));
        self.0.refused.set(i64::try_from(refused).unwrap_or(i64::MAX));
    }

    pub(super) fn moving(&self, loading: usize, preparing: usize) {
        self.0.loading.set(i64::try_from(loading).unwrap_or(i64::MAX));
        self.0.preparing.set(i64::try_from(preparing).unwrap_or(i64::MAX));
    }

    pub(super) fn move_failed(&self) {
        self.0.failed_moves.inc();
    }

    /// This process counts as the leader only while `gate` is open.
    pub(super) fn leads_while(&self, gate: Gate) {
        self.0.is_leader.set_gate(gate);
    }

    pub(super) fn published(&self, state: &ClusterState, changes: &Changes) {
        let totals = state.totals();
        self.0.executors.set(i64::try_from(state.executors().len()).unwrap_or(i64::MAX));
        for (name, count) in
            [("owned", totals.owned), ("releasing", totals.releasing), ("unassigned", totals.unassigned)]
        {
            self.0.shards.get_or_create(&State { state: name }).set(i64::from(count));
        }
        for Move { cause, .. } in &changes.moves {
            self.0.moves.get_or_create(&Cause { cause: cause.as_str() }).inc();
        }
    }

    pub(super) fn renewed(&self, outcome: &'static str) {
        self.0.renewals.get_or_create(&Outcome { outcome }).inc();
    }

    pub(super) fn registered(&self, outcome: &'static str) {
        self.0.registrations.get_or_create(&Outcome { outcome }).inc();
    }

    pub(super) fn not_served(&self) -> &NotServed {
        &self.0.not_served
    }

    pub(super) fn members(&self) -> &MemberMetrics {
        &self.0.members
    }

    pub(super) fn quotas(&self) -> &QuotaMetrics {
        &self.0.quotas
    }

    pub(super) fn restarted(&self, kind: Kind) {
        self.0.restarts.of(kind).inc();
    }

    pub(super) fn mismatch(&self) {
        self.0.mismatches.inc();
    }

    pub(super) fn lapsed(&self, count: usize) {
        self.0.reaped.inc_by(count as u64);
    }

    pub(super) fn stood_still(&self) {
        self.0.standstills.inc();
    }

    pub(super) fn pushed(&self, outcome: &'static str) {
        self.0.pushes.get_or_create(&Outcome { outcome }).inc();
    }

    pub(super) fn repaired(&self) {
        self.0.repairs.inc();
    }

    pub(super) fn committed(&self, commands: usize, took: Duration) {
        self.0.commits.get_or_create(&Outcome { outcome: "applied" }).inc();
        #[allow(clippy::cast_precision_loss, reason = "a group is far smaller than 2^52")]
        self.0.commit_commands.observe(commands as f64);
        self.0.commit_seconds.observe(took.as_secs_f64());
    }

    pub(super) fn commit_failed(&self) {
        self.0.commits.get_or_create(&Outcome { outcome: "failed" }).inc();
    }

    pub(super) fn confirmed(&self) {
        self.0.confirmations.inc();
    }

    pub(super) fn passed(&self, outcome: &'static str) {
        self.0.passes.get_or_create(&Outcome { outcome }).inc();
    }
}
