//! The leader's calls to witnesses, and its wish to yield.

use super::Leader;
use crate::throttle::Throttle;
use actix::prelude::*;
use futures::future::join_all;
use leasehold_model::error::CallError;
use leasehold_model::leader::{Event, PollId};
use leasehold_model::witness::{Poll, PollAnswer, Terms};
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long `status` waits for a witness.
const CHECK_DEADLINE: Duration = Duration::from_secs(1);

/// The election asks to be told when a standby should lead instead.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct AwaitYield(pub oneshot::Sender<()>);

/// Calls each configured witness. Answered with a sentence for each that fails.
#[derive(Debug, Message)]
#[rtype(result = "Vec<String>")]
pub struct CheckWitnesses;

pub(super) struct Polling {
    witnesses: Option<Arc<dyn Witnesses>>,
    terms: Option<Terms>,
    election: Option<oneshot::Sender<()>>,
    failures: Throttle,
}

impl Polling {
    pub fn new(witnesses: Option<Arc<dyn Witnesses>>, terms: Option<Terms>) -> Self {
        Self { witnesses, terms, election: None, failures: Throttle::default() }
    }

    fn ask(&self, poll: Poll, within: Duration) -> impl Future<Output = Result<PollAnswer, CallError>> + use<> {
        let witnesses = self.witnesses.clone();
        async move {
            let witnesses = witnesses.ok_or_else(|| CallError::Unreachable("this manager runs alone".to_owned()))?;
            let late = |_| Err(CallError::Unknown(format!("no answer within {within:?}")));
            timeout(within, witnesses.poll(poll)).await.unwrap_or_else(late)
        }
    }

    /// A manager that runs alone has no election to tell, and leads on.
    pub fn give_way(&mut self, why: &str) {
        if self.election.take().is_some_and(|election| election.send(()).is_ok()) {
            tracing::error!(why, "this leader yields to a standby; check the network between it and the executors");
        }
    }
}

impl Leader {
    pub(super) fn poll_witness(&self, id: PollId, poll: Poll, within: Duration, ctx: &mut Context<Self>) {
        let (witness, slept_before) = (poll.witness.clone(), self.clock.slept());
        ctx.spawn(self.polling.ask(poll, within).into_actor(self).map(move |answer, actor, ctx| match answer {
            Ok(mut answer) => {
                let slept = actor.clock.slept().saturating_sub(slept_before);
                answer.silences.iter_mut().for_each(|silence| silence.span = silence.span.saturating_sub(slept * 2));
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

impl Handler<CheckWitnesses> for Leader {
    type Result = ResponseFuture<Vec<String>>;
    fn handle(&mut self, _: CheckWitnesses, _: &mut Self::Context) -> Self::Result {
        let Some(terms) = &self.polling.terms else { return Box::pin(async { Vec::new() }) };
        let checks =
            join_all(terms.managers.addresses().iter().cloned().map(|witness| {
                let (executors, refuse) = Default::default();
                let poll = Poll { witness: witness.clone(), executors, refuse, refuse_for: terms.lease };
                let answer = self.polling.ask(poll, CHECK_DEADLINE);
                async move {
                    answer.await.err().map(|error| format!("witness {witness} does not answer the leader: {error}"))
                }
            }));
        Box::pin(async { checks.await.into_iter().flatten().collect() })
    }
}
