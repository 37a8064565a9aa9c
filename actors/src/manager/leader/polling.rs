//! The leader's polls of the witnesses, and its request to the election to let a standby lead instead.

use super::Leader;
use crate::manager::peers;
use crate::throttle::Throttle;
use actix::prelude::*;
use leasehold_model::error::CallError;
use leasehold_model::leader::{Event, PollId};
use leasehold_model::witness::{Poll, PollAnswer};
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The election asks to be told when a standby should lead instead.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AwaitYield(pub oneshot::Sender<()>);

pub(super) struct Polling {
    witnesses: Option<Arc<dyn Witnesses>>,
    election: Option<oneshot::Sender<()>>,
    failures: Throttle,
}

impl Polling {
    pub fn new(witnesses: Option<Arc<dyn Witnesses>>) -> Self {
        Self { witnesses, election: None, failures: Throttle::default() }
    }

    fn ask(&self, poll: Poll, within: Duration) -> impl Future<Output = Result<PollAnswer, CallError>> + use<> {
        let witnesses = self.witnesses.clone();
        async move {
            let witnesses = witnesses.ok_or_else(|| CallError::unreachable("this manager runs alone"))?;
            peers::poll(witnesses.as_ref(), poll, within).await
        }
    }

    /// Asks the election to let a standby lead. A manager that runs alone has no election, and goes on leading.
    pub fn give_way(&mut self, why: &str) {
        if self.election.take().is_some_and(|election| election.send(()).is_ok()) {
            tracing::error!(why, "this leader yields to a standby; check the network between it and the executors");
        }
    }
}

impl Leader {
    pub(super) fn poll_witness(&self, id: PollId, poll: Poll, within: Duration, ctx: &mut Context<Self>) {
        let witness = poll.witness.clone();
        let slept_before = self.clock.slept();

        ctx.spawn(self.polling.ask(poll, within).into_actor(self).map(move |answer, actor, ctx| match answer {
            Ok(mut answer) => {
// If this machine has slept during the poll, the answer is older than the leader's clock shows. A *silence* is how long
// the witness has not extended an executor's lease. Shorten each to allow for the sleep, so that no lease is ended
// early.
                let slept = actor.clock.slept().saturating_sub(slept_before);
                let spans = answer.silences.iter_mut().map(|it| &mut it.span).chain(&mut answer.silence_towards_unknown);
                for span in spans {
                *span = span.saturating_sub(slept * 2);
                }

                actor.step(Event::Polled(id, witness, answer), ctx);
            }
            Err(error) => {
                if let Some(suppressed) = actor.polling.failures.admit(actor.clock.now()) {
                    tracing::warn!(%witness, %error, suppressed, "a witness did not answer; without a majority, a silent executor keeps its shards for witness.ride_through");
                }
            }
        }));
    }
}

impl Handler<AwaitYield> for Leader {
    type Result = ();
    fn handle(&mut self, AwaitYield(election): AwaitYield, _: &mut Self::Context) {
        self.polling.election = Some(election);
    }
}
