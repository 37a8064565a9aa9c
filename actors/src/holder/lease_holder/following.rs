//! Receives new sets of shards for a *follower*, which is an executor that managers never dial.
//!
//! A follower opens the stream `FollowShards` itself, after a grant, so the stream goes to the manager that granted last.
//! The stream only saves time, because each renewal brings the same set. So a failed stream is not retried before the next
//! grant.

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
    /// Opens or closes the stream after the `answer` to a registration or renewal.
    ///
    /// A failed call closes the stream, because the stream's connection may be dead too, or the executor's life may be over.
    pub(super) fn follow(&mut self, answer: &Result<Grant, CallError>, within: Duration, ctx: &mut Context<Self>) {
        if let Err(error) = answer {
            self.tunnel.note_failure(error);
        }

        let granter = answer.as_ref().ok().map(|grant| grant.set.manager);
        if let Some(stale) = self.stream.take_if(|stream| Some(stream.manager) != granter) {
            ctx.cancel_future(stale.task);
        }

        if self.stream.is_none()
            && self.core.life().kind == ExecutorKind::Follower
            && let Some(manager) = granter
        {
            let task = self.open_stream(within, ctx);
            self.stream = Some(OpenStream { manager, task });
        }
    }

    fn open_stream(&self, within: Duration, ctx: &mut Context<Self>) -> SpawnHandle {
        let Life { executor, lease_key, .. } = self.core.life().clone();
        let manager = Arc::clone(&self.manager);
        let opened = timed(within, async move { manager.follow_shards(Subscription { executor, lease_key }).await });

        // Apply each set as it comes. The fold's value says whether the stream has delivered any.
        let ended =
            opened.try_flatten_stream().into_actor(self).fold(false, move |has_delivered, item, holder, ctx| {
                let has_delivered = has_delivered || item.is_ok();
                if let Err(error) = item.and_then(|push| holder.receive(push, ctx)) {
                    holder.tunnel.note_failure(&error);
                    if let Some(suppressed) = holder.stream_failures.admit(holder.clock.now()) {
                        tracing::warn!(
                            %executor, %error, suppressed,
                            "the stream of shard sets failed; until it is back, renewals bring them"
                        );
                    }
                }
                actix::fut::ready(has_delivered)
            });

        ctx.spawn(ended.map(|has_delivered, holder, ctx| {
            // A cancelled stream may still end here, after its successor was opened.
            let is_current = holder.stream.as_ref().is_some_and(|stream| stream.task == ctx.handle());
            if !is_current {
                return;
            }
            holder.stream = None;

            // A stream that never opened is no sign that the leader has changed, and must not speed up renewals.
            if has_delivered {
                holder.step(Event::StreamEnded, ctx);
            }
        }))
    }
}
