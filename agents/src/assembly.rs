//! Puts an executor together: a `LeaseHolder`, the `AgentHost` that it serves, and the front that callers reach.
//!
//! The binaries, `dev`, the simulation and the cluster tests all start executors here. They differ in the parts they pass in.

use crate::agent::Surroundings;
use crate::agent_host::{AgentHost, HostLimits, HostParts, HostQueue};
use crate::agent_type::AgentTypes;
use crate::archiver::Archiver;
use crate::front::{Draining, ExecutorFront};
use crate::link::HostLink;
use crate::message::Pulse;
use crate::metrics::ExecutorMetrics;
use crate::quotas::Reserver;
use actix::{Addr, AsyncContext, Context};
use leasehold_actors::clock::SharedClock;
use leasehold_actors::holder::host::ShardHost;
use leasehold_actors::holder::lease_holder::{ExitWatch, HolderParts, LeaseHolder, Shutdown, spawn_on_own_thread};
use leasehold_actors::holder::lease_metrics::LeaseMetrics;
use leasehold_actors::holder::message::CurrentLife;
use leasehold_actors::quotas::{Quotas, QuotasExt};
use leasehold_actors::supervision::{self, Kind};
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder::{Exit, Identity, Life, Settings};
use leasehold_persistence::OplogStore;
use leasehold_rpc::manager::Manager;
use prometheus_client::registry::Registry;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

/// Wraps the host that the `LeaseHolder` talks to.
pub type WrapHost = Box<dyn FnOnce(Box<dyn ShardHost>) -> Box<dyn ShardHost>>;

/// What an executor is made of.
pub struct ExecutorParts {
    /// The lease's timing.
    pub settings: Settings,
    /// The name and address under which the executor registers.
    pub identity: Identity,
    /// Makes an id and a lease key for each registration.
    pub mint: Box<dyn FnMut() -> Life + Send>,
    /// Wraps the agents' host, as the `LeaseHolder` sees it. It is the identity function, except in the simulation.
    pub wrap_host: WrapHost,
    /// The source of all jitter. Should differ between processes.
    pub seed: u64,
    /// The admission fence.
    pub keeper: FenceKeeper,
    /// Where the `LeaseHolder` publishes its current id.
    pub life: CurrentLife,
    /// The clock on which the lease is measured.
    pub clock: SharedClock,
    /// The agent types to host.
    pub types: AgentTypes,
    /// Where oplogs live.
    pub store: Arc<dyn OplogStore>,
    /// Moves old entries to the archive, if there is one.
    pub archiver: Option<Archiver>,
    /// What renewals report about the agents.
    pub pulse: Arc<Pulse>,
    /// Bounds of the agents.
    pub limits: HostLimits,
    /// Bounds the calls on their way to an agent.
    pub queue: HostQueue,
}

/// The running actors of one executor.
pub struct Executor {
    /// Keeps the lease.
    pub holder: Addr<LeaseHolder>,
    /// Tells how the executor ended.
    pub exit: ExitWatch,
    /// Its part of the cluster's quotas.
    pub quotas: Quotas,
    /// What the gRPC services call.
    pub front: Arc<ExecutorFront>,
}

impl Executor {
    /// Shuts the executor down: it serves on while the leader drains it, lets running calls finish within the grace, and
    /// deregisters. A second call only waits for that.
    pub async fn shut_down(&self) -> Exit {
        // A second `Shutdown` would end the `LeaseHolder` at once.
        if self.front.draining.ask() {
            self.holder.do_send(Shutdown);
        }
        self.exit.clone().ended().await
    }
}

impl ExecutorParts {
    /// Starts the agents on the current `LocalSet` and the `LeaseHolder` on its own thread, which calls `connect`.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub fn start(
        self,
        registry: &mut Registry,
        connect: impl FnOnce() -> Arc<dyn Manager> + Send + 'static,
    ) -> io::Result<Executor> {
        self.assemble(registry, |parts| spawn_on_own_thread(parts, connect))
    }

    /// Starts everything on the current `LocalSet`, as simulated time requires.
    pub fn start_on_this_thread(self, registry: &mut Registry, manager: Arc<dyn Manager>) -> Executor {
        let Ok(executor) = self.assemble::<Infallible>(registry, |parts| {
            let (holder, exit) = LeaseHolder::new(parts, manager);
            Ok((holder.launch(), exit))
        });
        executor
    }

    fn assemble<E>(
        self,
        registry: &mut Registry,
        start_holder: impl FnOnce(HolderParts) -> Result<(Addr<LeaseHolder>, ExitWatch), E>,
    ) -> Result<Executor, E> {
        let Self { settings, identity, mint, seed, keeper, life, clock, wrap_host, .. } = self;
        let Self { types, store, archiver, pulse, limits, queue, .. } = self;
        let name = identity.name.clone();
        let fence = keeper.fence();
        let metrics = ExecutorMetrics::register(registry);
        let quotas = Quotas::new(Arc::clone(&clock));
        quotas.register_metrics(registry);

        // The `LeaseHolder` and the host need each other's address. Messages wait in the host's mailbox until it runs.
        let context = Context::<AgentHost>::new();
        let host = context.address();
        let draining = Draining::default();
        let (holder, exit) = start_holder(HolderParts {
            settings,
            identity,
            mint,
            seed,
            keeper,
            clock: Arc::clone(&clock),
            current: life.clone(),
            quotas: quotas.clone(),
            host: wrap_host(Box::new(HostLink::new(&host, Arc::clone(&pulse), draining.clone()))),
            metrics: LeaseMetrics::register(registry, fence.clone(), Arc::clone(&clock)),
        })?;

        let reserver = Reserver::new(quotas.clone(), Arc::clone(&clock));
        let front = Arc::new(ExecutorFront {
            name: name.clone(),
            life: life.clone(),
            fence: fence.clone(),
            clock: Arc::clone(&clock),
            types: types.clone(),
            host: host.clone().recipient(),
            delete: host.clone().recipient(),
            queue,
            list: host.recipient(),
            renew: holder.clone().recipient(),
            assign: holder.clone().recipient(),
            inspect: holder.clone().recipient(),
            draining,
            pulse: Arc::clone(&pulse),
            metrics: metrics.clone(),
        });

        let store_timeout = limits.store_timeout;
        let around = Surroundings { fence, clock, store, archiver, store_timeout, metrics, pulse, quotas: reserver };
        let fenced = holder.clone().recipient();
        let agent_host = AgentHost::new(HostParts { name, life, around, types, fenced, limits });
        supervision::spawn_vital(Kind::AgentHost, context, agent_host);
        Ok(Executor { holder, exit, quotas, front })
    }
}
