//! The manager's API in distributed mode.
//!
//! While this process leads, [`ManagerFront`] passes each request to the leader's handle. Otherwise it answers
//! `NOT_LEADER` with the leader's address.

mod reports;

use super::gate::Gate;
use super::handle::ManagerHandle;
use super::live_managers::LiveManagers;
use super::table_keeper::KeptTable;
use super::witness::Witness;
use async_trait::async_trait;
use futures::StreamExt;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::Subscription;
use leasehold_model::history::{Entry, Query};
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::ShardExplanation;
use leasehold_model::plan::{Preview, Question};
use leasehold_model::poison::abort_or_recover;
use leasehold_model::problem::ObjectName;
use leasehold_model::protocol::{Deregistration, Grant, Registration, Renewal};
use leasehold_model::quota::{QuotaChange, ReservationRequest, ReservationState, ResourceName, ResourceStatus};
use leasehold_model::reachability::{Report, ReportAnswer};
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::{Address, ExecutorId, ExecutorName, ShardId, StoreMark};
use leasehold_persistence::election::Roster;
use leasehold_rpc::greeting::Greeter;
use leasehold_rpc::manager::{Manager, Pushes};
use leasehold_rpc::routing::{LastRouting, Updates};
use leasehold_rpc::witness::Witnesses;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// A leadership of this process.
#[derive(Clone)]
pub struct Leadership {
    /// The handle of its `Leader`.
    pub handle: ManagerHandle,
    /// The gate, which is open for as long as the leadership lasts.
    pub gate: Gate,
}

/// Whether this process leads at the moment.
#[derive(Clone)]
pub enum LeaderStatus {
    /// This process leads.
    Leading(Arc<Leadership>),
    /// This process does not lead. The address is the leader's, if that is known.
    Standby(Option<Address>),
}

impl LeaderStatus {
    /// The leadership, while it lasts.
    #[must_use]
    pub fn leadership(&self) -> Option<&Arc<Leadership>> {
        match self {
            Self::Leading(leadership) if leadership.gate.is_open() => Some(leadership),
            Self::Leading(_) | Self::Standby(_) => None,
        }
    }

    /// The leader's address, if another process leads and is known.
    #[must_use]
    pub const fn leader(&self) -> Option<&Address> {
        match self {
            Self::Standby(leader) => leader.as_ref(),
            Self::Leading(_) => None,
        }
    }
}

/// The unit of `up` that a manager runs in.
pub trait HostingUnit: Greeter {
    /// Adds what the unit knows to a full status.
    fn add_to(&self, status: &mut ClusterStatus);

    /// The leader, if the unit has learnt from the other managers that this manager's election has missed it.
    fn missed_leader(&self) -> Option<Address>;
}

/// Passes requests to this process's leadership, or refuses them. It is cheap to clone.
#[derive(Clone)]
pub struct ManagerFront {
    leader_status: watch::Receiver<LeaderStatus>,
    roster: Option<Arc<dyn Roster>>,
    live: Arc<LiveManagers>,
    witness: Option<Arc<Witness>>,
    table: KeptTable,
    unit: Option<Arc<dyn HostingUnit>>,
    /// The mark of the database of objects that this process has last answered with.
    database_mark: Arc<Mutex<Option<StoreMark>>>,
}

impl ManagerFront {
    /// Creates a front that follows the election's status.
    #[must_use]
    pub fn new(leader_status: watch::Receiver<LeaderStatus>) -> Self {
        Self {
            leader_status,
            roster: None,
            live: Arc::default(),
            witness: None,
            table: KeptTable::default(),
            unit: None,
            database_mark: Arc::default(),
        }
    }

    /// Lets reports list the managers and the store's members, and say why nobody leads.
    #[must_use]
    pub fn with_roster(self, roster: Arc<dyn Roster>) -> Self {
        Self { roster: Some(roster), ..self }
    }

    /// Lets the `unit` of this process add to each full status, and name a leader that the election has missed.
    #[must_use]
    pub fn with_unit(self, unit: Option<Arc<dyn HostingUnit>>) -> Self {
        Self { unit, ..self }
    }

    /// Makes this process answer as a witness.
    #[must_use]
    pub fn with_witness(self, witness: Witness) -> Self {
        Self { witness: Some(Arc::new(witness)), ..self }
    }

    /// Sets the fallback for callers that accept a stale routing table. They get `table` whenever this process cannot
    /// give out its own as the leader.
    #[must_use]
    pub fn with_table(self, table: KeptTable) -> Self {
        Self { table, ..self }
    }

    /// This process's leadership.
    ///
    /// # Errors
    /// `NOT_LEADER`, with the leader's address if it is known.
    pub fn leadership(&self) -> Result<Arc<Leadership>, CallError> {
        let leader_status = self.leader_status.borrow();
        if let Some(leadership) = leader_status.leadership() {
            return Ok(Arc::clone(leadership));
        }

        let missed = self.unit.as_ref().and_then(|unit| unit.missed_leader());
        Err(Refusal::NotLeader { leader: missed.or_else(|| leader_status.leader().cloned()) }.into())
    }
}

