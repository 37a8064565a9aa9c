//! Connects the leader to the quota allocator.
//!
//! The allocator decides who gets how much of each quota. This module passes requests and renewals to it, and turns its
//! decisions into replies and writes.

use super::{Effect, Leader, Purpose, Reply, RequestId};
use crate::command::Command;
use crate::ids::{ExecutorId, InvalidValue};
use crate::message::Push;
use crate::protocol::Renewal;
use crate::quota::allocator::Handling;
use crate::quota::{QuotaChange, QuotaCommand, ReservationRequest, ResourceName, ResourceStatus};
use crate::time::Tick;

impl Leader {
    /// Every resource that is not removed, without the list of who holds how much.
    #[must_use]
    pub fn list_quotas(&self, now: Tick) -> Vec<ResourceStatus> {
        self.quotas.list(now, &self.state)
    }

    /// One resource, with the list of who holds how much.
    ///
    /// # Errors
    /// If no resource has that name.
    pub fn explain_quota(&self, now: Tick, name: &ResourceName) -> Result<ResourceStatus, InvalidValue> {
        self.quotas.explain(now, &self.state, name)
    }

    pub(super) fn change_quota(&mut self, now: Tick, request: RequestId, change: QuotaChange, out: &mut Vec<Effect>) {
        let command = QuotaCommand::Change(change, self.quotas.utc_ms(now));
        self.commit(Purpose::Answer(request), vec![Command::Quota(command)], out);
    }

    pub(super) fn on_reserve(
        &mut self,
        now: Tick,
        request: RequestId,
        asked: ReservationRequest,
        out: &mut Vec<Effect>,
    ) {
        let name = asked.resource.clone();
        match self.quotas.ask(now, &self.state, request, asked) {
            Handling::Waits => {}
            Handling::Reply(reply) => out.push(Effect::Reply(request, reply)),
            Handling::Commit(id, command) => {
                self.commit(Purpose::Reservation(request, name, id), vec![Command::Quota(command)], out);
            }
        }
    }

    pub(super) fn quota_written(
        &mut self,
        now: Tick,
        name: ResourceName,
        failure: Option<&str>,
        out: &mut Vec<Effect>,
    ) {
        reply_to_all(self.quotas.written(now, &self.state, name, failure), out);
    }

    /// Passes on the quota report in a renewal, if it has one. Returns the version of the executor's catalog of quotas.
    pub(super) fn hear_quotas(&mut self, now: Tick, renewal: &Renewal) -> Option<u64> {
        let report = renewal.quotas.as_ref()?;
        let follows = renewal.claim.manager == self.manager;
        self.quotas.hear(now, &self.state, renewal.executor, follows.then_some(renewal.heard), report);
        Some(report.catalog_version)
    }

    /// The commands that store the last reported quota totals of `executors`, followed by `removal`, which removes
    /// those executors.
    pub(super) fn after_last_totals(&self, executors: &[ExecutorId], removal: Command) -> Vec<Command> {
        self.quotas.last_totals(executors).into_iter().map(Command::Quota).chain([removal]).collect()
    }

    /// Prepares quotas for a change of leader. Waiting callers are refused with `NotLeader`, and the tokens and debt of
    /// each rate are stored for the next leader.
    pub(super) fn hand_over_quotas(&mut self, now: Tick, out: &mut Vec<Effect>) {
        reply_to_all(self.quotas.dismiss_waiting(), out);
        for (name, command) in self.quotas.stop(now) {
            self.commit(Purpose::Quota(name), vec![Command::Quota(command)], out);
        }
    }

    /// Carries out the allocator's decisions. Runs at the end of every step.
    pub(super) fn plan_quotas(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let actions = self.quotas.plan(now, &self.state);
        reply_to_all(actions.replies, out);
        for (name, commands) in actions.writes {
            self.commit(Purpose::Quota(name), commands.into_iter().map(Command::Quota).collect(), out);
        }
        for executor in actions.hints {
            if let Some(row) = self.state.executor(executor) {
                out.push(Effect::Hint(Push { executor, key_hash: row.key_hash, set: self.set_of(executor) }));
            }
        }
        self.set_timer(self.quotas.next_wake(), out);
    }
}

pub(super) fn reply_to_all(replies: Vec<(RequestId, Reply)>, out: &mut Vec<Effect>) {
    out.extend(replies.into_iter().map(|(request, reply)| Effect::Reply(request, reply)));
}
