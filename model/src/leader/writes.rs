//! The leader's writes to the store: why each is made, and what follows when it ends.

use super::reconciliation::Reconciliation;
use super::{BatchId, CommitFailure, Committed, Effect, Leader, Note, Reply, RequestId, gateways};
use crate::command::{Command, Outcome};
use crate::error::Refusal;
use crate::ids::{Address, ExecutorId, GatewayId};
use crate::protocol::Registration;
use crate::quota::{ReservationId, ResourceName};
use crate::steering;
use crate::time::Tick;
use std::sync::Arc;

/// Why a batch of commands is being written. This decides what the leader does when the write ends.
#[derive(Debug, Clone, Hash)]
pub(super) enum Purpose {
    Register(RequestId, Box<Registration>),
    /// The request needs no answer but "done".
    Answer(RequestId),
    Steer(RequestId, Box<steering::Request>),
    Gateway(RequestId, gateways::Answer),
    /// Ends the leases of these gateways, and purges old tunnel records.
    Expiry(Vec<(GatewayId, Address)>),
    Reap(Vec<ExecutorId>),
    Quota(ResourceName),
    Reservation(RequestId, ResourceName, ReservationId),
    Pass {
        released: usize,
        granted: usize,
    },
}

impl Purpose {
    /// The request that waits for the outcome of the write, if any.
    pub const fn request(&self) -> Option<RequestId> {
        match self {
            Self::Register(request, _)
            | Self::Answer(request)
            | Self::Steer(request, _)
            | Self::Gateway(request, _)
            | Self::Reservation(request, ..) => Some(*request),
            Self::Expiry(_) | Self::Quota(_) | Self::Reap(_) | Self::Pass { .. } => None,
        }
    }
}

impl Leader {
    /// Asks the shell to write `commands`. The outcome comes back to [`Self::on_commit_ended`].
    pub(super) fn commit(&mut self, purpose: Purpose, mut commands: Vec<Command>, out: &mut Vec<Effect>) {
        commands.extend(self.reconciliation.as_ref().and_then(Reconciliation::fork).map(Command::SetFork));

        let batch = BatchId(self.next_batch);
        self.next_batch += 1;
        self.batches.insert(batch, purpose);
        out.push(Effect::Commit { batch, commands });
    }

    pub(super) fn on_commit_ended(
        &mut self,
        now: Tick,
        batch: BatchId,
        result: Result<Committed, CommitFailure>,
        out: &mut Vec<Effect>,
    ) {
        let Some(purpose) = self.batches.remove(&batch) else { return };
        if let Purpose::Register(_, registration) = &purpose {
            self.registrations.written(registration);
        }

        match result {
            Ok(committed) => {
                self.pass.refused = None;
                self.adopt(now, &committed, out);
                self.after_commit(now, purpose, &committed.results, out);
            }
            Err(CommitFailure::Unavailable(why)) => self.after_failure(now, purpose, why, out),
            Err(CommitFailure::Lost(why)) => {
                // Put the batch back, so that its caller is told that the outcome is unknown.
                self.batches.insert(batch, purpose);
                self.end(why, out);
            }
        }
    }