impl Leadership {
    /// Turns a successful answer into an unknown outcome if the leadership has ended meanwhile, so that no grant is
    /// sent after the leadership's end.
    fn unless_ended<T>(&self, answer: Result<T, CallError>) -> Result<T, CallError> {
        match answer {
            Ok(_) if !self.gate.is_open() => {
                Err(CallError::Unknown("the leadership ended before it answered".to_owned()))
            }
            answer => answer,
        }
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Manager for ManagerFront {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        let leadership = self.leadership()?;
        leadership.unless_ended(leadership.handle.register(registration).await)
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        let leadership = self.leadership()?;
        leadership.unless_ended(leadership.handle.renew(renewal).await)
    }

    fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        Some(self.witness.clone()?)
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        let leadership = self.leadership()?;
        let gate = leadership.gate.clone();
        let sets = leadership.handle.follow_shards(subscription).await?;
        Ok(sets.take_while(move |_| std::future::ready(gate.is_open())).boxed())
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        self.leadership()?.handle.deregister(deregistration).await
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        self.leadership()?.handle.routing().await
    }

    async fn last_routing(&self) -> Result<LastRouting, CallError> {
        // Fall back to the kept table after any refusal. Even a leader refuses if its store is on an earlier timeline.
        let own = async { self.leadership()?.handle.last_routing().await };
        own.await.or_else(|refusal| self.table.get().ok_or(refusal))
    }

    async fn watch_routing(&self, pace: Pace) -> Result<Updates, CallError> {
        self.leadership()?.handle.watch_routing(pace).await
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        self.leadership()?.handle.join_gateway(join).await
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        self.leadership()?.handle.beat_gateway(beat).await
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        self.leadership()?.handle.leave_gateway(member).await
    }

    async fn report_reachability(&self, report: Report) -> Result<ReportAnswer, CallError> {
        self.leadership()?.handle.report_reachability(report).await
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        self.leadership()?.handle.presence(name).await
    }

    async fn status(&self, detail: Detail) -> Result<ClusterStatus, CallError> {
        match detail {
            Detail::Brief => self.leadership()?.handle.status(detail).await,
            Detail::Full => self.full_status().await,
        }
    }

    async fn drain_life(&self, id: ExecutorId, by: Option<String>) -> Result<(), CallError> {
        self.leadership()?.handle.drain_life(id, by).await
    }

    async fn steer(&self, steer: Steer, by: Option<String>) -> Result<(), CallError> {
        self.leadership()?.handle.steer(steer, by).await
    }

    async fn preview(&self, question: Question) -> Result<Preview, CallError> {
        self.leadership()?.handle.preview(question).await
    }

    async fn list_managers(&self) -> Result<Vec<Address>, CallError> {
        self.leadership()?;
        let Some(roster) = &self.roster else { return Ok(Vec::new()) };
        Ok(self.live.list(roster.as_ref()).await?)
    }

    async fn list_crashes(&self) -> Result<Vec<ExecutorId>, CallError> {
        self.leadership()?.handle.list_crashes().await
    }

    async fn retry_object(&self, object: ObjectName) -> Result<(), CallError> {
        self.leadership()?.handle.retry_object(object).await
    }

    async fn forget_executor(&self, name: ExecutorName) -> Result<(), CallError> {
        self.leadership()?.handle.forget_executor(name).await
    }

    async fn set_oplog_store(&self, mark: StoreMark) -> Result<(), CallError> {
        self.leadership()?.handle.set_oplog_store(mark).await
    }

    async fn agree_on_database(&self, offered: Option<StoreMark>) -> Result<Option<StoreMark>, CallError> {
        // If the store was emptied together with the objects, an executor that has started since knows no mark. So this
        // process writes back the one that it knows.
        let known = *self.database_mark.lock().unwrap_or_else(abort_or_recover);
        let agreed = self.leadership()?.handle.agree_on_database(known.or(offered)).await?;
        if agreed.is_some() {
            *self.database_mark.lock().unwrap_or_else(abort_or_recover) = agreed;
        }
        Ok(agreed)
    }

    async fn history(&self, query: Query) -> Result<Vec<Entry>, CallError> {
        self.leadership()?.handle.history(query).await
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        self.leadership()?.handle.quotas(name).await
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        self.leadership()?.handle.change_quota(change).await
    }

    async fn reserve(&self, request: ReservationRequest) -> Result<ReservationState, CallError> {
        let leadership = self.leadership()?;
        leadership.unless_ended(leadership.handle.reserve(request).await)
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        self.leadership()?.handle.explain(shard).await
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool, by: Option<String>) -> Result<(), CallError> {
        self.leadership()?.handle.set_draining(name, draining, by).await
    }
}
