//! The parties' interfaces with somebody listening in.

use super::late_witnesses::LateWitnesses;
use crate::clock::{self, MachineClock};
use crate::process::Orders;
use crate::world::{Event, LEASE, World, lock};
use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt};
use leasehold_actors::manager::ExecutorLinks;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::follow::Subscription;
use leasehold_model::membership::{Beat, BeatAnswer, Join, Joined, Member, PresenceReport, Routing};
use leasehold_model::message::{Inspection, Invocation, InvocationAnswer, Push, PushAnswer, ShardExplanation};
use leasehold_model::plan::{Preview, Question};
use leasehold_model::protocol::{Deregistration, Grant, Registration, Renewal};
use leasehold_model::quota::{QuotaChange, ResourceName, ResourceStatus};
use leasehold_model::reachability::{Report, ReportAnswer};
use leasehold_model::routing::Pace;
use leasehold_model::status::{ClusterStatus, Detail};
use leasehold_model::steering::Steer;
use leasehold_model::witness::Witnessing;
use leasehold_model::{Address, ExecutorId, ExecutorName, ShardId};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::manager::{Manager, Pushes};
use leasehold_rpc::routing::Updates;
use leasehold_rpc::witness::Witnesses;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Where one listens in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ear {
    /// Where a manager's answers leave it.
    Manager,
    /// Where they arrive at an executor.
    Executor,
}

/// A manager, heard.
pub struct HeardManager<M> {
    pub inner: M,
    pub ear: Ear,
    pub host: String,
    /// Of the machine where one listens in.
    pub clock: MachineClock,
    /// What that machine is told.
    pub orders: watch::Receiver<Orders>,
    pub world: Arc<World>,
}

impl<M> HeardManager<M> {
    fn granted(&self, to: leasehold_model::ExecutorId, answer: Result<Grant, CallError>) -> Result<Grant, CallError> {
        match (&answer, self.ear) {
            (Ok(grant), Ear::Manager) => {
                self.world.happen(Event::Told { host: self.host.clone(), to, set: grant.set.clone() });
                let longest =
                    if let Witnessing::On(terms) = &grant.witnessing { terms.ride_through } else { grant.ttl };
                let until = clock::now() + self.clock.lasts(longest.as_duration());
                self.world.happen(Event::Granted { to, until });
            }
            (Ok(grant), Ear::Executor) => {
                self.world.happen(Event::GrantHeard { by: to, until: clock::now() + grant.ttl.as_duration() });
            }
            (Err(error), Ear::Executor) => {
                self.world.reach(format!("executor hears {}", error.reason()));
                if error.reason() == "SUPERSEDED" {
                    self.world.happen(Event::Superseded { host: self.host.clone() });
                }
            }
            (Err(CallError::Refused(Refusal::UnknownExecutor)), Ear::Manager) => {
                self.world.happen(Event::Unknown { host: self.host.clone(), executor: to });
            }
            (Err(_), Ear::Manager) => {}
        }
        answer
    }
}

#[async_trait]
impl<M: Manager> Manager for HeardManager<M> {
    async fn register(&self, registration: Registration) -> Result<Grant, CallError> {
        let id = registration.executor;
        if self.ear == Ear::Executor {
            self.world.registers(registration.clone());
        }
        let answer = self.granted(id, self.inner.register(registration).await);
        if self.ear == Ear::Executor && answer.is_ok() {
            self.world.happen(Event::Registered(id));
        }
        answer
    }

    async fn renew(&self, renewal: Renewal) -> Result<Grant, CallError> {
        let id = renewal.executor;
        let answer = self.granted(id, self.inner.renew(renewal).await);
        if self.orders.borrow().unheard {
            tokio::time::sleep(LEASE / 5).await;
        }
        answer
    }

    fn witnesses(&self) -> Option<Arc<dyn Witnesses>> {
        Some(Arc::new(LateWitnesses { inner: self.inner.witnesses()?, orders: self.orders.clone() }))
    }

    async fn follow_shards(&self, subscription: Subscription) -> Result<Pushes, CallError> {
        let sets = self.inner.follow_shards(subscription).await?;
        let (ear, host, world) = (self.ear, self.host.clone(), Arc::clone(&self.world));
        let heard = sets.inspect_ok(move |push| match ear {
            Ear::Manager => world.happen(Event::Told { host: host.clone(), to: push.executor, set: push.set.clone() }),
            Ear::Executor => world.reach("follower hears a set"),
        });
        Ok(heard.boxed())
    }

    async fn deregister(&self, deregistration: Deregistration) -> Result<(), CallError> {
        if self.ear == Ear::Executor {
            self.world.happen(Event::Leaving(deregistration.executor));
        }
        self.inner.deregister(deregistration).await
    }

    async fn routing(&self) -> Result<Routing, CallError> {
        self.inner.routing().await
    }