    /// Handles a successful write according to its `purpose`. Single commands in it may still have been refused, as
    /// `results` shows.
    fn after_commit(
        &mut self,
        now: Tick,
        purpose: Purpose,
        results: &[Result<Outcome, Refusal>],
        out: &mut Vec<Effect>,
    ) {
        let refusal = results.iter().find_map(|result| result.clone().err());
        match (purpose, refusal) {
            (
                Purpose::Register(request, ..)
                | Purpose::Answer(request)
                | Purpose::Steer(request, _)
                | Purpose::Gateway(request, _)
                | Purpose::Reservation(request, ..),
                Some(refusal),
            ) => {
                Self::refuse(request, refusal, out);
            }
            (Purpose::Register(request, registration), None) => {
                let id = registration.executor;
                if results.contains(&Ok(Outcome::Changed)) && self.state.executor(id).is_some_and(|row| row.draining) {
                    out.push(Effect::Note(Note::StaysDrained(id)));
                }
                self.registered(now, request, *registration, out);
            }
            (Purpose::Steer(request, asked), None) => {
                out.push(Effect::Reply(request, Reply::Done));
                self.steered(now, *asked, out);
            }
            (Purpose::Answer(request), None) => {
                out.push(Effect::Reply(request, Reply::Done));
                self.want_pass(now, out);
            }
            (Purpose::Gateway(request, answer), None) => {
                self.answer_gateway(now, request, answer, out);
                self.want_pass(now, out);
            }
            (Purpose::Expiry(reaped), refusal) => {
                self.expired(refusal.map_or(Ok(reaped), Err), out);
                self.want_pass(now, out);
            }
            (Purpose::Quota(name), refusal) => {
                if let Some(refusal) = refusal {
                    out.push(Effect::Note(Note::QuotaRefused(name.clone(), refusal)));
                }
                self.quota_written(now, name, None, out);
            }
            (Purpose::Reservation(request, name, id), None) => {
                let state = self.quotas.reservation(now, &self.state, &name, id);
                out.push(Effect::Reply(request, Reply::Reservation(state)));
            }
            (Purpose::Reap(_), _) => self.plan(now, out),
            (Purpose::Pass { released, granted }, _) => self.passed(now, released, granted, out),
        }
    }

    /// Handles a failed write according to its `purpose`. It is certain that nothing was stored.
    fn after_failure(&mut self, now: Tick, purpose: Purpose, why: String, out: &mut Vec<Effect>) {
        match purpose {
            Purpose::Register(request, ..)
            | Purpose::Answer(request)
            | Purpose::Steer(request, _)
            | Purpose::Gateway(request, _)
            | Purpose::Reservation(request, ..) => {
                // The caller is told that nothing was done, so only the caller may repeat the request.
                self.pass.refused = Some((now, why.clone()));
                Self::refuse(request, Refusal::StoreUnavailable { why }, out);
            }
            Purpose::Expiry(_) => {
                self.pass.refused = Some((now, why.clone()));
                self.expired(Err(Refusal::StoreUnavailable { why }), out);
            }
            Purpose::Quota(name) => {
                self.quota_written(now, name, Some(&why), out);
                self.pass.refused = Some((now, why));
            }
            Purpose::Reap(ids) => {
                self.leases.cancel_reaping(now, &ids, out);
                self.retry_pass(now, why, out);
            }
            Purpose::Pass { .. } => self.retry_pass(now, why, out),
        }
    }

    /// Moves to a newer committed state, and tells the executors whose sets it has changed.
    ///
    /// A changed set is announced only from here, so no executor hears of an assignment that is not stored (S4).
    fn adopt(&mut self, now: Tick, committed: &Committed, out: &mut Vec<Effect>) {
        if committed.state.revision <= self.state.revision {
            return;
        }

        // These parts compare the new state with the old one.
        self.track_missing(now, &committed.state, &committed.changes);
        self.failures.record(&self.records, committed.state.revision, &committed.changes);
        self.handovers.record(now, &self.state, &committed.changes.moves);
        self.quotas.adopt(now, &self.state, &committed.state, &committed.changes.removed);
        self.with_planner(now, None, |planner, input| planner.committed(input, &committed.state, &committed.changes));

        let before = std::mem::replace(&mut self.state, Arc::clone(&committed.state));
        let changes = &committed.changes;
        self.pass.observe(changes);
        if self.reconciliation.as_ref().is_some_and(|it| self.state.has_stored(it.timeline())) {
            self.reconciliation = None;
            out.push(Effect::Note(Note::Reconciled));
            self.want_pass(now, out);
        }
        self.note_moving(out);

        for (id, ..) in self.state.members().tunnels.changes_since(&before.members().tunnels) {
            self.planner.touch(*id);
            if !self.state.lacks_tunnel(*id) {
                self.records.gone.remove(id);
            }
        }
        for id in changes.removed.iter() {
            self.leave(*id, out);
        }
        for (id, row) in changes.executors.iter() {
            self.enter(*id, row, now, out);
        }
        self.observe_gateways(now);

        out.push(Effect::Publish(Arc::clone(&self.state), Arc::clone(changes)));
        if !changes.shards.is_empty() {
            for id in changes.touched.iter() {
                self.push_set(*id, now, out);
            }
        }
    }
}
