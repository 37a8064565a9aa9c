//! Performs an agent's reservations, and ties them to the call that they are for.

use super::Agent;
use crate::agent_core::{Event, JobId};
use crate::quotas::{Attempt, Costs, Held};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use leasehold_model::Tick;
use leasehold_model::quota::Kind;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The quotas of the call under way.
#[derive(Default)]
pub(super) struct CallQuotas {
    /// Until when the call may wait for a quota. Dropping the sender ends the wait.
    deadline: Option<watch::Sender<Tick>>,
    /// What is reserved for a job, until it is passed to a decider.
    held: Option<(JobId, Held)>,
}

impl CallQuotas {
    /// Counts the reservations of `job` as used, because it has run or may have run.
    pub(super) fn spend(&mut self, job: JobId) {
        if let Some((_, mut held)) = self.held.take_if(|(reserved_for, _)| *reserved_for == job) {
            held.set_spent(true);
        }
    }
}

impl Agent {
    /// Reports to the core how much one attempt has used of capacity quotas. Rates and concurrency limits are left out.
    pub(super) fn count_charges(&mut self, mut used: BTreeMap<String, u64>, ctx: &mut Context<Self>) {
        used.retain(|resource, _| self.around.quotas.kind(resource) == Some(Kind::Capacity));
        if !used.is_empty() {
            self.step(Event::Charged(used), ctx);
        }
    }

    pub(super) fn reserve(&mut self, job: JobId, costs: Costs, ctx: &mut Context<Self>) {
        self.quotas.held = None;
        let reserver = self.around.quotas.clone();
        let who = self.identity.agent.to_string();
        let deadline = self.deadline();

        let reserving = async move { reserver.reserve(who, costs, deadline).await };
        ctx.spawn(reserving.into_actor(self).map(move |reserved, agent, ctx| {
            let outcome = match reserved {
                Ok(held) => {
                    agent.quotas.held = Some((job, held));
                    Ok(())
                }
                Err(failed) => Err(failed.refusal(&agent.identity.executor)),
            };
            agent.step(Event::Reserved(outcome), ctx);
        }));
    }

    /// Passes what is reserved for the running call on to its decider.
    pub(super) fn begin_attempt(&mut self) -> Arc<Attempt> {
        let held = self.quotas.held.take().filter(|(job, _)| Some(*job) == self.core.running_job());
        let held = held.map(|(_, held)| held).unwrap_or_default();
        Attempt::new(self.around.quotas.clone(), self.identity.agent.clone(), self.deadline(), held)
    }

    /// Runs after each step. Gives back what a refused call had reserved, and updates the deadline of a waiting call.
    pub(super) fn update_quotas(&mut self) {
        self.quotas.held.take_if(|(job, _)| Some(*job) != self.core.running_job());

        let Some(deadline) = &self.quotas.deadline else { return };
        match self.core.quota_deadline() {
            Some(until) => drop(deadline.send_if_modified(|known| std::mem::replace(known, until) != until)),
            None => self.quotas.deadline = None,
        }
    }

    /// A new deadline for a wait. [`Self::update_quotas`] sets its value before the wait first reads it.
    fn deadline(&mut self) -> watch::Receiver<Tick> {
        self.quotas.deadline.insert(watch::Sender::new(Tick::NEVER)).subscribe()
    }
}
