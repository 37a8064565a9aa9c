//! A follower's `FollowShards` stream. A grant opens it, so it goes to the manager that granted last.
//!
//! The stream only saves time: each renewal brings the same set. So it is not retried before the next grant.

use super::{LeaseHolder, timed};
use actix::{ActorFutureExt, ActorStreamExt, AsyncContext, Context, SpawnHandle, WrapStream};
use futures::TryFutureExt;
use leasehold_model::ManagerId;
use leasehold_model::error::CallError;
use leasehold_model::follow::{ExecutorKind, Subscription};
use leasehold_model::holder::{Event, Life};
use leasehold_model::protocol::Grant;
use std::sync::Arc;
use std::time::Duration;

/// A stream that is open, or being opened.
pub(super) struct OpenStream {
    manager: ManagerId,
    task: SpawnHandle,
}

impl LeaseHolder {
    /// Keeps the stream in step with the `answer` to a registration or renewal. A failed call closes the stream, because its
    /// connection may be dead too, or its life over.
    pub(super) fn follow(&mut self, answer: &Result<Grant, CallError>, within: Duration, ctx: &mut Context<Self>) {
        if let Err(error) = answer {
            self.tunnel.note_failure(error);
        }
        let granter = answer.as_ref().ok().map(|grant| grant.set.manager);
        if let Some(stale) = self.stream.take_if(|stream| Some(stream.manager) != granter) {
            ctx.cancel_future(stale.task);
        }
        if self.stream.is_none() && self.core.life().kind == ExecutorKind::Follower {
            self.stream = granter.map(|manager| OpenStream { manager, task: self.open_stream(within, ctx) });
        }
    }

    fn open_stream(&self, within: Duration, ctx: &mut Context<Self>) -> SpawnHandle {
        let Life { executor, lease_key, .. } = self.core.life().clone();
        let manager = Arc::clone(&self.manager);
        let opened = timed(within, async move { manager.follow_shards(Subscription { executor, lease_key }).await });
        let ended = opened.try_flatten_stream().into_actor(self).fold(false, move |worked, item, holder, ctx| {
            let worked = worked || item.is_ok();
            if let Err(error) = item.and_then(|push| holder.receive(push, ctx)) {
                holder.tunnel.note_failure(&error);
                tracing::warn!(%executor, %error, "the stream of shard sets failed; until it is back, renewals bring them");
            }
            actix::fut::ready(worked)
        });
        ctx.spawn(ended.map(|worked, holder, ctx| {
            // A cancelled stream may still end here, after its successor was opened.
            let current = holder.stream.take_if(|stream| stream.task == ctx.handle()).is_some();
            // A stream that never opened says nothing about who leads, and must not speed up renewals.
            if current && worked {
                holder.step(Event::StreamEnded, ctx);
            }
        }))
    }
}
