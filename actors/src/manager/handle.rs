//! The network side's way to the `Leader`: bounds what may wait, asks, and answers.

use super::history::{LOADING, SharedHistory};
use super::leader::departures::{DrainLife, Forget};
use super::leader::membership::{BeatGateway, JoinGateway, LeaveGateway, MembersReader};
use super::leader::quotas::{AskQuotas, ChangeQuota, Reserve};
use super::leader::{
    Abandon, AreYouThere, AskSnapshot, Deregister, Explain, Follow, Leader, Register, Renew, SetDraining,
    SetOplogStore, Snapshot, Stop,
};
use super::registration_queue::RegistrationQueue;
use super::routing_feed::RoutingFeeds;
use actix::prelude::*;
use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use leasehold_model::extras::RegistrationExtras;
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::host_report::RenewalExtras;
use leasehold_model::leader::{Overview, Published};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{ClusterStatus, Deregistration, Registration, Renewal, RoutingTable, ShardExplanation};
use leasehold_model::quota::{
    Granted, QuotaChange, QuotaReport, ReservationRequest, ReservationState, ResourceName, ResourceStatus,
};
use leasehold_model::report::ClusterReport;
use leasehold_model::routing::Pace;
use leasehold_model::{Address, CallError, ExecutorId, ExecutorName, Grant, Refusal, ShardId, StoreMark};
use leasehold_rpc::api::{ExecutorApi, ManagerApi, Pushes, Routings};
use leasehold_rpc::blocking;
use leasehold_rpc::routing::Updates;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot, watch};
use tokio_stream::wrappers::WatchStream;

/// How executors are reached.
pub trait ExecutorLinks: Send + Sync + 'static {
    /// A link to the process at `address`; connects when it is first used.
    fn link(&self, address: &Address) -> Arc<dyn ExecutorApi>;
}

/// The most registrations, departures and operators' calls that may wait at a time; renewals have the rest of the mailbox to themselves (R45).
pub const MAX_REGISTRATIONS: usize = 4096;

/// The pause after each table sent to a watcher that takes no differences, per tunnel record: 100 ms at 10,000. Many changes then share one table.
const PAUSE_PER_TUNNEL: Duration = Duration::from_micros(10);

/// Talks to the `Leader`. Cheap to clone; works from any thread.
#[derive(Clone)]
pub struct ManagerHandle {
    leader: Addr<Leader>,
    published: watch::Receiver<Arc<Published>>,
    history: SharedHistory,
    members: MembersReader,
    feeds: Arc<RoutingFeeds>,
    registrations: Arc<Semaphore>,
    queue: RegistrationQueue,
}

impl ManagerHandle {
    pub(super) fn new(
        leader: Addr<Leader>,
        published: watch::Receiver<Arc<Published>>,
        history: SharedHistory,
        members: MembersReader,
    ) -> Self {
        let feeds = Arc::new(RoutingFeeds::new(published.clone(), members.clone()));
        Self {
            leader,
            published,
            history,
            members,
            feeds,
            registrations: Arc::new(Semaphore::new(MAX_REGISTRATIONS)),
            queue: RegistrationQueue::default(),
        }
    }

    /// The last committed state, as published.
    #[must_use]
    pub fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published.borrow())
    }

    /// What has moved.
    #[must_use]
    pub const fn shared_history(&self) -> &SharedHistory {
        &self.history
    }

    /// The cluster at this moment.
    ///
    /// # Errors
    /// `NOT_LEADER` or `OVERLOADED`.
    pub async fn overview(&self) -> Result<Overview, CallError> {
        let _room = self.room()?;
        let Snapshot { view, gateways, wall_ms } = self.leader.send(AskSnapshot).await.map_err(closed)?;
        // Read first: a history that is loaded while the overview is made may not be in it.
        let is_loaded = self.history.is_loaded();
        let (now, history) = (view.now(), self.history.clone());
        let mut overview =
            blocking::if_large(self.executors(), move || view.overview(wall_ms, || history.lock())).await;
        gateways.report(now, overview.state.members(), &mut overview.report);
        if !is_loaded {
            overview.report.block_restarts(LOADING);
        }
        Ok(overview)
    }

    /// Waits until the leader has answered, behind what waits for it already, or is over.
    pub(super) async fn is_there(&self) {
        // An error means that it has stopped, which its end tells.
        let _ = self.leader.send(AreYouThere).await;
    }

    /// Ends the leadership once no write is in flight.
    pub async fn stop(&self) {
        // An error means that it has stopped already.
        let _ = self.leader.send(Stop).await;
    }

    /// Ends the leadership at once; a write in flight has an outcome that nobody here will know.
    pub fn abandon(&self, why: String) {
        // Dropped silently only when the leader is gone, which is what is asked for.
        self.leader.do_send(Abandon(why));
    }

    fn executors(&self) -> usize {
        self.published.borrow().state.executors().len()
    }

    fn room(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        self.registrations.try_acquire().map_err(|_| Refusal::Overloaded {
            resource: "registrations waiting".to_owned(),
            used: MAX_REGISTRATIONS as u64,
            limit: MAX_REGISTRATIONS as u64,
        })
    }

    /// Sends what carries its own way of answering, and waits for the answer.
    async fn ask<M, T>(&self, message: impl FnOnce(oneshot::Sender<Result<T, CallError>>) -> M) -> Result<T, CallError>
    where
        M: Message<Result = ()> + Send + 'static,
        Leader: Handler<M>,
    {
        let (reply, answer) = oneshot::channel();
        self.leader.try_send(message(reply)).map_err(|error| match error {
            SendError::Full(_) => Refusal::Overloaded {
                resource: "the leader's mailbox".to_owned(),
                used: super::LEADER_MAILBOX as u64,
                limit: super::LEADER_MAILBOX as u64,
            },
            SendError::Closed(_) => Refusal::NotLeader { leader: None },
        })?;
        let ended = |_| Err(CallError::Unknown("the leadership ended before it answered".to_owned()));
        answer.await.unwrap_or_else(ended)
    }
}

