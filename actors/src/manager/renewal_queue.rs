//! Gathers renewals for the `Leader`. Waking its thread for each one would cost more than deciding on it.

use super::LEADER_MAILBOX;
use super::leader::{GrantReply, Leader};
use actix::prelude::*;
use leasehold_model::error::Refusal;
use leasehold_model::poison::abort_or_recover;
use leasehold_model::protocol::Renewal;
use std::sync::{Arc, Mutex, MutexGuard};

type Queued = Vec<(Renewal, GrantReply)>;

/// The renewals that the leader has not taken yet: at most [`LEADER_MAILBOX`].
#[derive(Clone, Default)]
pub(super) struct RenewalQueue(Arc<Mutex<Queued>>);

impl RenewalQueue {
    /// Queues a renewal. `leader` is woken only after the runtime has run the other ready tasks, so that their renewals
    /// end up in the same batch.
    pub fn push(&self, leader: &Addr<Leader>, renewal: Renewal, reply: GrantReply) -> Result<(), Refusal> {
        let mut queued = self.lock();
        if queued.len() >= LEADER_MAILBOX {
            return Err(super::handle::mailbox_is_full());
        }

        queued.push((renewal, reply));
        let is_first = queued.len() == 1;
        drop(queued);

        if is_first {
            let leader = leader.clone();
            let renewals = Renewals(Some(self.clone()));
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                // There is one such message at a time. If the leader is gone, dropping it refuses the renewals.
                leader.do_send(renewals);
            });
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Queued> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }
}

/// Tells the leader that renewals wait.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Renewals(Option<RenewalQueue>);

impl Renewals {
    /// Empties the queue.
    pub fn take(&mut self) -> Queued {
        let Some(queue) = self.0.take() else { return Queued::new() };
        let mut queued = queue.lock();
        // The next batch will probably be as large as this one, so allocate that much at once.
        let next = Queued::with_capacity(queued.len());
        std::mem::replace(&mut *queued, next)
    }
}

impl Drop for Renewals {
    fn drop(&mut self) {
        for (_, reply) in self.take() {
            // The caller may have given up.
            drop(reply.send(Err(Refusal::NotLeader { leader: None }.into())));
        }
    }
}
