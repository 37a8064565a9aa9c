//! `ManagerHandle` turns calls of the manager's API into messages to the `Leader`, and limits how many may wait.

use super::current_leader::{CurrentLeader, LeaderAccess};
use super::history::{LOADING, Recorded, SharedHistory};
use super::leader::departures::{DrainLife, Forget};
use super::leader::membership::{BeatGateway, JoinGateway, LeaveGateway, ReportReachability};
use super::leader::objects::{OfferDatabaseMark, RetryObject};
use super::leader::placement::{AskPreviewer, SteerPlacement};
use super::leader::polling::AwaitYield;
use super::leader::quotas::{AskQuotas, ChangeQuota, Reserve};
use super::leader::vouching::Vouch;
use super::leader::{
    Abandon, AreYouThere, AskSnapshot, Deregister, Explain, Follow, Leader, LeadershipEnd, Register, SetDraining,
    SetOplogStore, Snapshot, Stop,
};
use super::registration_queue::RegistrationQueue;
use super::renewal_queue::RenewalQueue;
use actix::prelude::*;
use async_trait::async_trait;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::leader::{ClusterOverview, Published};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::ShardExplanation;
use leasehold_model::plan::{Preview, Question};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::problem::ObjectName;
use leasehold_model::protocol::{Deregistration, Ending, Grant, Registration, Renewal};
use leasehold_model::quota::{QuotaChange, ReservationRequest, ReservationState, ResourceName, ResourceStatus};
use leasehold_model::reachability::{Report, ReportAnswer};
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::{Address, ExecutorId, ExecutorName, ShardId, StoreMark};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::blocking;
use leasehold_rpc::manager::{Manager, Pushes};
use leasehold_rpc::routing::{LastRouting, Updates};
use leasehold_rpc::witness::Witnesses;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

/// How executors are reached.
pub trait ExecutorLinks: Send + Sync + 'static {
    /// A link to the process at `address`; connects when it is first used.
    fn link(&self, address: &Address) -> Arc<dyn ExecutorApi>;
}

/// The most registrations, departures and operators' calls that may wait at a time. Renewals have a queue of their own, so
/// that these never crowd them out.
pub const MAX_REGISTRATIONS: usize = 4096;
const MAX_CRASHES: usize = 1024;

/// Talks to the `Leader`, and follows it when a failed leadership is replaced. Cheap to clone; works from any thread.
#[derive(Clone)]
pub struct ManagerHandle {
    current: Arc<CurrentLeader>,
    history: SharedHistory,
    registrations: Arc<Semaphore>,
    queue: RegistrationQueue,
    renewals: RenewalQueue,
    /// The executors that were deregistered as crashed, the latest first.
    crashes: Arc<Mutex<VecDeque<ExecutorId>>>,
}

impl ManagerHandle {
    pub(super) fn new(access: LeaderAccess, history: SharedHistory) -> Self {
        Self {
            current: Arc::new(CurrentLeader::new(access)),
            history,
            registrations: Arc::new(Semaphore::new(MAX_REGISTRATIONS)),
            queue: RegistrationQueue::default(),
            renewals: RenewalQueue::default(),
            crashes: Arc::default(),
        }
    }

    /// A reference for the supervisor of the leaderships, which does not keep the leader running.
    pub(super) fn downgrade(&self) -> Weak<CurrentLeader> {
        Arc::downgrade(&self.current)
    }

    /// The last committed state, as published.
    #[must_use]
    pub fn published(&self) -> Arc<Published> {
        self.current.get().published()
    }

    /// The history of the shards' moves.
    #[must_use]
    pub const fn shared_history(&self) -> &SharedHistory {
        &self.history
    }

    /// The cluster at this moment.
    ///
    /// # Errors
    /// `NOT_LEADER` or `OVERLOADED`.
    pub async fn overview(&self) -> Result<ClusterOverview, CallError> {
        let Snapshot { view, wall_ms } = self.snapshot().await?;
        let Recorded { history, is_loaded, .. } = self.history.snapshot();
        let mut overview = blocking::if_large(self.executors(), move || view.overview(wall_ms, &history)).await;
        if !is_loaded {
            overview.status.block_restarts(LOADING);
        }
        Ok(overview)
    }

