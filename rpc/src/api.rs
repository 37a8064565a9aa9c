//! The services as traits over plain values. A client implements the trait by calling over the network; a server
//! is given something that implements it. So an actor's neighbour in a test is a struct with a few methods.

use crate::routing::Updates;
use crate::security::peer::PeerCredential;
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use leasehold_model::agents::{AgentPage, AgentQuery, DeletionAnswer, ShardsPage, ShardsQuery};
use leasehold_model::extras::RegistrationExtras;
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::host_report::RenewalExtras;
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{
    ClusterStatus, Deregistration, Inspection, Invocation, InvocationAnswer, Push, PushAnswer, Registration, Renewal,
    RoutingTable, ShardExplanation,
};
use leasehold_model::quota::{
    Granted, QuotaChange, QuotaReport, ReservationRequest, ReservationState, ResourceName, ResourceStatus,
};
use leasehold_model::report::ClusterReport;
use leasehold_model::routing::{Pace, Update};
use leasehold_model::{AgentId, CallError, ExecutorId, ExecutorName, Grant, Refusal, ShardId, StoreMark};
use std::sync::Arc;
use std::time::Duration;

/// The sets that `FollowShards` brings.
pub type Pushes = BoxStream<'static, Result<Push, CallError>>;

/// The tables that `WatchRoutingTable` brings, each with its members.
pub type Routings = BoxStream<'static, Result<Routing, CallError>>;

pub(crate) fn without_members(tables: BoxStream<'static, Result<Arc<RoutingTable>, CallError>>) -> Routings {
    tables.map_ok(Routing::from).boxed()
}

pub(crate) fn whole_tables(tables: Routings) -> Updates {
    tables.map_ok(|table| Update::Table(table).into()).boxed()
}

pub(crate) fn no_departures() -> CallError {
    Refusal::UnknownMethod { what: "forget and drain --until-exit; upgrade the managers".to_owned() }.into()
}

pub(crate) fn no_membership() -> CallError {
    Refusal::UnknownMethod { what: "gateway membership".to_owned() }.into()
}

