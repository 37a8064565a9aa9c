//! The `Leader`'s messages about quotas, and the timer of the quota gauges.

use super::{DoneReply, Leader, ReplyTo};
use actix::prelude::*;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::leader::{Event, Reply, RequestId};
use leasehold_model::quota::{QuotaChange, ReservationRequest, ReservationState, ResourceName, ResourceStatus};
use std::time::Duration;
use tokio::sync::oneshot;

/// How often the gauges are refreshed once a resource is defined.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// An operator defines, removes or credits a resource.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ChangeQuota(pub QuotaChange, pub DoneReply);

/// A caller opens, extends or closes a reservation. A caller that waits can leave the queue by dropping the reply's
/// receiver.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Reserve(pub ReservationRequest, pub ReservationReply);

type ReservationReply = oneshot::Sender<Result<ReservationState, CallError>>;

/// The caller of a [`Reserve`] has gone.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Withdraw(RequestId, ResourceName);

/// Asks for the status of quotas. With a name, the answer is that resource and the executors that hold its units. With
/// `None`, it is all resources, but no executors.
#[derive(Debug, Message)]
#[rtype(result = "Result<Vec<ResourceStatus>, Refusal>")]
pub struct AskQuotas(pub Option<ResourceName>);

impl Leader {
    /// Refreshes the gauges now and then periodically. Does nothing if that already runs, or if no resource is defined.
    pub(super) fn watch_quotas(&mut self, ctx: &mut Context<Self>) {
        if self.quota_gauges.is_some() || self.core.state().quotas().resources().next().is_none() {
            return;
        }
        self.metrics.quotas().show(&self.core.list_quotas(self.clock.now()));
        self.quota_gauges = Some(ctx.run_later(GAUGE_INTERVAL, |leader, ctx| {
            leader.quota_gauges = None;
            leader.watch_quotas(ctx);
        }));
    }
}

impl Handler<ChangeQuota> for Leader {
    type Result = ();
    fn handle(&mut self, ChangeQuota(change, reply): ChangeQuota, ctx: &mut Self::Context) {
        let request = self.request(ReplyTo::Done(reply));
        self.step(Event::Quota(request, change), ctx);
    }
}

impl Handler<Reserve> for Leader {
    type Result = ();
    fn handle(&mut self, Reserve(asked, caller): Reserve, ctx: &mut Self::Context) {
        let (reply, answer) = oneshot::channel();
        let name = asked.resource.clone();
        let request = self.request(ReplyTo::Reservation(reply));
        self.step(Event::Reserve(request, asked), ctx);

        // The wait is a task of its own, because an actor polls all of its futures whenever one of them wakes.
        let leader = ctx.address().downgrade();
        tokio::spawn(async move {
            if !pass_on(answer, caller).await
                && let Some(leader) = leader.upgrade()
            {
                leader.do_send(Withdraw(request, name));
            }
        });
    }
}

impl Handler<Withdraw> for Leader {
    type Result = ();
    fn handle(&mut self, Withdraw(request, name): Withdraw, ctx: &mut Self::Context) {
        self.replies.remove(&request);
        self.step(Event::Withdraw(request, name), ctx);
    }
}

/// Passes the core's answer on to `caller`. Returns `false` if the caller left first.
async fn pass_on(answer: oneshot::Receiver<Reply>, mut caller: ReservationReply) -> bool {
    let answer = tokio::select! {
        answer = answer => answer,
        () = caller.closed() => return false,
    };

    // Without an answer, the leadership has ended. Dropping `caller` tells the caller so.
    let Ok(reply) = answer else { return true };
    let outcome = if let Reply::Reservation(state) = reply { Ok(state) } else { Err(super::failure(reply)) };
    drop(caller.send(outcome));
    true
}

impl Handler<AskQuotas> for Leader {
    type Result = Result<Vec<ResourceStatus>, Refusal>;
    fn handle(&mut self, AskQuotas(name): AskQuotas, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.now();
        let Some(name) = name else { return Ok(self.core.list_quotas(now)) };
        Ok(vec![self.core.explain_quota(now, &name).map_err(Refusal::InvalidField)?])
    }
}
