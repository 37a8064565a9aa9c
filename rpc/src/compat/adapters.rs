//! A [`Manager`] as a [`ManagerApi`], and the other way round.

use super::{ManagerApi, Pushes, Routings};
use crate::manager::{self, Manager};
use crate::managers::Managers;
use crate::routing::{self, LastRouting, Updates};
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use leasehold_model::compat::protocol::ending_of;
use leasehold_model::compat::protocol::{
    Deregistration, Grant, Granted, Registration, RegistrationExtras, Renewal, RenewalExtras,
};
use leasehold_model::compat::status::{ClusterReport, ClusterStatus};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{RoutingTable, ShardExplanation};
use leasehold_model::plan::{Preview, Question};
use leasehold_model::quota::{QuotaChange, QuotaReport, ResourceName, ResourceStatus};
use leasehold_model::routing::{Pace, Update};
use leasehold_model::status::{self, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::{Address, CallError, ExecutorId, ExecutorName, ShardId, StoreMark, error, protocol};
use std::sync::Arc;
use std::time::Duration;

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<M: Manager + ?Sized> ManagerApi for M {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        Ok(self.register_with(registration, RegistrationExtras::default()).await?.grant)
    }

    async fn register_with(
        &self,
        registration: Registration,
        extras: RegistrationExtras,
    ) -> Result<Granted, CallError> {
        Ok(Manager::register(self, (registration, extras).into()).await?.into())
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        Ok(self.renew_with(renewal, RenewalExtras::default()).await?.grant)
    }

    async fn renew_with(&self, renewal: Renewal, extras: RenewalExtras) -> Result<Granted, CallError> {
        Ok(Manager::renew(self, (renewal, extras).into()).await?.into())
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        self.deregister_with(deregistration, None).await
    }

    async fn deregister_with(&self, leaver: Deregistration, quotas: Option<QuotaReport>) -> Result<(), CallError> {
        let Deregistration { executor, lease_key } = leaver;
        Ok(Manager::deregister(
            self,
            protocol::Deregistration { executor, lease_key, ending: ending_of(quotas.as_ref()), quotas },
        )
        .await?)
    }

    async fn routing_table(&self) -> Result<Arc<RoutingTable>, CallError> {
        Ok(Manager::routing(self).await?.table)
    }

    async fn watch_routing_table(&self) -> Result<BoxStream<'static, Result<Arc<RoutingTable>, CallError>>, CallError> {
        Ok(ManagerApi::watch_routing(self).await?.map_ok(|routing| routing.table).boxed())
    }

    async fn watch_routing(&self) -> Result<Routings, CallError> {
        Ok(routing::tables(Manager::watch_routing(self, Pace::AtOnce).await?).err_into().boxed())
    }

    async fn status(&self) -> Result<ClusterStatus, CallError> {
        Ok(ClusterReport::from(Manager::status(self, Detail::Brief).await?).status)
    }

    async fn report(&self) -> Result<ClusterReport, CallError> {
        Ok(Manager::status(self, Detail::Full).await?.into())
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool) -> Result<(), CallError> {
        Ok(Manager::set_draining(self, name, draining, None).await?)
    }

    async fn set_draining_by(&self, name: ExecutorName, draining: bool, by: Option<String>) -> Result<(), CallError> {
        Ok(Manager::set_draining(self, name, draining, by).await?)
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        Ok(Manager::follow_shards(self, subscription).await?.err_into().boxed())
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        Ok(Manager::routing(self).await?)
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        Ok(Manager::join_gateway(self, join).await?)
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        Ok(Manager::beat_gateway(self, beat).await?)
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        Ok(Manager::leave_gateway(self, member).await?)
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        Ok(Manager::presence(self, name).await?)
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        Ok(Manager::explain(self, shard).await?)
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, CallError> {
        Ok(Manager::history(self, query).await?)
    }

    async fn drain_life(&self, id: ExecutorId, by: Option<String>) -> Result<(), CallError> {
        Ok(Manager::drain_life(self, id, by).await?)
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), CallError> {
        Ok(Manager::forget_executor(self, name).await?)
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), CallError> {
        Ok(Manager::set_oplog_store(self, mark).await?)
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        Ok(Manager::quotas(self, name).await?)
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        Ok(Manager::change_quota(self, change).await?)
    }
}

