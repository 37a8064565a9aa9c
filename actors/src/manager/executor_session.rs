//! `ExecutorSession` delivers the leader's sets of shards to one executor, in order.
//!
//! The `Leader` starts one for each executor that it dials. At most one push is in flight, and only the newest set waits.
//! A push that fails or is not applied is repeated with backoff, until it is applied, a newer set replaces it, or the
//! executor's renewals show that it has the set. Each answer goes to the `Leader` as [`PushAnswered`].
//!
//! A session changes no state of the cluster, so nothing is lost when it fails: the executor's next renewal carries the
//! same set, and the `Leader` starts another session with the newest set.

use super::leader::Leader;
use super::metrics::ManagerMetrics;
use actix::prelude::*;
use leasehold_model::backoff::{doubled, jittered};
use leasehold_model::error::CallError;
use leasehold_model::message::{Push, PushAnswer};
use leasehold_model::{Claim, ExecutorId, Revision};
use leasehold_rpc::api::ExecutorApi;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Deliver this set, in place of any older one that waits.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Deliver(pub Push);

/// Ask the executor to renew at once. A failed hint is not repeated, because the executor's next regular renewal has
/// the same effect.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Hint(pub Push);

/// The executor has applied this revision: nothing up to it need be repeated.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Delivered(pub Revision);

/// Tells the `Leader` that an executor has answered a push.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PushAnswered {
    /// The executor that answered.
    pub executor: ExecutorId,
    /// What the executor says it holds.
    pub claim: Option<Claim>,
}

/// What all sessions of a leader share. A cluster can have tens of thousands, so each keeps little of its own.
pub(super) struct SessionContext {
    /// How long one attempt may take. It is also the longest pause between two attempts.
    pub deadline: Duration,
    pub leader: Addr<Leader>,
    pub metrics: ManagerMetrics,
}

/// The actor that pushes sets to one executor.
pub struct ExecutorSession {
    link: Arc<dyn ExecutorApi>,
    shared: Arc<SessionContext>,
    /// The newest set that the executor is not known to have applied.
    newest: Option<Box<Push>>,
    in_flight: bool,
    /// A hint that is sent once the hint in flight has ended.
    next_hint: Option<Box<Push>>,
    hinting: bool,
    /// Pushes that failed in a row.
    failures: u32,
    timer: Option<SpawnHandle>,
}

impl ExecutorSession {
    /// The first pause after a failed push.
    const FIRST_PAUSE: Duration = Duration::from_millis(50);

    /// Pushes to the executor behind `link`.
    pub(super) fn new(link: Arc<dyn ExecutorApi>, shared: Arc<SessionContext>) -> Self {
        Self { link, shared, newest: None, in_flight: false, next_hint: None, hinting: false, failures: 0, timer: None }
    }

    fn push(&mut self, ctx: &mut Context<Self>) {
        self.disarm(ctx);
        let Some(push) = self.newest.clone() else { return };
        if self.in_flight {
            return;
        }

        self.in_flight = true;
        let link = Arc::clone(&self.link);
        let deadline = self.shared.deadline;
        let executor = push.executor;
        let revision = push.set.revision;
        let answer = async move {
            let late = |_| Err(CallError::Unknown(format!("no answer within {deadline:?}")));
            timeout(deadline, link.assign(*push, false)).await.unwrap_or_else(late)
        };
        ctx.spawn(
            answer.into_actor(self).map(move |answer, actor, ctx| actor.answered(executor, revision, answer, ctx)),
        );
    }

    fn answered(
        &mut self,
        executor: ExecutorId,
        revision: Revision,
        answer: Result<PushAnswer, CallError>,
        ctx: &mut Context<Self>,
    ) {
        self.in_flight = false;
        let applied = match &answer {
            Ok(answer) => {
                self.shared.metrics.pushed(if answer.applied { "applied" } else { "not_applied" });
                answer.applied
            }
            Err(error) => {
                self.shared.metrics.pushed("failed");
                tracing::warn!(%executor, revision = revision.0, %error, "a push failed; it will be repeated");
                false
            }
        };
        if applied {
            self.done_up_to(revision);
        }

        match &self.newest {
            // A newer set has come meanwhile, and is pushed without a pause.
            Some(newest) if newest.set.revision > revision => self.push(ctx),
            Some(_) => {
                self.shared.metrics.repaired();
                let longest = self.shared.deadline.max(Self::FIRST_PAUSE);
                let pause = jittered(doubled(Self::FIRST_PAUSE, self.failures, longest), rand::random());
                self.failures = self.failures.saturating_add(1);
                self.timer = Some(ctx.run_later(pause, |actor, ctx| actor.push(ctx)));
            }
            None => {}
        }

        // Send to the leader last: it counts this message as a success of the session, so nothing here may fail
        // afterwards. `do_send` ignores the mailbox's capacity, but each session has only one push in flight.
        if let Ok(PushAnswer { claim, .. }) = answer {
            self.shared.leader.do_send(PushAnswered { executor, claim });
        }
    }

    fn hint(&mut self, ctx: &mut Context<Self>) {
        if self.hinting {
            return;
        }
        let Some(push) = self.next_hint.take() else { return };

        self.hinting = true;
        let link = Arc::clone(&self.link);
        let deadline = self.shared.deadline;
        let executor = push.executor;
        let answer = async move { timeout(deadline, link.assign(*push, true)).await };
        ctx.spawn(answer.into_actor(self).map(move |answer, actor, ctx| {
            if !matches!(answer, Ok(Ok(_))) {
                tracing::debug!(%executor, ?answer, "a hint to renew failed");
            }
            actor.hinting = false;
            actor.hint(ctx);
        }));
    }

    fn done_up_to(&mut self, revision: Revision) {
        if self.newest.as_ref().is_some_and(|newest| newest.set.revision <= revision) {
            self.newest = None;
        }
        self.failures = 0;
    }

    fn disarm(&mut self, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
    }
}

impl Actor for ExecutorSession {
    type Context = Context<Self>;
}

impl Handler<Deliver> for ExecutorSession {
    type Result = ();
    fn handle(&mut self, Deliver(push): Deliver, ctx: &mut Self::Context) {
        if self.newest.as_ref().is_none_or(|newest| newest.set.revision < push.set.revision) {
            self.newest = Some(Box::new(push));
        }
        self.push(ctx);
    }
}

impl Handler<Hint> for ExecutorSession {
    type Result = ();
    fn handle(&mut self, Hint(push): Hint, ctx: &mut Self::Context) {
        self.next_hint = Some(Box::new(push));
        self.hint(ctx);
    }
}

impl Handler<Delivered> for ExecutorSession {
    type Result = ();
    fn handle(&mut self, Delivered(revision): Delivered, ctx: &mut Self::Context) {
        self.done_up_to(revision);
        if self.newest.is_none() {
            self.disarm(ctx);
        }
    }
}