    async fn watch_routing(&self, pace: Pace) -> Result<Updates, CallError> {
        self.inner.watch_routing(pace).await
    }

    async fn join_gateway(&self, join: Join) -> Result<Joined, CallError> {
        self.inner.join_gateway(join).await
    }

    async fn beat_gateway(&self, beat: Beat) -> Result<BeatAnswer, CallError> {
        if !beat.notices.is_empty() {
            lock(&self.world.beats).push(beat.clone());
            self.world.happen(Event::Beat(beat.clone()));
        }
        let late = lock(&self.world.late_beat).take();
        if let Some(late) = late {
            self.world.happen(Event::Beat(late.clone()));
            let heeded = self.inner.beat_gateway(late).await.is_ok();
            tracing::info!(heeded, "a copy of an old beat arrived");
        }
        self.inner.beat_gateway(beat).await
    }

    async fn leave_gateway(&self, member: Member) -> Result<(), CallError> {
        self.inner.leave_gateway(member).await
    }

    async fn report_reachability(&self, report: Report) -> Result<ReportAnswer, CallError> {
        self.inner.report_reachability(report).await
    }

    async fn presence(&self, name: ExecutorName) -> Result<PresenceReport, CallError> {
        self.inner.presence(name).await
    }

    async fn status(&self, detail: Detail) -> Result<ClusterStatus, CallError> {
        self.inner.status(detail).await
    }

    async fn quotas(&self, name: Option<ResourceName>) -> Result<Vec<ResourceStatus>, CallError> {
        self.inner.quotas(name).await
    }

    async fn change_quota(&self, change: QuotaChange) -> Result<(), CallError> {
        self.inner.change_quota(change).await
    }

    async fn explain(&self, shard: ShardId) -> Result<ShardExplanation, CallError> {
        self.inner.explain(shard).await
    }

    async fn steer(&self, steer: Steer, by: Option<String>) -> Result<(), CallError> {
        self.inner.steer(steer, by).await
    }

    async fn preview(&self, question: Question) -> Result<Preview, CallError> {
        self.inner.preview(question).await
    }

    async fn set_draining(&self, name: ExecutorName, draining: bool, by: Option<String>) -> Result<(), CallError> {
        self.inner.set_draining(name, draining, by).await
    }
}

/// A manager's ways to executors, heard where pushes leave.
pub struct HeardLinks {
    pub dialer: Dialer,
    pub host: String,
    pub world: Arc<World>,
}

impl ExecutorLinks for HeardLinks {
    fn link(&self, address: &Address) -> Arc<dyn ExecutorApi> {
        let inner = ExecutorClient::new(self.dialer.dial(address));
        Arc::new(HeardLink { inner, host: self.host.clone(), world: Arc::clone(&self.world) })
    }
}

struct HeardLink {
    inner: ExecutorClient,
    host: String,
    world: Arc<World>,
}

#[async_trait]
impl ExecutorApi for HeardLink {
    async fn assign(&self, push: Push, renew_now: bool) -> Result<PushAnswer, CallError> {
        self.world.happen(Event::Told { host: self.host.clone(), to: push.executor, set: push.set.clone() });
        self.inner.assign(push, renew_now).await
    }

    async fn inspect(&self) -> Result<Inspection, CallError> {
        self.inner.inspect().await
    }
}

/// A caller's way to an executor, heard.
pub struct HeardExecutor {
    pub inner: Arc<dyn Invoker>,
    pub host: String,
    pub world: Arc<World>,
}

#[async_trait]
impl Invoker for HeardExecutor {
    fn only(&self, executor: ExecutorId) -> Option<Arc<dyn Invoker>> {
        // Behind a gateway, only the executor that is named may run the call (G10).
        let behind = self.world.host_of(executor).filter(|_| crate::cluster::GATEWAYS.contains(&self.host.as_str()));
        let (host, world) = (behind.unwrap_or_else(|| self.host.clone()), Arc::clone(&self.world));
        Some(Arc::new(Self { inner: self.inner.only(executor)?, host, world }))
    }

    async fn invoke(&self, invocation: Invocation, within: Duration) -> Result<InvocationAnswer, CallError> {
        let key = invocation.idempotency_key.clone().unwrap_or_default();
        let host = self.host.clone();
        self.world.happen(Event::Trying { host: host.clone(), key: key.clone() });
        let answer = self.inner.invoke(invocation, within).await;
        match &answer {
            Ok(answer) if answer.replayed => self.world.reach("caller is answered from the oplog"),
            Ok(_) => {}
            Err(error) => {
                self.world.reach(format!("caller hears {}", error.reason()));
                if !matches!(error, CallError::Unknown(_)) {
                    self.world.happen(Event::Refused { host, key, why: error.to_string() });
                }
            }
        }
        answer
    }
}
