//! Turns the core's notes into log lines and metrics.

use super::Leader;
use leasehold_model::ExecutorId;
use leasehold_model::leader::{Finding, Note};

/// The warning after this manager was paused. Its field `in_full` counts the executors that got a whole new lease,
/// because they had contacted the leader since the previous pause.
const STOOD_STILL: &str = "this manager stood still for more than half a lease (stopped, paused or starved of memory or CPU): \
    no lease ended meanwhile, and those of executors it had heard are taken as running in full from now";
const NOT_FOUND: &str = "this executor renews its lease, but does not answer at its address: callers will not reach it; \
    check executor.address, and what is between";
const EMPTIED: &str =
    "this executor is unreachable from every gateway; its shards go to others until it passes a probe";

impl Leader {
    fn name_and_address(&self, executor: ExecutorId) -> (Option<String>, Option<String>) {
        let row = self.core.state().executor(executor);
        (row.map(|row| row.name.to_string()), row.map(|row| row.address.to_string()))
    }

    fn warn_of(&self, executor: ExecutorId, what: &str) {
        let (name, address) = self.name_and_address(executor);
        tracing::warn!(%executor, name, address, "{what}");
    }

    fn found(&self, finding: &Finding) {
        match finding {
            Finding::MoveFailed(name, why) => {
                self.metrics.move_failed();
                tracing::warn!(%name, why, "a move failed; further moves to this executor pause");
            }
            Finding::Bad(shard) => {
                tracing::error!(
                    shard = shard.0,
                    "a bad shard: executors that load other shards refuse it; `shard-manager explain` gives their reasons"
                );
            }
            Finding::Suspects(shards) => {
                tracing::warn!(
                    shards,
                    "shards were loading in two crashes; they load one at a time, to find the cause"
                );
            }
            Finding::Parked(shard, by) => {
                tracing::error!(
                    shard = shard.0,
                    by,
                    "a shard is parked; mend its data or the code, then run `shard-manager unpark`"
                );
            }
            Finding::Silent(name) => {
                tracing::warn!(%name, "this executor did not answer before many shards were given away; it gets none until it renews");
            }
        }
    }

    fn lapsed(&self, executors: &[ExecutorId]) {
        self.metrics.lapsed(executors.len());
        for executor in executors {
            let (name, _) = self.name_and_address(*executor);
            tracing::warn!(%executor, name, "a lease has ended; its shards go to others");
        }
    }

    fn stays_away(&self, executor: ExecutorId) {
        let (name, address) = self.name_and_address(executor);
        tracing::warn!(%executor, name, address, "this executor reaches the witnesses but not the leader; they refuse it, and its shards go to others");
    }

    pub(super) fn note(&mut self, note: &Note) {
        match note {
            Note::ClaimMismatch(executor) => {
                self.metrics.mismatch();
                tracing::warn!(%executor, "a claim had to be corrected: pushes to this executor are not landing");
            }
            Note::Lapsed(executors) => self.lapsed(executors),
            Note::StaysAway(executor) => self.stays_away(*executor),
            Note::Reconciling(why) => tracing::warn!(why, "the store is on a later timeline"),
            Note::Reconciled => tracing::info!("no lease of the earlier timeline is left; shards move again"),
            Note::SwitchedOver => tracing::info!("the new timeline has all commits and all managers, so nothing waits"),
            Note::Outranked(why) => tracing::error!(why, "the store is on an earlier timeline; nothing is granted"),
            Note::WentBack(why) => tracing::warn!(why, "the store is on an earlier timeline"),
            Note::Passed { released, granted } => {
                self.metrics.passed("committed");
                tracing::debug!(released, granted, "a pass ended");
            }
            Note::PassFailed(why) => {
                self.metrics.passed("failed");
                if let Some(suppressed) = self.failed_passes.admit(self.clock.now()) {
                    tracing::warn!(why, suppressed, "a pass could not be committed; it will be tried again");
                }
            }
            Note::FloorRefused(executor, shard, floor) => {
                let shard = shard.0;
                let floor = floor.get();
                tracing::error!(%executor, shard, floor, "an epoch floor is out of range; check the oplog store");
            }
            Note::StoresDiffer(executor, other) => {
                tracing::error!(%executor, %other, "these executors keep oplogs in different stores: agents that move between them lose their state; give all executors one oplog.url");
            }
            Note::GatewayReaped(gateway, address) => {
                self.metrics.members().reaped.inc();
                tracing::warn!(%gateway, %address, "a silent gateway was removed; check that it runs and reaches the managers");
            }
            Note::ExpiryFailed(error) => {
                tracing::warn!(%error, "silent gateways or old departures could not be removed; the next check tries again");
            }
            Note::Displaced(executor, by) => {
                let (name, address) = self.name_and_address(*executor);
                tracing::warn!(%executor, name, address, %by, "a newer process has taken this executor's name, and it ends; if both are to run, give each its own (executor.name, or the option `name` of a library)");
            }
            Note::StaysDrained(executor) => {
                let (name, _) = self.name_and_address(*executor);
                tracing::warn!(%executor, name, "this executor's name was drained before it started, and stays so: it is given no shards until `shard-manager undrain` names it");
            }
            Note::NotFound(executor) => self.warn_of(*executor, NOT_FOUND),
            Note::Emptied(executor) => self.warn_of(*executor, EMPTIED),
            Note::Unreachable(executors) => self.metrics.unreachable(*executors),
            Note::Unheard(executor) => {
                tracing::warn!(%executor, "grants to this executor go unheard; it is granted no more");
            }
            Note::StoodStill { span, in_full } => {
                self.metrics.stood_still();
                let stood_still_ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
                let executors = self.core.state().executors().len();
                tracing::warn!(stood_still_ms, executors, in_full, "{STOOD_STILL}");
            }
            Note::Reported { executor, unfit, refusals } => {
                let (name, _) = self.name_and_address(*executor);
                tracing::info!(%executor, name, unfit, refusals, "a host reports what it cannot serve");
            }
            Note::Unable { unfit, refused } => self.metrics.unable(*unfit, *refused),
            Note::Moving { loading, preparing } => self.metrics.moving(*loading, *preparing),
            Note::SetAside { parked, bad } => self.metrics.set_aside(*parked, *bad),
            Note::Problems(listed) => self.metrics.problems(listed),
            Note::UndeclaredKind(sentence) => tracing::warn!("{sentence}"),
            Note::Found(finding) => self.found(finding),
            Note::QuotaRefused(resource, refusal) => {
                tracing::error!(%resource, %refusal, "a configured quota was not applied; correct the configuration");
            }
            Note::Settling => tracing::info!("the first executor registered; waiting for others before assigning"),
        }
    }
}
