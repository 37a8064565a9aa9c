//! Granting: the renewal path. Nothing here waits for a write (R6); one confirmation serves everyone who waited when it began (R7).

use super::leases::{Granted, Withheld};
use super::{Confirmation, Effect, Leader, Note, Reply, RequestId, Waiting};
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::ids::{ExecutorId, GrantSeq, LeaseKeyHash, ShardEpoch, ShardId};
use crate::protocol::{Grant, Renewal};
use crate::set::Claim;
use crate::time::Tick;

impl Leader {
    pub(super) fn on_renew(
        &mut self,
        now: Tick,
        request: RequestId,
        (renewal, key_hash): (Renewal, LeaseKeyHash),
        out: &mut Vec<Effect>,
    ) {
        let id = renewal.executor;
        let unknown = self.authenticated(id, key_hash).err();
        self.hear_timeline(renewal.timeline.filter(|_| unknown.is_none()), out);
        // An executor that only a later timeline knows must ride through, so it is not told that it is unknown.
        if let Some(refusal) = self.timeline_refusal().or(unknown) {
            return Self::refuse(request, refusal, out);
        }
        self.hear_program(id, &renewal.program);
        // It may have registered before `cluster.service` was set.
        if let Err(refusal) = self.settings.program.accept(&renewal.program) {
            return Self::refuse(request, refusal, out);
        }
        let unstored = self.hear_lease(now, &renewal);
        let catalog = self.hear_quotas(now, &renewal);
        self.hear_problems(&renewal);
        self.note_mismatch(now, id, &renewal.claim, out);
        let progressed = self.hear_progress(now, (id, Some(&renewal.claim)), renewal.progress, out);
        let released = self.hear_claim(now, id, &renewal.claim, out);
        let woke = self.planner.wake(id);
        if self.records.set_condition(id, renewal.condition)
            && let Some(other) = self.records.with_another_store(renewal.condition.oplog_store)
        {
            out.push(Effect::Note(Note::StoresDiffer(id, other)));
        }
        let floors = self.hear_floors(id, &renewal.epoch_floors, out);
        let reported = self.hear_report(id, renewal.report, out);
        self.await_confirmation(request, id, catalog, out);
        if unstored || released || woke || floors || reported || progressed {
            self.want_pass(now, out);
        }
    }

    /// R15: pushes to it are not landing. It claims something other than its newest set, or has long not applied that.
    ///
    /// Two claims look like it and are not. A shard that it lost and was given anew while the last agents of its older epoch stop is claimed at
    /// that epoch (R29). And one that has answered a push applies nothing before it is granted a lease by who pushes (R18): until then
    /// its claim names the manager before.
    fn note_mismatch(&self, now: Tick, id: ExecutorId, claim: &Claim, out: &mut Vec<Effect>) {
        let Some(record) = self.records.get(id) else { return };
        let fits = if claim.manager == self.manager && claim.applied >= record.changed {
            let mut owned = 0;
            let all_told = claim.shards.iter().all(|(shard, claimed)| {
                let Some(row) = self.state.shard(shard).filter(|row| row.state.executor() == Some(id)) else {
                    return false;
                };
                owned += usize::from(row.state.owner().is_some() && claimed <= row.epoch);
                true
            });
            all_told && owned == self.state.held_by(id).owned.len()
        } else {
            let follows_soon =
                claim.manager != self.manager && (record.follows_soon || record.kind == ExecutorKind::Follower);
            follows_soon || !record.lags(now, self.settings.lag_after())
        };
        if !fits && self.reconciliation.is_none() {
            out.push(Effect::Note(Note::ClaimMismatch(id)));
        }
    }

    /// R40: floors count only from the executor that was told the shard's present epoch.
    fn hear_floors(&mut self, id: ExecutorId, floors: &[(ShardId, ShardEpoch)], out: &mut Vec<Effect>) -> bool {
        let mut any = false;
        for (shard, floor) in floors {
            let Some(row) = self.state.shard(*shard) else { continue };
            if row.state.executor() != Some(id) || row.epoch > *floor {
                continue;
            }
            if *floor > ShardEpoch::GREATEST_FLOOR {
                out.push(Effect::Note(Note::FloorRefused(id, *shard, *floor)));
                continue;
            }
            self.pass.floor(*shard, *floor);
            any = true;
        }
        any
    }

    /// Takes in what a renewal says about its lease. Returns whether a pass has something to store.
    fn hear_lease(&mut self, now: Tick, renewal: &Renewal) -> bool {
        // A claim that names another manager has heard nothing of this one.
        let (id, follows) = (renewal.executor, renewal.claim.manager == self.manager);
        let heard = if follows { renewal.heard } else { GrantSeq(0) };
        self.leases.hear(now, id, heard, renewal.progress.as_ref().is_some_and(|progress| progress.lapsed));
        if let Some(reconciliation) = &mut self.reconciliation {
            reconciliation.hear(&self.state, renewal, follows);
        }
        self.leases.hear_witness_support(now, (&self.state, id), renewal.asks_witnesses, follows)
    }

    pub(super) fn await_confirmation(
        &mut self,
        request: RequestId,
        executor: ExecutorId,
        catalog: Option<u64>,
        out: &mut Vec<Effect>,
    ) {
        self.leases.await_confirmation(self.active, Waiting { request, executor, since: self.active, catalog }, out);
    }

    pub(super) fn on_confirmed(&mut self, now: Tick, confirmation: Confirmation, out: &mut Vec<Effect>) {
        let served = self.leases.end_confirmation(now);
        match confirmation {
            Confirmation::Leads => {
                served.into_iter().for_each(|waiting| self.grant(now, waiting, out));
                self.leases.confirm_if_awaited(now, out);
            }
            Confirmation::Lost(why) => {
                for Waiting { request, .. } in served {
                    Self::refuse(request, Refusal::LeadershipUnconfirmed { why: why.clone() }, out);
                }
                self.end(why, out);
            }
        }
    }

    fn grant(&mut self, now: Tick, waiting: Waiting, out: &mut Vec<Effect>) {
        let Waiting { request, executor: id, catalog, .. } = waiting;
        if let Some(refusal) = self.timeline_refusal() {
            return Self::refuse(request, refusal, out);
        }
        let Granted { ttl, seq, witnessing, deadline } = match self.leases.grant(now, &self.state, waiting) {
            Ok(granted) => granted,
            Err(Withheld::Reaping) => return,
            Err(Withheld::Unknown) => return Self::refuse(request, Refusal::UnknownExecutor, out),
            Err(Withheld::Superseded) => {
                let successor = self.state.executor(id).and_then(|row| self.state.named(&row.name));
                out.extend(successor.map(|(_, row)| Effect::Note(Note::Displaced(id, row.address.clone()))));
                return Self::refuse(request, Refusal::Superseded, out);
            }
            Err(Withheld::Unheard) => {
                out.push(Effect::Note(Note::Unheard(id)));
                return Self::refuse(request, Refusal::Unheard, out);
            }
        };
        if let Some(record) = self.records.get_mut(id) {
            record.heard_at = Some(now);
        }
        let quotas = catalog.and_then(|known| self.quotas.grant(now, &self.state, (id, seq), known));
        let (advice, keep_only, timeline) = (self.advice_for(id), self.reconciliation.is_some(), self.guard.own());
        let retries = self.retries_for(id);
        let grant = Grant { set: self.set_of(id), ttl, seq, quotas, advice, retries, witnessing, keep_only, timeline };
        self.planner.note_sent(id, grant.set.revision);
        out.push(Effect::Reply(request, Reply::Granted(grant)));
        self.arm(deadline, out);
    }
}
