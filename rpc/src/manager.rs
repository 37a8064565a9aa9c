//! The manager's services as one trait over plain values.

use crate::routing::{LastRouting, Updates};
use crate::witness::Witnesses;
use async_trait::async_trait;
use futures::stream::BoxStream;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{Push, ShardExplanation};
use leasehold_model::plan::{Preview, Question};
use leasehold_model::problem::ObjectName;
use leasehold_model::protocol::{Deregistration, Grant, Registration, Renewal};
use leasehold_model::quota::{QuotaChange, ReservationRequest, ReservationState, ResourceName, ResourceStatus};
use leasehold_model::reachability::{Report, ReportAnswer};
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::{Address, ExecutorId, ExecutorName, ShardId, StoreMark};
use std::sync::Arc;

/// What a manager lacks that does not know `AgreeOnDatabase`.
pub(crate) const DATABASE_MARKS: &str = "the mark of the database of objects";

/// The stream of `FollowShards`. Each item is the whole set of shards that the executor is to hold.
pub type Pushes = BoxStream<'static, Result<Push, CallError>>;

/// The manager, as executors, routers and operators see it: one method for each call of `leasehold.v1`.
///
/// A call ends as applied, refused or unknown. A method that is not implemented refuses with `UNKNOWN_METHOD`.
/// An implementation that forwards calls should deny `clippy::missing_trait_methods`, so that it
/// cannot forget a method.
#[async_trait]
pub trait Manager: Send + Sync + 'static {
    /// `Register`: committed before it is answered, and safe to repeat with the same executor id.
    async fn register(&self, _registration: Registration) -> Result<Grant, CallError> {
        Err(unknown_method("registering"))
    }

    /// `RenewShardLease`.
    async fn renew(&self, _renewal: Renewal) -> Result<Grant, CallError> {
        Err(unknown_method("renewing"))
    }

    /// The interface for `ExtendLease` and `PollWitness`. A client returns `None` if it cannot call each manager at
    /// that manager's own address. A manager returns `None` if it is not a witness.
    fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        None
    }

    /// `FollowShards`: an executor's set of shards now, and again after each change. A set may be skipped if a newer
    /// one is ready. The stream ends when the manager stops leading, when the executor's registration ends, or when the
    /// executor opens another stream.
    async fn follow_shards(&self, _subscription: Subscription) -> Result<Pushes, CallError> {
        Err(unknown_method("following shards"))
    }

    /// `Deregister`.
    async fn deregister(&self, _deregistration: Deregistration) -> Result<(), CallError> {
        Err(unknown_method("deregistering"))
    }

    /// `GetRoutingTable`: the committed owners, gateways and tunnel records.
    async fn routing(&self) -> Result<Routing, CallError> {
        Err(unknown_method("routing"))
    }

    /// `GetRoutingTable` with `allow_stale`: the last table that this manager knows, whether it leads or not.
    /// `NOT_LEADER` if it knows none.
    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        Err(unknown_method("stale routing tables"))
    }

    /// `WatchRoutingTable`: the table now, then differences, which [`crate::routing::tables`] applies. The stream ends
    /// when the manager stops leading.
    async fn watch_routing(&self, _pace: Pace) -> Result<Updates, CallError> {
        Err(unknown_method("watching the routing table"))
    }

    /// `JoinGateway`: committed before it is answered, and safe to repeat.
    async fn join_gateway(&self, _join: Join) -> Result<Joined, CallError> {
        Err(unknown_method("join gateway"))
    }

    /// `BeatGateway`: its notices are committed before it is answered. Safe to repeat. `UNKNOWN_EXECUTOR` means that
    /// the membership has ended: join again, then report the tunnels again.
    async fn beat_gateway(&self, _beat: Beat) -> Result<BeatAnswer, CallError> {
        Err(unknown_method("beat gateway"))
    }

    /// `LeaveGateway`: ends a membership and clears its tunnel records. Succeeds if it has ended already.
    async fn leave_gateway(&self, _member: Member) -> Result<(), CallError> {
        Err(unknown_method("leave gateway"))
    }

    /// `ReportReachability`: which hosts a gateway reaches. Safe to repeat.
    async fn report_reachability(&self, _report: Report) -> Result<ReportAnswer, CallError> {
        Err(unknown_method("report reachability"))
    }

    /// `GetPresence`.
    async fn presence(&self, _name: ExecutorName) -> Result<PresenceReport, CallError> {
        Err(unknown_method("presence"))
    }

    /// `GetClusterStatus`. A request with `Detail::Full` is refused with `STORE_UNAVAILABLE` if no manager can lead
    /// because etcd has no quorum.
    async fn status(&self, _detail: Detail) -> Result<ClusterStatus, CallError> {
        Err(unknown_method("the status"))
    }

    /// `ExplainShard`.
    async fn explain(&self, _shard: ShardId) -> Result<ShardExplanation, CallError> {
        Err(unknown_method("explaining a shard"))
    }

    /// `GetHistory`: one page, oldest first. Empty when there are no more.
    async fn history(&self, _query: Query) -> Result<Vec<Entry>, CallError> {
        Err(unknown_method("the history"))
    }

    /// `SetDraining`: asks an executor to leave, or to stay after all.
    ///
    /// `by` names the requester, for the history. A server fills it in when it calls the manager. A client ignores it,
    /// and sends the user that is set on its dialer instead.
    async fn set_draining(&self, _name: ExecutorName, _draining: bool, _by: Option<String>) -> Result<(), CallError> {
        Err(unknown_method("draining"))
    }

    /// `DrainLife`: drains only the process with this id. Unlike with `SetDraining`, a later process with the same name
    /// is not drained.
    async fn drain_life(&self, _id: ExecutorId, _by: Option<String>) -> Result<(), CallError> {
        Err(unknown_method("drain life"))
    }

    /// `ForgetExecutor`: says that the executor of this name has left on purpose, so the status no longer reports it as
    /// missing, and it blocks no restart. Refused for a name that is registered or unknown.
    async fn forget_executor(&self, _name: ExecutorName) -> Result<(), CallError> {
        Err(unknown_method("forget executor"))
    }

    /// `SteerPlacement`: an operator's command about placement, such as moving or pinning a shard, or pausing the
    /// balancing. Committed before it is answered, and safe to repeat.
    async fn steer(&self, _steer: Steer, _by: Option<String>) -> Result<(), CallError> {
        Err(unknown_method("steer"))
    }

    /// `PreviewPlacement`: what placement would do.
    async fn preview(&self, _question: Question) -> Result<Preview, CallError> {
        Err(unknown_method("preview"))
    }

    /// `ListManagers`: up to eight managers that run now. Empty from a manager without standbys.
    async fn list_managers(&self) -> Result<Vec<Address>, CallError> {
        Err(unknown_method("list managers"))
    }

    /// `ListCrashes`: the last 1,024 executors that were deregistered as crashed under this leader.
    async fn list_crashes(&self) -> Result<Vec<ExecutorId>, CallError> {
        Err(unknown_method("list crashes"))
    }

    /// `RetryObject`: asks the host that reports a problem of this object to retry it. Refused if none does.
    async fn retry_object(&self, _object: ObjectName) -> Result<(), CallError> {
        Err(unknown_method("retry object"))
    }

    /// `SetOplogStore`: moves the cluster to the oplog store with this mark. Refused while an executor is registered.
    async fn set_oplog_store(&self, _mark: StoreMark) -> Result<(), CallError> {
        Err(unknown_method("setting the oplog store"))
    }

    /// `AgreeOnDatabase`: the mark of the cluster's database of objects. A cluster that has none first commits the
    /// `offered` one. A manager of 0.1.7 refuses with `UNKNOWN_METHOD`.
    async fn agree_on_database(&self, _offered: Option<StoreMark>) -> Result<Option<StoreMark>, CallError> {
        Err(unknown_method(DATABASE_MARKS))
    }

    /// `GetQuotas`: with a name, returns that quota and the executors that hold parts of it. Without a name, returns
    /// all quotas, but not their holders.
    async fn quotas(&self, _name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        Err(unknown_method("quotas"))
    }

    /// `ChangeQuota`: committed before it is answered, and safe to repeat.
    async fn change_quota(&self, _change: QuotaChange) -> Result<(), CallError> {
        Err(unknown_method("change quota"))
    }

    /// `Reserve`: committed before it is answered, and safe to repeat. Dropping the call gives up its place in line.
    async fn reserve(&self, _request: ReservationRequest) -> Result<ReservationState, CallError> {
        Err(unknown_method("reserve"))
    }
}

pub(crate) fn unknown_method(what: &str) -> CallError {
    Refusal::UnknownMethod { what: what.to_owned() }.into()
}