impl Managers {
    /// As [`Managers::over`], for managers that implement [`ManagerApi`].
    ///
    /// # Panics
    /// When there are no `addresses`.
    #[must_use]
    pub fn with(addresses: &[Address], dial: impl Fn(&Address) -> Arc<dyn ManagerApi> + Send + Sync + 'static) -> Self {
        Self::over(addresses, move |address| Arc::new(Released(dial(address))))
    }
}

/// It has no `reserve`, so gateways reserve through executors.
struct Released(Arc<dyn ManagerApi>);

#[async_trait]
impl Manager for Released {
    async fn register(&self, registration: protocol::Registration) -> Result<protocol::Grant, error::CallError> {
        let (registration, extras) = registration.into();
        Ok(self.0.register_with(registration, extras).await?.into())
    }

    async fn renew(&self, renewal: protocol::Renewal) -> Result<protocol::Grant, error::CallError> {
        let (renewal, extras) = renewal.into();
        Ok(self.0.renew_with(renewal, extras).await?.into())
    }

    async fn deregister(&self, leaver: protocol::Deregistration) -> Result<(), error::CallError> {
        let protocol::Deregistration { executor, lease_key, quotas, .. } = leaver;
        Ok(self.0.deregister_with(Deregistration { executor, lease_key }, quotas).await?)
    }

    async fn last_routing(&self) -> Result<LastRouting, error::CallError> {
        Ok(LastRouting { routing: self.0.routing().await?, age: Duration::ZERO })
    }

    async fn watch_routing(&self, _: Pace) -> Result<Updates, error::CallError> {
        Ok(self.0.watch_routing().await?.map_ok(|table| Update::Table(table).into()).err_into().boxed())
    }

    async fn status(&self, detail: Detail) -> Result<status::ClusterStatus, error::CallError> {
        match detail {
            Detail::Brief => Ok(self.0.status().await?.into()),
            Detail::Full => Ok(self.0.report().await?.into()),
        }
    }

    async fn set_draining(
        &self,
        name: ExecutorName,
        draining: bool,
        by: Option<String>,
    ) -> Result<(), error::CallError> {
        Ok(self.0.set_draining_by(name, draining, by).await?)
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<manager::Pushes, error::CallError> {
        Ok(self.0.follow_shards(subscription).await?.err_into().boxed())
    }

    async fn routing(&self) -> Result<Routing, error::CallError> {
        Ok(self.0.routing().await?)
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, error::CallError> {
        Ok(self.0.join_gateway(join).await?)
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, error::CallError> {
        Ok(self.0.beat_gateway(beat).await?)
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), error::CallError> {
        Ok(self.0.leave_gateway(member).await?)
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, error::CallError> {
        Ok(self.0.presence(name).await?)
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, error::CallError> {
        Ok(self.0.explain(shard).await?)
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, error::CallError> {
        Ok(self.0.history(query).await?)
    }

    async fn drain_life(&self, id: ExecutorId, by: Option<String>) -> Result<(), error::CallError> {
        Ok(self.0.drain_life(id, by).await?)
    }

    async fn steer(&self, _: Steer, _: Option<String>) -> Result<(), error::CallError> {
        Err(crate::manager::no_steering())
    }

    async fn preview(&self, _: Question) -> Result<Preview, error::CallError> {
        Err(crate::manager::no_steering())
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), error::CallError> {
        Ok(self.0.forget_executor(name).await?)
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), error::CallError> {
        Ok(self.0.set_oplog_store(mark).await?)
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, error::CallError> {
        Ok(self.0.quotas(name).await?)
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), error::CallError> {
        Ok(self.0.change_quota(change).await?)
    }
}
