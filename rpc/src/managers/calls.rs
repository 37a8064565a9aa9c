//! Says for each call of [`Manager`] which of the managers are asked, and whether it may be repeated.

use super::{Managers, Trail, is_for_another};
use crate::manager::{Manager, Pushes};
use crate::routing::{LastRouting, Updates};
use crate::witness::Witnesses;
use async_trait::async_trait;
use futures::future::join_all;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::ShardExplanation;
use leasehold_model::plan::{Preview, Question};
use leasehold_model::problem::ObjectName;
use leasehold_model::protocol::{Deregistration, Grant, Registration, Renewal};
use leasehold_model::quota::{QuotaChange, ReservationRequest, ReservationState, ResourceName, ResourceStatus};
use leasehold_model::reachability::{Report, ReportAnswer};
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::{Address, ExecutorId, ExecutorName, ShardId, StoreMark};
use std::sync::{Arc, OnceLock};

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Manager for Managers {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        let registration = &registration;
        let grant = self.once(|manager| async move { manager.register(registration.clone()).await }).await?;
        self.note(&grant);
        Ok(grant)
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        let renewal = &renewal;
        let grant = self.once(|manager| async move { manager.renew(renewal.clone()).await }).await?;
        self.note(&grant);
        Ok(grant)
    }

    fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        self.dialer.as_ref()?.witnesses()
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        // Only the preferred manager is asked. A failure does not count against it, because the outcomes of renewals
        // decide which manager is preferred.
        let preferred = self.next(&Trail::default()).expect("nobody was asked yet");
        let subscription = &subscription;
        let open = |manager: Arc<dyn Manager>| async move { manager.follow_shards(subscription.clone()).await };
        preferred.link.ask(self.deadline, &open).await
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        let deregistration = &deregistration;
        self.once(|manager| async move { manager.deregister(deregistration.clone()).await }).await
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        self.of_all(|manager| async move { manager.routing().await }).await
    }

    /// Asks all configured managers at once, and takes the highest revision. It uses new connections, so that the
    /// preferred manager stays as it is.
    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        let within = self.deadline / u32::try_from(self.configured.len()).unwrap_or(u32::MAX);
        let ask = &|manager: Arc<dyn Manager>| async move { manager.last_routing().await };
        let asked = self.configured.iter().map(|address| async move { (self.dial)(address).ask(within, ask).await });
        let revision = |answer: &Result<LastRouting, _>| answer.as_ref().ok().map(|it| it.routing.table.revision);
        join_all(asked).await.into_iter().max_by_key(revision).expect("at least one manager")
    }

    async fn watch_routing(&self, pace: Pace) -> Result<Updates, CallError> {
        self.of_all(|manager| async move { manager.watch_routing(pace).await }).await
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        let join = &join;
        self.of_all(|manager| async move { manager.join_gateway(join.clone()).await }).await
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        let beat = &beat;
        self.of_all(|manager| async move { manager.beat_gateway(beat.clone()).await }).await
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        let member = &member;
        self.of_all(|manager| async move { manager.leave_gateway(member.clone()).await }).await
    }

    async fn report_reachability(&self, report: Report) -> Result<ReportAnswer, CallError> {
        let report = &report;
        self.of_all(|manager| async move { manager.report_reachability(report.clone()).await }).await
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        let name = &name;
        self.of_all(|manager| async move { manager.presence(name.clone()).await }).await
    }

    async fn status(&self, detail: Detail) -> Result<ClusterStatus, CallError> {
        // A manager that cannot use its store does not lead, but another one may, so the call goes on. If no leader is
        // found, the store's failure is the error to report.
        let outage = &OnceLock::new();
        let answer = self.of_all(|manager| async move {
            match manager.status(detail).await {
                Err(error @ CallError::Refused(Refusal::StoreUnavailable { .. })) => {
                    outage.get_or_init(|| error);
                    Err(Refusal::NotLeader { leader: None }.into())
                }
                answer => answer,
            }
        });
        answer.await.map_err(|error| match outage.get() {
            Some(outage) if is_for_another(&error) => outage.clone(),
            Some(_) | None => error,
        })
    }

    async fn drain_life(&self, id: ExecutorId, by: Option<String>) -> Result<(), CallError> {
        let by = &by;
        self.of_all(|manager| async move { manager.drain_life(id, by.clone()).await }).await
    }

    async fn steer(&self, steer: Steer, by: Option<String>) -> Result<(), CallError> {
        let steer = &steer;
        let by = &by;
        self.of_all(|manager| async move { manager.steer(steer.clone(), by.clone()).await }).await
    }

    async fn preview(&self, question: Question) -> Result<Preview, CallError> {
        let question = &question;
        self.of_all(|manager| async move { manager.preview(question.clone()).await }).await
    }

    async fn list_managers(&self) -> Result<Vec<Address>, CallError> {
        let listed = self.of_all(|manager| async move { manager.list_managers().await }).await?;
        if let Some(dialer) = &self.dialer {
            dialer.listed_managers().clone_from(&listed);
        }
        Ok(listed)
    }

    async fn list_crashes(&self) -> Result<Vec<ExecutorId>, CallError> {
        self.of_all(|manager| async move { manager.list_crashes().await }).await
    }

    async fn retry_object(&self, object: ObjectName) -> Result<(), CallError> {
        let object = &object;
        self.of_all(|manager| async move { manager.retry_object(object.clone()).await }).await
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), CallError> {
        let name = &name;
        self.of_all(|manager| async move { manager.forget_executor(name.clone()).await }).await
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), CallError> {
        self.of_all(|manager| async move { manager.set_oplog_store(mark).await }).await
    }

    async fn agree_on_database(&self, offered: Option<StoreMark>) -> Result<Option<StoreMark>, CallError> {
        self.of_all(|manager| async move { manager.agree_on_database(offered).await }).await
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, CallError> {
        let query = &query;
        self.of_all(|manager| async move { manager.history(query.clone()).await }).await
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        let name = &name;
        self.of_all(|manager| async move { manager.quotas(name.clone()).await }).await
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        let change = &change;
        self.of_all(|manager| async move { manager.change_quota(change.clone()).await }).await
    }

    async fn reserve(&self, request: ReservationRequest) -> Result<ReservationState, CallError> {
        let request = &request;
        self.once(|manager| async move { manager.reserve(request.clone()).await }).await
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        self.of_all(|manager| async move { manager.explain(shard).await }).await
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool, by: Option<String>) -> Result<(), CallError> {
        let name = &name;
        let by = &by;
        self.of_all(|manager| async move { manager.set_draining(name.clone(), draining, by.clone()).await }).await
    }
}