/// The manager, as executors, routers and operators see it.
#[async_trait]
pub trait ManagerApi: Send + Sync + 'static {
    /// `Register`: committed before it is answered, idempotent by executor id (R34).
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn register(&self, registration: Registration) -> Result<Grant, CallError>;

    /// `Register` with its optional parts. The default drops them, so an implementation that forwards calls must forward this one.
    ///
    /// # Errors
    /// As [`ManagerApi::register`].
    async fn register_with(&self, registration: Registration, _: RegistrationExtras) -> Result<Granted, CallError> {
        self.register(registration).await.map(Granted::from)
    }

    /// `RenewShardLease`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError>;

    /// `RenewShardLease` with its optional parts. The default drops them, so a wrapper must forward this method too.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn renew_with(&self, renewal: Renewal, _: RenewalExtras) -> Result<Granted, CallError> {
        self.renew(renewal).await.map(Granted::from)
    }

    /// `FollowShards`: a follower's set now, then again after each change (newest wins). Ends with the leadership, with the
    /// registration, or when the follower opens another stream.
    ///
    /// # Errors
    /// A refusal with its reason; unless it is implemented, `UNKNOWN_METHOD`.
    async fn follow_shards(&self, _: Subscription) -> Result<Pushes, CallError> {
        Err(Refusal::UnknownMethod { what: "following shards".to_owned() }.into())
    }

    /// `Deregister`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError>;

    /// `Deregister` with the final quota totals. Without them, capacity that the executor holds is written off. The default
    /// drops them, so a wrapper must forward this method too.
    ///
    /// # Errors
    /// As [`ManagerApi::deregister`].
    async fn deregister_with(&self, deregistration: Deregistration, _: Option<QuotaReport>) -> Result<(), CallError> {
        self.deregister(deregistration).await
    }

    /// `GetRoutingTable`: the committed owners.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn routing_table(&self) -> Result<Arc<RoutingTable>, CallError>;

    /// `WatchRoutingTable`: the table now, then again after each change (newest wins: one may be skipped). Ends when the leadership ends.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn watch_routing_table(&self) -> Result<BoxStream<'static, Result<Arc<RoutingTable>, CallError>>, CallError>;

    /// `GetRoutingTable` with gateways and tunnel records. The default has none, so a wrapper must forward this method too.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn routing(&self) -> Result<Routing, CallError> {
        self.routing_table().await.map(Routing::from)
    }

    /// `WatchRoutingTable` with gateways and tunnel records. The default has none.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn watch_routing(&self) -> Result<Routings, CallError> {
        self.watch_routing_table().await.map(without_members)
    }

    /// `WatchRoutingTable` as it travels: the table now, then differences. [`crate::routing::tables`] applies them. The default
    /// sends a table for each change.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn routing_updates(&self, _: Pace) -> Result<Updates, CallError> {
        self.watch_routing().await.map(whole_tables)
    }

    /// `JoinGateway`: committed before it is answered, and safe to repeat.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; `UNKNOWN_METHOD` from a manager that knows no tunnels.
    async fn join_gateway(&self, _: Join) -> Result<Joined, CallError> {
        Err(no_membership())
    }

    /// `BeatGateway`: its notices are committed before it is answered. Safe to repeat.
    ///
    /// # Errors
    /// `UNKNOWN_EXECUTOR` if that membership has ended: join again, then claim again. Otherwise as [`ManagerApi::join_gateway`].
    async fn beat_gateway(&self, _: Beat) -> Result<BeatAnswer, CallError> {
        Err(no_membership())
    }

    /// `LeaveGateway`: ends a membership and clears its tunnel records. Succeeds if it has ended already.
    ///
    /// # Errors
    /// As [`ManagerApi::join_gateway`].
    async fn leave_gateway(&self, _: Member) -> Result<(), CallError> {
        Err(no_membership())
    }

    /// `GetPresence`.
    ///
    /// # Errors
    /// A refusal with its reason; `UNKNOWN_METHOD` from a manager that knows no tunnels.
    async fn presence(&self, _: ExecutorName) -> Result<PresenceReport, CallError> {
        Err(no_membership())
    }

    /// `GetClusterStatus`.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn status(&self) -> Result<ClusterStatus, CallError>;

    /// `GetClusterStatus` with details. The default has none.
    ///
    /// # Errors
    /// A refusal with its reason; `STORE_UNAVAILABLE` when nobody can lead because etcd has no quorum.
    async fn report(&self) -> Result<ClusterReport, CallError> {
        self.status().await.map(ClusterReport::from)
    }

    /// `DrainLife`: a drain that the next process under the same name does not inherit. A server passes on who asked, for
    /// the history; a client sends the user of its dialer instead.
    ///
    /// # Errors
    /// `UNKNOWN_EXECUTOR`, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn drain_life(&self, _: ExecutorId, _by: Option<String>) -> Result<(), CallError> {
        Err(no_departures())
    }

    /// `ForgetExecutor`: this name left on purpose, so it is no trouble and blocks no restart.
    ///
    /// # Errors
    /// `INVALID_FIELD` for a name that is registered or unknown, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn forget_executor(&self, _: ExecutorName) -> Result<(), CallError> {
        Err(no_departures())
    }

    /// `SetOplogStore`: moves the cluster to the oplog store with this mark.
    ///
    /// # Errors
    /// `INVALID_FIELD` while an executor is registered, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn set_oplog_store(&self, _: StoreMark) -> Result<(), CallError> {
        Err(Refusal::UnknownMethod { what: "setting the oplog store".to_owned() }.into())
    }

    /// `GetQuotas`: the named resource with its holders, or all resources without them.
    ///
    /// # Errors
    /// `INVALID_FIELD` for an unknown name; unless it is implemented, `UNKNOWN_METHOD`.
    async fn quotas(&self, _: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        Err(no_quotas())
    }

    /// `ChangeQuota`: committed before it is answered, and safe to repeat.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn change_quota(&self, _: QuotaChange) -> Result<(), CallError> {
        Err(no_quotas())
    }

    /// `Reserve`: committed before it is answered, and safe to repeat. Dropping the call gives up its place in line.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; `UNKNOWN_METHOD` while a manager cannot store reservations.
    async fn reserve(&self, _: ReservationRequest) -> Result<ReservationState, CallError> {
        Err(no_quotas())
    }

    /// `ExplainShard`.
    ///
    /// # Errors
    /// A refusal with its reason.
    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError>;

    /// `SetDraining`: asks an executor (by name) to leave, or to stay after all.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn set_draining(&self, name: ExecutorName, draining: bool) -> Result<(), CallError>;

    /// `SetDraining` as a server passes it on: with who asked, for the history. The default drops that.
    ///
    /// # Errors
    /// As [`ManagerApi::set_draining`].
    async fn set_draining_by(&self, name: ExecutorName, draining: bool, _by: Option<String>) -> Result<(), CallError> {
        self.set_draining(name, draining).await
    }

    /// `GetHistory`: one page, oldest first. Empty when there are no more.
    ///
    /// # Errors
    /// A refusal with its reason; unless it is implemented, `UNKNOWN_METHOD`.
    async fn history(&self, _: Query) -> Result<Vec<Entry>, CallError> {
        Err(Refusal::UnknownMethod { what: "the history".to_owned() }.into())
    }
}

