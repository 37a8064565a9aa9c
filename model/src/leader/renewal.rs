//! Answers the renewals of leases.
//!
//! A renewal never waits for a write, so a slow store or a long pass costs no executor its lease. It waits only until
//! the store has confirmed that this manager still leads. A renewal also carries all that its executor has to report,
//! which is passed on from here to the other parts of the leader.

use super::leases::{Granted, Withheld};
use super::{Confirmation, Effect, Leader, Note, Reply, RequestId, Waiting};
use crate::error::Refusal;
use crate::follow::ExecutorKind;
use crate::ids::{ExecutorId, GrantSeq, LeaseKeyHash, ShardEpoch, ShardId};
use crate::lease::renewal_interval;
use crate::protocol::{Grant, Renewal};
use crate::set::Claim;
use crate::time::Tick;

impl Leader {
    /// Records what a renewal reports, and queues it for a grant.
    pub(super) fn on_renew(
        &mut self,
        now: Tick,
        request: RequestId,
        renewal: Renewal,
        key_hash: LeaseKeyHash,
        out: &mut Vec<Effect>,
    ) {
        let id = renewal.executor;
        let auth_refusal = self.authenticated(id, key_hash).err();
        if auth_refusal.is_none() {
            self.hear_timeline(renewal.timeline, out);
        }
        // A refusal because of the timeline takes precedence. An executor that registered on a later timeline is
        // unknown in this store. If it were told so, it would drop its shards, although it should keep them with the
        // witnesses' help.
        if let Some(refusal) = self.timeline_refusal().or(auth_refusal) {
            return Self::refuse(request, refusal, out);
        }

        self.hear_program(id, &renewal.program);
        // The executor may have registered before `cluster.service` was set, or with an older leader.
        if let Err(refusal) = self.settings.program.accept(&renewal.program) {
            return Self::refuse(request, refusal, out);
        }

        let lengths_changed = self.hear_lease(now, &renewal);
        let catalog = self.hear_quotas(now, &renewal);
        self.hear_problems(&renewal);
        self.note_mismatch(now, id, &renewal.claim, out);
        let progressed = self.hear_progress(now, id, Some(&renewal.claim), renewal.progress, out);
        let released = self.hear_claim(now, id, &renewal.claim, out);
        let was_passed_over = self.planner.wake(id);
        if self.records.set_condition(id, renewal.condition)
            && let Some(other) = self.records.with_another_store(renewal.condition.oplog_store)
        {
            out.push(Effect::Note(Note::StoresDiffer(id, other)));
        }
        let has_floors = self.hear_floors(id, &renewal.epoch_floors, out);
        let reported = self.hear_report(id, renewal.report, out);

        self.await_confirmation(request, id, catalog, out);
        if lengths_changed || released || was_passed_over || has_floors || reported || progressed {
            self.want_pass(now, out);
        }
    }

    /// Emits a note if `claim` suggests that pushes do not reach the executor (R15). That is so if its shards differ
    /// from its newest set, or if it is late in applying that set.
    fn note_mismatch(&self, now: Tick, id: ExecutorId, claim: &Claim, out: &mut Vec<Effect>) {
        let Some(record) = self.records.get(id) else { return };
        let follows = claim.manager == self.manager;

        let fits = if follows && claim.applied >= record.changed {
            self.matches_state(id, claim)
        } else {
            // An executor applies a new leader's pushes only after that leader has granted it a lease. Until then its
            // claim names the previous leader, although the pushes may reach it.
            let follows_soon = !follows && (record.follows_soon || record.kind == ExecutorKind::Follower);
            follows_soon || !record.lags(now, self.settings.lag_after())
        };
        if !fits && self.reconciliation.is_none() {
            out.push(Effect::Note(Note::ClaimMismatch(id)));
        }
    }

