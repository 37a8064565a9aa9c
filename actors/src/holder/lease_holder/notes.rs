//! Turns the core's notes into log lines and metrics. A *note* says what has happened, since the core itself cannot log.
//!
//! The notes about the lease also reach the host, and a lapse is kept for the next report to the leader.

use super::{LeaseHolder, reporting};
use crate::holder::change_log::Change;
use crate::labels::{Outcome, Reason};
use leasehold_model::Tick;
use leasehold_model::holder::Note;
use std::time::Duration;

impl LeaseHolder {
    pub(super) fn note(&mut self, note: &Note) {
        let executor = self.core.life().executor;
        match note {
            Note::ShardGained { shard, epoch, revision } => {
                self.metrics.shards_gained.inc();
                self.changes.add(executor, Change::Gained(*revision), *shard, *epoch);
            }
            Note::ShardClosed { shard, epoch, revision, cause } => {
                let cause = cause.as_str();
                self.metrics.shards_closed.get_or_create(&Reason { reason: cause }).inc();
                self.changes.add(executor, Change::Closed(*revision, cause), *shard, *epoch);
            }
            Note::ShardSwept { shard, epoch } => self.changes.add(executor, Change::LetGo, *shard, *epoch),
            Note::DrainCutShort { left, needed } => self.log_short_drain(*left, *needed),
            Note::RecoveryDone { shards } => tracing::debug!(shards, %executor, "recovery done"),
            Note::LeaseLive { deadline } => {
                self.host.lease_live();
                let left_ms = self.left_ms(*deadline);
                tracing::info!(%executor, left_ms, "lease live");
            }
            Note::LeaseLapsed { deadline } => {
                self.metrics.lapses.inc();
                self.reporting.lapse = self.core.claim().map(|claim| reporting::Lapse {
                    at: *deadline,
                    shards: claim.shards,
                    told: false,
                });
                let late_ms = u64::try_from(self.clock.now().since(*deadline).as_millis()).unwrap_or(u64::MAX);
                tracing::warn!(%executor, late_ms, "lease lapsed: nothing is admitted until a manager grants again");
            }
            Note::RidingThrough { until } => {
                self.host.leader_missing();
                let left_ms = self.left_ms(*until);
                tracing::warn!(%executor, left_ms, "no leader grants: riding through on witnesses");
            }
            Note::RodeThrough => tracing::info!(%executor, "a leader grants again"),
            Note::Following { manager, before } => {
                let before = before.map(|before| before.to_string());
                tracing::info!(%executor, %manager, before, "a manager is followed");
            }
            Note::SetStale { revision, applied } => {
                tracing::debug!(%executor, revision = revision.0, applied = applied.0, "a granted set was overtaken by a newer one");
            }
            Note::PushApplied { revision } => {
                self.metrics.pushes.get_or_create(&Outcome { outcome: "applied" }).inc();
                tracing::debug!(%executor, revision = revision.0, "push applied");
            }
            Note::PushIgnored { manager, revision, why } => {
                let why = why.as_str();
                self.metrics.pushes.get_or_create(&Outcome { outcome: why }).inc();
                tracing::info!(%executor, %manager, revision = revision.0, why, "push not applied");
            }
            Note::AttemptFailed { failures, next, error } => {
                self.host.leader_missing();
                let left_ms = self.left_ms(self.core.deadline());
                let pause_ms = self.left_ms(*next);
                let managers = self.core.settings().managers.as_str();
                tracing::warn!(%executor, managers, failures, left_ms, pause_ms, %error, "a call to the manager failed");
            }
            Note::NotDeregistered { error } => {
                tracing::warn!(%executor, error, "could not deregister: any shards that it held wait for its lease to end");
            }
            Note::Unregistered { refusal } => {
                tracing::warn!(%executor, %refusal, "the registration is gone: everything is swept, a new life registers");
            }
            Note::WriteFenced { shard, held, recorded } => {
                self.metrics.fenced_writes.inc();
                let recorded = recorded.map(|epoch| epoch.get());
                tracing::warn!(shard = shard.0, held = held.get(), recorded, %executor, "storage fenced a write");
            }
        }
    }

    fn left_ms(&self, until: Tick) -> u64 {
        u64::try_from(until.since(self.clock.now()).as_millis()).unwrap_or(u64::MAX)
    }

    fn log_short_drain(&self, left: usize, needed: Option<Duration>) {
        let stop_drain = self.core.settings().stop_drain;
        let needed = needed.map_or_else(|| format!("more than {stop_drain:?}"), |it| format!("about {it:.1?}"));
        tracing::warn!(
            left,
            ?stop_drain,
            needed,
            "the drain ran out of time, and the rest moves cold; for a wholly warm drain, raise stop_drain to what it needed"
        );
    }
}
