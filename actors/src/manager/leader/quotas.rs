//! The `Leader`'s messages about quotas, its hints, and the timer of the quota gauges.

use super::{DoneReply, Leader, ReplyTo};
use crate::manager::executor_session::Hint;
use actix::prelude::*;
use leasehold_model::Refusal;
use leasehold_model::leader::Event;
use leasehold_model::message::Push;
use leasehold_model::quota::{QuotaChange, ResourceName, ResourceStatus};
use std::time::Duration;

/// How often the gauges are refreshed once a resource is defined.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);

/// An operator defines, removes or credits a resource.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct ChangeQuota(pub QuotaChange, pub DoneReply);

/// One resource with its holders, or all without them.
#[derive(Debug, Message)]
#[rtype(result = "Result<Vec<ResourceStatus>, Refusal>")]
pub struct AskQuotas(pub Option<ResourceName>);

impl Leader {
    /// A follower renews after any set on its stream.
    pub(super) fn hint(&self, push: Push) {
        self.metrics.quotas().hinted();
        if let Some(session) = self.sessions.get(&push.executor) {
            session.do_send(Hint(push));
        } else {
            self.followers.send(push);
        }
    }

    /// Refreshes the gauges now and from now on, unless that is under way or there is nothing to show.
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

impl Handler<AskQuotas> for Leader {
    type Result = Result<Vec<ResourceStatus>, Refusal>;
    fn handle(&mut self, AskQuotas(name): AskQuotas, _: &mut Self::Context) -> Self::Result {
        let now = self.clock.now();
        let Some(name) = name else { return Ok(self.core.list_quotas(now)) };
        Ok(vec![self.core.explain_quota(now, &name).map_err(Refusal::InvalidField)?])
    }
}
