//! Carries a job from the `AgentHost` to an agent, and its answer back.

use super::agent::ReplyTo;
use super::agent_core::{Job, Reply, Work};
use super::agent_host::AgentHost;
use actix::{Addr, Message};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::fence::Admitted;
use leasehold_model::{AgentId, Tick};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Tells the `AgentHost` that an agent has answered a job.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub(super) struct Answered {
    pub(super) agent: AgentId,
    pub(super) instance: u64,
    /// When it was given to the agent.
    pub(super) given: Tick,
    /// Whether the job has deleted the agent, which then need not stay in memory.
    pub(super) deleted: bool,
}

/// Gives a job to an `Agent`, which does it after its earlier jobs.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Ask {
    pub(super) admitted: Admitted,
    pub(super) job: Job,
    pub(super) reply: ReplyTo,
    /// A caller's place in the `HostQueue`, kept until the call reaches another bounded queue.
    pub(super) place: Option<OwnedSemaphorePermit>,
    pub(super) delivery: Arc<Delivery>,
}

/// How far an [`Ask`] has come on its way to an agent.
#[derive(Default)]
pub(super) struct Delivery {
    /// The incarnation that it was given to in the end, if any, and when.
    pub(super) given: OnceLock<(u64, Tick)>,
    /// Whether the agent has taken it from its mailbox.
    pub(super) is_received: AtomicBool,
}

/// The refusal for a call that had not begun when its agent failed. The call may be repeated.
pub(super) fn never_began(agent: &AgentId) -> Refusal {
    let why = format!("agent {agent} failed before this call began");
    Refusal::AppUnavailable { kind: agent.kind().to_owned(), why }
}

impl Ask {
    pub(super) fn new(admitted: Admitted, job: Job, place: Option<OwnedSemaphorePermit>) -> (Self, Pending) {
        let (reply, answer) = oneshot::channel();
        let delivery = Arc::new(Delivery::default());
        let deletion = job.work == Work::Delete;
        (Self { admitted, job, reply, place, delivery: delivery.clone() }, Pending { answer, delivery, deletion })
    }

    /// Answers it as done, without an agent.
    pub(super) fn done(self) {
        // The caller may have gone away.
        let _ = self.reply.send(Ok(Reply::default()));
    }

    pub(super) fn refuse(self, refusal: Refusal) {
        // The caller may have gone away.
        let _ = self.reply.send(Err(refusal.into()));
    }
}

/// The other end of an [`Ask`].
pub(super) struct Pending {
    answer: oneshot::Receiver<Result<Reply, CallError>>,
    delivery: Arc<Delivery>,
    deletion: bool,
}

impl Pending {
    /// Waits for the answer and tells the host that it came.
    pub(super) async fn answer(self, agent: &AgentId, host: &Addr<AgentHost>) -> Result<Reply, CallError> {
        let answer = match self.answer.await {
            Ok(answer) => answer,
            Err(_) if self.delivery.is_received.load(Ordering::Acquire) => {
                Err(CallError::Unknown(format!("agent {agent} ended while it worked on this")))
            }
            Err(_) => Err(never_began(agent).into()),
        };

        if let Some(&(instance, given)) = self.delivery.given.get() {
            // `do_send` ignores the mailbox's capacity. If this message were lost, the agent would count as busy for ever.
            let deleted = self.deletion && answer.is_ok();
            host.do_send(Answered { agent: agent.clone(), instance, given, deleted });
        }
        answer
    }
}