    /// Whether `claim` has every shard that `id` owns, and no others but those that it is releasing.
    fn matches_state(&self, id: ExecutorId, claim: &Claim) -> bool {
        let mut owned = 0;
        for (shard, claimed_epoch) in claim.shards.iter() {
            let Some(row) = self.state.shard(shard) else { return false };
            if row.state.executor() != Some(id) {
                return false;
            }
            // An older epoch matches too. If a shard returns to an executor, that executor claims the old epoch until
            // the agents of that epoch have stopped.
            if row.state.owner().is_some() && claimed_epoch <= row.epoch {
                owned += 1;
            }
        }
        owned == self.state.held_by(id).owned.len()
    }

    /// Records *floors*: epochs that are already used, so that a shard needs a higher one (R40). Returns whether any
    /// counts.
    ///
    /// A floor counts only if it comes from the shard's own executor, and is not below the shard's present epoch.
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

    /// Records what a renewal says about its lease. Returns whether a pass has something to store.
    fn hear_lease(&mut self, now: Tick, renewal: &Renewal) -> bool {
        let id = renewal.executor;
        // An executor whose claim names another manager has received no grant from this one.
        let follows = renewal.claim.manager == self.manager;
        let heard = if follows { renewal.heard } else { GrantSeq(0) };
        let reports_lapse = renewal.progress.as_ref().is_some_and(|progress| progress.lapsed);
        self.leases.hear(now, id, heard, reports_lapse);

        if let Some(reconciliation) = &mut self.reconciliation {
            reconciliation.hear(&self.state, renewal, follows);
        }
        self.leases.hear_witness_support(now, &self.state, id, renewal.asks_witnesses, follows)
    }

    /// Queues a request for a grant until the store has confirmed the leadership.
    pub(super) fn await_confirmation(
        &mut self,
        request: RequestId,
        executor: ExecutorId,
        catalog: Option<u64>,
        out: &mut Vec<Effect>,
    ) {
        self.leases.await_confirmation(self.active, Waiting { request, executor, since: self.active, catalog }, out);
    }

    /// Answers the requests that waited for this confirmation.
    pub(super) fn on_confirmed(&mut self, now: Tick, confirmation: Confirmation, out: &mut Vec<Effect>) {
        let served = self.leases.end_confirmation(now);
        match confirmation {
            Confirmation::Leads => {
                for waiting in served {
                    self.grant(now, waiting, out);
                }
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

    /// Answers a request whose confirmation has come, with a grant or a refusal.
    fn grant(&mut self, now: Tick, waiting: Waiting, out: &mut Vec<Effect>) {
        let Waiting { request, executor: id, catalog, .. } = waiting;
        if let Some(refusal) = self.timeline_refusal() {
            return Self::refuse(request, refusal, out);
        }

        let Granted { ttl, seq, witnessing, deadline } = match self.leases.grant(now, &self.state, waiting) {
            Ok(granted) => granted,
            // The request is answered when the write that removes its executor has ended.
            Err(Withheld::Reaping) => return,
            Err(Withheld::Unknown) => return Self::refuse(request, Refusal::UnknownExecutor, out),
            Err(Withheld::Superseded) => {
                let successor = self.state.executor(id).and_then(|row| self.state.named(&row.name));
                if let Some((_, row)) = successor {
                    out.push(Effect::Note(Note::Displaced(id, row.address.clone())));
                }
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

        let quotas = catalog.and_then(|known| self.quotas.grant(now, &self.state, id, seq, known));
        let grant = Grant {
            set: self.set_of(id),
            ttl,
            renew_after: Some(renewal_interval(self.state.executors().len())),
            seq,
            quotas,
            advice: self.advice_for(id),
            retries: self.retries_for(id),
            witnessing,
            keep_only: self.reconciliation.is_some(),
            timeline: self.guard.own(),
        };
        self.planner.note_sent(id, grant.set.revision);
        out.push(Effect::Reply(request, Reply::Granted(grant)));
        self.arm(deadline, out);
    }
}