fn closed(_: MailboxError) -> CallError {
    Refusal::NotLeader { leader: None }.into()
}

#[async_trait]
impl ManagerApi for ManagerHandle {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        Ok(self.register_with(registration, RegistrationExtras::default()).await?.grant)
    }

    async fn register_with(
        &self,
        registration: Registration,
        extras: RegistrationExtras,
    ) -> Result<Granted, CallError> {
        let _room = self.room()?;
        let place = self.queue.enter()?;
        self.ask(|reply| Register(registration, extras, place, reply)).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        Ok(self.renew_with(renewal, RenewalExtras::default()).await?.grant)
    }

    async fn renew_with(&self, renewal: Renewal, extras: RenewalExtras) -> Result<Granted, CallError> {
        self.ask(|reply| Renew(renewal, extras, reply)).await
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        let _room = self.room()?;
        Ok(self.leader.send(Follow(subscription)).await.map_err(closed)??)
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        self.deregister_with(deregistration, None).await
    }

    async fn deregister_with(
        &self,
        deregistration: Deregistration,
        quotas: Option<QuotaReport>,
    ) -> Result<(), CallError> {
        let _room = self.room()?;
        self.ask(|reply| Deregister(deregistration, quotas, reply)).await
    }

    async fn routing_table(&self) -> Result<Arc<RoutingTable>, CallError> {
        Ok(self.published.borrow().table())
    }

    async fn watch_routing_table(&self) -> Result<BoxStream<'static, Result<Arc<RoutingTable>, CallError>>, CallError> {
        Ok(WatchStream::new(self.published.clone()).map(|published| Ok(published.table())).boxed())
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        Ok(self.members.routing(&self.published()))
    }

    async fn watch_routing(&self) -> Result<Routings, CallError> {
        let start = (WatchStream::new(self.published.clone()), self.members.clone(), Duration::ZERO);
        let tables = futures::stream::unfold(start, |(mut states, members, pause)| async move {
            if pause >= Duration::from_millis(1) {
                tokio::time::sleep(pause).await;
            }
            let routing = members.routing(&*states.next().await?);
            let pause = PAUSE_PER_TUNNEL * u32::try_from(routing.members.tunnels.len()).unwrap_or(u32::MAX);
            Some((Ok(routing), (states, members, pause)))
        });
        Ok(tables.boxed())
    }

    async fn routing_updates(&self, pace: Pace) -> Result<Updates, CallError> {
        Ok(self.feeds.watch(pace))
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        let _room = self.room()?;
        self.ask(|reply| JoinGateway(join, reply)).await
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        self.ask(|reply| BeatGateway(beat, reply)).await
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        let _room = self.room()?;
        self.ask(|reply| LeaveGateway(member, reply)).await
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        Ok(self.members.presence(&self.published(), name))
    }

    async fn status(&self) -> Result<ClusterStatus, CallError> {
        let _room = self.room()?;
        let view = self.leader.send(AskSnapshot).await.map_err(closed)?.view;
        Ok(blocking::if_large(self.executors(), move || view.status()).await)
    }

    async fn report(&self) -> Result<ClusterReport, CallError> {
        Ok(self.overview().await?.report)
    }

    async fn drain_life(&self, id: ExecutorId, by: Option<String>) -> Result<(), CallError> {
        let _room = self.room()?;
        self.ask(|reply| DrainLife { id, by, reply }).await
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), CallError> {
        let _room = self.room()?;
        // Only the history knows who left under an earlier leader.
        self.history.wait_for_entries().await?;
        self.ask(|reply| Forget(name, reply)).await
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), CallError> {
        let _room = self.room()?;
        self.ask(|reply| SetOplogStore(mark, reply)).await
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, CallError> {
        let _room = self.room()?;
        if let Some(shard) = query.shard {
            self.published().state.shard_count.shard(shard.0).map_err(Refusal::InvalidField)?;
        }
        Ok(query.page(&self.history.wait_for_entries().await?))
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        let _room = self.room()?;
        Ok(self.leader.send(AskQuotas(name)).await.map_err(closed)??)
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        let _room = self.room()?;
        self.ask(|reply| ChangeQuota(change, reply)).await
    }

    async fn reserve(&self, request: ReservationRequest) -> Result<ReservationState, CallError> {
        self.ask(|reply| Reserve(request, reply)).await
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        let _room = self.room()?;
        Ok(self.leader.send(Explain(shard)).await.map_err(closed)??)
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool) -> Result<(), CallError> {
        self.set_draining_by(name, draining, None).await
    }

    async fn set_draining_by(&self, name: ExecutorName, draining: bool, by: Option<String>) -> Result<(), CallError> {
        let _room = self.room()?;
        self.ask(|reply| SetDraining { name, draining, by, reply }).await
    }
}