    /// Checks that a status could be had now, without making one.
    ///
    /// # Errors
    /// `NOT_LEADER` or `OVERLOADED`.
    pub async fn check(&self) -> Result<(), CallError> {
        self.snapshot().await.map(drop)
    }

    async fn snapshot(&self) -> Result<Snapshot, CallError> {
        let _permit = self.take_permit()?;
        self.current.get().leader.send(AskSnapshot).await.map_err(closed)
    }

    /// Waits until the leader has worked through its mailbox, or has stopped.
    pub(super) async fn is_there(&self) {
        // An error means that the leader has stopped. The leadership's end reports that.
        let _ = self.current.get().leader.send(AreYouThere).await;
    }

    /// Waits until the leader wants a standby to take its place. Returns `false` if the leadership ends first.
    pub(super) async fn yields(&self) -> bool {
        let (election, told) = oneshot::channel();
        self.current.get().leader.send(AwaitYield(election)).await.is_ok() && told.await.is_ok()
    }

    /// Extends the lease of `executor` as if it had renewed. This is for a process that is stopped at a breakpoint.
    pub async fn vouch_for(&self, executor: ExecutorId) {
        // An error means that the leader has stopped, and then no lease lapses.
        let _ = self.current.get().leader.send(Vouch(executor)).await;
    }

    /// Ends the leadership once no write is in flight.
    pub async fn stop(&self) {
        // An error means that it has stopped already.
        let _ = self.current.ask_to_end(LeadershipEnd::Stopped).leader.send(Stop).await;
    }

    /// Ends the leadership at once. This process never learns the outcome of a write in flight.
    pub fn abandon(&self, why: String) {
        // The message is lost only if the leader has stopped already.
        self.current.ask_to_end(LeadershipEnd::Lost(why.clone())).leader.do_send(Abandon(why));
    }

    fn executors(&self) -> usize {
        self.published().state.executors().len()
    }

    /// Takes one of the [`MAX_REGISTRATIONS`] places for a waiting call, or refuses with `OVERLOADED`.
    fn take_permit(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        self.registrations.try_acquire().map_err(|_| Refusal::Overloaded {
            resource: "registrations waiting".to_owned(),
            used: MAX_REGISTRATIONS as u64,
            limit: MAX_REGISTRATIONS as u64,
        })
    }

    /// Sends the message that `message` builds around a reply channel, and waits for the reply.
    async fn ask<M, T>(&self, message: impl FnOnce(oneshot::Sender<Result<T, CallError>>) -> M) -> Result<T, CallError>
    where
        M: Message<Result = ()> + Send + 'static,
        Leader: Handler<M>,
    {
        let (reply, answer) = oneshot::channel();
        self.current.get().leader.try_send(message(reply)).map_err(|error| match error {
            SendError::Full(_) => mailbox_is_full(),
            SendError::Closed(_) => Refusal::NotLeader { leader: None },
        })?;
        answer.await.unwrap_or_else(unanswered)
    }
}

pub(super) fn mailbox_is_full() -> Refusal {
    let limit = super::LEADER_MAILBOX as u64;
    Refusal::Overloaded { resource: "the leader's mailbox".to_owned(), used: limit, limit }
}

fn unanswered<T>(_: oneshot::error::RecvError) -> Result<T, CallError> {
    Err(CallError::Unknown("the leadership ended before it answered".to_owned()))
}

