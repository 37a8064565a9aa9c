//! Granting: the renewal path. Nothing here waits for a write (R6); one confirmation serves everyone who waited when it began (R7).

use super::records::Phase;
use super::{Confirmation, Effect, Leader, Note, Reply, RequestId, Waiting};
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::ids::{ExecutorId, GrantSeq, LeaseKeyHash, ShardEpoch, ShardId};
use crate::lease::granter_deadline;
use crate::protocol::{Grant, Renewal};
use crate::set::Claim;
use crate::state::Executor;
use crate::time::{Tick, Ttl};
use std::collections::BTreeSet;

impl Leader {
    pub(super) fn on_renew(
        &mut self,
        now: Tick,
        request: RequestId,
        (renewal, key_hash): (Renewal, LeaseKeyHash),
        out: &mut Vec<Effect>,
    ) {
        let id = renewal.executor;
        if let Err(refusal) = self.authenticated(id, key_hash) {
            return Self::refuse(request, refusal, out);
        }
        self.hear_program(id, &renewal.program);
        // It may have registered before `cluster.service` was set.
        if let Err(refusal) = self.settings.program.accept(&renewal.program) {
            return Self::refuse(request, refusal, out);
        }
        let catalog = self.hear_quotas(now, &renewal);
        self.note_mismatch(now, id, &renewal.claim, out);
        let progressed = self.hear_progress(now, (id, Some(&renewal.claim)), renewal.progress, out);
        let released = self.hear_claim(now, id, &renewal.claim, out);
        let Some(record) = self.records.get_mut(id) else {
            return Self::refuse(request, Refusal::UnknownExecutor, out);
        };
        // A claim that names another manager has heard nothing of this one.
        let heard = if renewal.claim.manager == self.manager { renewal.heard } else { GrantSeq(0) };
        if record.unheard.is_some_and(|(seq, _)| heard >= seq) {
            record.unheard = None;
        }
        let woke = self.planner.wake(id);
        if self.records.set_condition(id, renewal.condition)
            && let Some(other) = self.records.with_another_store(renewal.condition.oplog_store)
        {
            out.push(Effect::Note(Note::StoresDiffer(id, other)));
        }
        let floors = self.hear_floors(id, &renewal.epoch_floors, out);
        let reported = self.hear_report(id, renewal.report, out);
        self.await_confirmation(request, id, catalog, out);
        if released || woke || floors || reported || progressed {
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
        if !fits {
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

    /// A grant waits for a confirmation that begins after its request arrived.
    pub(super) fn await_confirmation(
        &mut self,
        request: RequestId,
        executor: ExecutorId,
        catalog: Option<u64>,
        out: &mut Vec<Effect>,
    ) {
        self.go_on_waiting(Waiting { request, executor, since: self.active, catalog }, out);
    }

    pub(super) fn go_on_waiting(&mut self, waiting: Waiting, out: &mut Vec<Effect>) {
        self.waiting.push(waiting);
        self.confirm_if_idle(out);
    }

    /// Begins a confirmation for whoever waits, if anybody does, unless one is under way.
    pub(super) fn confirm_now(&mut self, out: &mut Vec<Effect>) {
        if self.confirming.is_none() {
            self.confirming = Some(std::mem::take(&mut self.waiting));
            out.push(Effect::Confirm);
        }
    }

    fn confirm_if_idle(&mut self, out: &mut Vec<Effect>) {
        if !self.waiting.is_empty() {
            self.confirm_now(out);
        }
    }

    pub(super) fn on_confirmed(&mut self, now: Tick, confirmation: Confirmation, out: &mut Vec<Effect>) {
        match confirmation {
            Confirmation::Leads => {
                for waiting in self.confirming.take().unwrap_or_default() {
                    self.grant(now, waiting, out);
                }
                self.confirm_if_idle(out);
            }
            Confirmation::Lost(why) => {
                for Waiting { request, .. } in self.confirming.take().unwrap_or_default() {
                    Self::refuse(request, Refusal::LeadershipUnconfirmed { why: why.clone() }, out);
                }
                self.end(why, out);
            }
        }
    }

    /// Who has asked for a grant and lacks only the store's answer. Whoever would be refused is not among them: it could put its end off
    /// by asking (L1).
    pub(super) fn asking(&self, now: Tick) -> BTreeSet<ExecutorId> {
        let waiting = self.waiting.iter().chain(self.confirming.iter().flatten()).map(|waiting| waiting.executor);
        let grantable = |id: &ExecutorId| {
            let (row, record) = (self.state.executor(*id), self.records.get(*id));
            row.zip(record).is_some_and(|(row, record)| !row.superseded && !record.is_deaf(now, self.ttl(row)))
        };
        waiting.filter(grantable).collect()
    }

    /// R6: never longer than what is stored.
    fn ttl(&self, row: &Executor) -> Ttl {
        self.settings.lease.min(row.lease_length)
    }

    /// R5: the deadline is moved, never back, before the answer leaves. R6: never longer than what is stored. R46: not to one that cannot hear.
    fn grant(&mut self, now: Tick, waiting: Waiting, out: &mut Vec<Effect>) {
        let Waiting { request, executor: id, since, catalog } = waiting;
        let late = now.since(since) >= self.settings.lag_after();
        let row = self.state.executor(id).map(|row| (row, self.ttl(row)));
        let (Some((row, ttl)), Some(record)) = (row, self.records.get_mut(id)) else {
            return Self::refuse(request, Refusal::UnknownExecutor, out);
        };
        if row.superseded {
            let successor = self.state.named(&row.name).map(|(_, successor)| successor.address.clone());
            out.extend(successor.map(|address| Effect::Note(Note::Displaced(id, address))));
            return Self::refuse(request, Refusal::Superseded, out);
        }
        if let Phase::Reaping(parked) = &mut record.phase {
            return parked.push(waiting);
        }
        if record.is_deaf(now, ttl) {
            out.push(Effect::Note(Note::Unheard(id)));
            return Self::refuse(request, Refusal::Unheard, out);
        }
        record.heard_at = Some(now);
        let deadline = granter_deadline(record.deadline(), now, ttl);
        record.granted = record.granted.next();
        if late {
            // Its caller has given up on it, most likely: that nobody hears it says nothing, nor does what was before (L2).
            record.unheard = record.unheard.map(|(seq, _)| (seq, now));
        } else {
            record.unheard.get_or_insert((record.granted, now));
        }
        let seq = record.granted;
        self.records.set_deadline(id, deadline);
        let quotas = catalog.and_then(|known| self.quotas.grant(now, &self.state, (id, seq), known));
        let grant = Grant { set: self.set_of(id), ttl, seq, quotas, advice: self.advice_for(id) };
        out.push(Effect::Reply(request, Reply::Granted(grant)));
        self.arm(deadline, out);
    }
}