pub(crate) fn no_quotas() -> CallError {
    Refusal::UnknownMethod { what: "quotas at this manager".to_owned() }.into()
}

/// An executor, as its manager sees it.
#[async_trait]
pub trait ExecutorApi: Send + Sync + 'static {
    /// `AssignShards`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn assign(&self, push: Push) -> Result<PushAnswer, CallError>;

    /// `AssignShards` with the hint to renew at once. The default drops the hint. A follower needs no such call: it renews
    /// after every set on its stream.
    ///
    /// # Errors
    /// As [`ExecutorApi::assign`].
    async fn assign_and_renew(&self, push: Push) -> Result<PushAnswer, CallError> {
        self.assign(push).await
    }

    /// `Inspect`: what this process holds. Never refused.
    ///
    /// # Errors
    /// Only if the call did not get through.
    async fn inspect(&self) -> Result<Inspection, CallError>;

    /// `ListAgents`: the agents of a shard that this process holds, page by page.
    ///
    /// # Errors
    /// A refusal with its reason; unless it is implemented, `UNKNOWN_METHOD`.
    async fn list_agents(&self, _: AgentQuery) -> Result<AgentPage, CallError> {
        Err(Refusal::UnknownMethod { what: "listing agents".to_owned() }.into())
    }

    /// `ListAgents` for several shards, page by page. By default a page ends with the first shard.
    ///
    /// # Errors
    /// As [`ExecutorApi::list_agents`].
    async fn list_agents_of(&self, query: ShardsQuery) -> Result<ShardsPage, CallError> {
        let Some(&shard) = query.shards.first() else { return Ok(ShardsPage::default()) };
        let page = self.list_agents(AgentQuery { shard, after: query.after, limit: query.limit }).await?;
        Ok(ShardsPage::of_first(shard, page))
    }
}

/// Something that runs invocations: an executor, or a gateway in front of all of them.
#[async_trait]
pub trait InvokeApi: Send + Sync + 'static {
    /// Whether this is the executor of this life. An address outlives who had it, and the next one there may be of another cluster: so
    /// whoever means one executor says which. A gateway is none.
    fn is(&self, _: ExecutorId) -> bool {
        false
    }

    /// Over a network: the same for the executor of this life alone, which shares the connection. `None`: it is nobody's address.
    fn only(&self, _: ExecutorId) -> Option<Arc<dyn InvokeApi>> {
        None
    }

    /// As [`InvokeApi::only`], where the other end is the gateway that holds the executor's tunnel. Calls also carry the caller
    /// token, and the credential of the gateway that makes them.
    fn relayed(&self, executor: ExecutorId, _: Option<&PeerCredential>) -> Option<Arc<dyn InvokeApi>> {
        self.only(executor)
    }

    /// `Invoke`, answered within `within`.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome.
    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError>;

    /// `Delete`, answered within `within`. An agent that is not there is as good as deleted, so repeating it is harmless
    /// until somebody calls the agent again, which begins a new one.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn delete(&self, _: AgentId, _: Duration) -> Result<DeletionAnswer, CallError> {
        Err(Refusal::UnknownMethod { what: "deleting agents".to_owned() }.into())
    }
}