fn closed(_: MailboxError) -> CallError {
    Refusal::NotLeader { leader: None }.into()
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Manager for ManagerHandle {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        let _permit = self.take_permit()?;
        let place = self.queue.enter()?;
        self.ask(|reply| Register(Box::new(registration), place, reply)).await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        let (reply, answer) = oneshot::channel();
        self.renewals.push(&self.current.get().leader, renewal, reply)?;
        answer.await.unwrap_or_else(unanswered)
    }

    fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        None
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        let _permit = self.take_permit()?;
        Ok(self.current.get().leader.send(Follow(subscription)).await.map_err(closed)??)
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        let executor = deregistration.executor;
        let has_crashed = deregistration.ending != Ending::Stop;
        self.ask(|reply| Deregister(deregistration, reply)).await?;

        if has_crashed {
            let mut crashes = self.crashes.lock().unwrap_or_else(abort_or_recover);
            crashes.push_front(executor);
            crashes.truncate(MAX_CRASHES);
        }
        Ok(())
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        let access = self.current.get();
        let published = access.published();
        match &published.refusal {
            Some(refusal) if published.is_outranked || published.is_withheld => Err(refusal.clone().into()),
            Some(_) | None => Ok(access.members.routing(&published)),
        }
    }

    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        Ok(LastRouting { routing: self.routing().await?, age: Duration::ZERO })
    }

    async fn watch_routing(&self, pace: Pace) -> Result<Updates, CallError> {
        let access = self.current.get();
        match &access.published().refusal {
            Some(refusal) => Err(refusal.clone().into()),
            None => Ok(access.feeds.watch(pace)),
        }
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| JoinGateway(join, reply)).await
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        self.ask(|reply| BeatGateway(beat, reply)).await
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| LeaveGateway(member, reply)).await
    }

    async fn report_reachability(&self, report: Report) -> Result<ReportAnswer, CallError> {
        self.ask(|reply| ReportReachability(report, reply)).await
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        let access = self.current.get();
        Ok(access.members.presence(&access.published(), name))
    }

    async fn status(&self, detail: Detail) -> Result<ClusterStatus, CallError> {
        match detail {
            Detail::Brief => {
                let view = self.snapshot().await?.view;
                Ok(blocking::if_large(self.executors(), move || view.status()).await)
            }
            Detail::Full => Ok(self.overview().await?.status),
        }
    }

    async fn drain_life(&self, id: ExecutorId, by: Option<String>) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| DrainLife { id, by, reply }).await
    }

    async fn steer(&self, steer: Steer, by: Option<String>) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| SteerPlacement { steer, by, reply }).await
    }

    async fn preview(&self, question: Question) -> Result<Preview, CallError> {
        let _permit = self.take_permit()?;
        let previewer = self.current.get().leader.send(AskPreviewer).await.map_err(closed)?;
        Ok(blocking::if_large(self.executors(), move || previewer.answer(&question)).await?)
    }

    async fn list_managers(&self) -> Result<Vec<Address>, CallError> {
        Ok(Vec::new())
    }

    async fn list_crashes(&self) -> Result<Vec<ExecutorId>, CallError> {
        Ok(self.crashes.lock().unwrap_or_else(abort_or_recover).clone().into())
    }

    async fn retry_object(&self, object: ObjectName) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| RetryObject { object, reply }).await
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        // Only the history knows who left under an earlier leader.
        let in_history = self.history.wait_for_entries().await?.iter().any(|entry| entry.left.contains(&name));
        self.ask(|reply| Forget { name, in_history, reply }).await
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| SetOplogStore(mark, reply)).await
    }

    async fn agree_on_database(&self, offered: Option<StoreMark>) -> Result<Option<StoreMark>, CallError> {
        // A stored mark never changes, so the published state is as good as the leader's.
        let stored = || self.published().state.database_mark();
        if let Some(mark) = offered
            && stored().is_none()
        {
            let _permit = self.take_permit()?;
            self.ask(|reply| OfferDatabaseMark { mark, reply }).await?;
        }
        Ok(stored())
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, CallError> {
        let _permit = self.take_permit()?;
        if let Some(shard) = query.shard {
            self.published().state.shard_count.shard(shard.0).map_err(Refusal::InvalidField)?;
        }
        Ok(query.page(&self.history.wait_for_entries().await?))
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        let _permit = self.take_permit()?;
        Ok(self.current.get().leader.send(AskQuotas(name)).await.map_err(closed)??)
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| ChangeQuota(change, reply)).await
    }

    async fn reserve(&self, request: ReservationRequest) -> Result<ReservationState, CallError> {
        self.ask(|reply| Reserve(request, reply)).await
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        let _permit = self.take_permit()?;
        Ok(self.current.get().leader.send(Explain(shard)).await.map_err(closed)??)
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool, by: Option<String>) -> Result<(), CallError> {
        let _permit = self.take_permit()?;
        self.ask(|reply| SetDraining { name, draining, by, reply }).await
    }
}
