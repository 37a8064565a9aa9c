//! The released trait of the manager. Its methods and defaults are fixed.

use crate::manager::{no_departures, no_membership, no_quotas, unknown_method};
use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use leasehold_model::compat::protocol::{
    Deregistration, Grant, Granted, Registration, RegistrationExtras, Renewal, RenewalExtras,
};
use leasehold_model::compat::status::{ClusterReport, ClusterStatus};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{Push, RoutingTable, ShardExplanation};
use leasehold_model::quota::{QuotaChange, QuotaReport, ResourceName, ResourceStatus};
use leasehold_model::{CallError, ExecutorId, ExecutorName, ShardId, StoreMark};
use std::sync::Arc;

/// The sets that `FollowShards` brings.
///
/// Kept for released programs. Its successor is [`crate::manager::Pushes`].
pub type Pushes = BoxStream<'static, Result<Push, CallError>>;

/// The tables that `WatchRoutingTable` brings, each with its members.
///
/// Kept for released programs. Its successor is [`crate::routing::Routings`].
pub type Routings = BoxStream<'static, Result<Routing, CallError>>;

/// The manager, as programs outside this workspace call or implement it. Every [`Manager`](crate::manager::Manager) is one.
///
/// Kept for released programs. Its successor is [`crate::manager::Manager`].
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
        Err(unknown_method("following shards").into())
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
        Ok(self.watch_routing_table().await?.map_ok(Routing::from).boxed())
    }

    /// `JoinGateway`: committed before it is answered, and safe to repeat.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; `UNKNOWN_METHOD` from a manager that knows no tunnels.
    async fn join_gateway(&self, _: Join) -> Result<Joined, CallError> {
        Err(no_membership().into())
    }

    /// `BeatGateway`: its notices are committed before it is answered. Safe to repeat.
    ///
    /// # Errors
    /// `UNKNOWN_EXECUTOR` if that membership has ended: join again, then claim again. Otherwise as [`ManagerApi::join_gateway`].
    async fn beat_gateway(&self, _: Beat) -> Result<BeatAnswer, CallError> {
        Err(no_membership().into())
    }

    /// `LeaveGateway`: ends a membership and clears its tunnel records. Succeeds if it has ended already.
    ///
    /// # Errors
    /// As [`ManagerApi::join_gateway`].
    async fn leave_gateway(&self, _: Member) -> Result<(), CallError> {
        Err(no_membership().into())
    }

    /// `GetPresence`.
    ///
    /// # Errors
    /// A refusal with its reason; `UNKNOWN_METHOD` from a manager that knows no tunnels.
    async fn presence(&self, _: ExecutorName) -> Result<PresenceReport, CallError> {
        Err(no_membership().into())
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
        Err(no_departures().into())
    }

    /// `ForgetExecutor`: this name left on purpose, so it is no trouble and blocks no restart.
    ///
    /// # Errors
    /// `INVALID_FIELD` for a name that is registered or unknown, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn forget_executor(&self, _: ExecutorName) -> Result<(), CallError> {
        Err(no_departures().into())
    }

    /// `SetOplogStore`: moves the cluster to the oplog store with this mark.
    ///
    /// # Errors
    /// `INVALID_FIELD` while an executor is registered, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn set_oplog_store(&self, _: StoreMark) -> Result<(), CallError> {
        Err(unknown_method("setting the oplog store").into())
    }

    /// `GetQuotas`: the named resource with its holders, or all resources without them.
    ///
    /// # Errors
    /// `INVALID_FIELD` for an unknown name; unless it is implemented, `UNKNOWN_METHOD`.
    async fn quotas(&self, _: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        Err(no_quotas().into())
    }

    /// `ChangeQuota`: committed before it is answered, and safe to repeat.
    ///
    /// # Errors
    /// A refusal with its reason, or an unknown outcome; unless it is implemented, `UNKNOWN_METHOD`.
    async fn change_quota(&self, _: QuotaChange) -> Result<(), CallError> {
        Err(no_quotas().into())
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
        Err(unknown_method("the history").into())
    }
}
