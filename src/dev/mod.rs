//! Runs a whole cluster in one process, for development: a manager, executors and a gateway.
//!
//! The executors are either copies of the user's application, in child processes, or agent executors. Each agent
//! executor runs on a thread of its own, so that it can be killed: its runtime is dropped, and its lease is not given
//! back.

mod control;
mod copies;
pub(crate) mod ddl;
mod executor;
mod running;
mod setup;

pub(crate) use control::worker_options;
pub use control::{Control, Reply, Request, ask};
pub(crate) use copies::Program;
pub(crate) use setup::Setup;

use crate::agents::{AgentTypes, shipped};
use crate::cli::{Exit, Failure};
use crate::http::UnitMetrics;
use crate::serve::gateway::{GatewayProcess, service_dialer};
use crate::serve::manager::ManagerProcess;
use crate::unit::{Statuses, join_options};
use executor::ExecutorThread;
use futures::future::{join_all, try_join_all};
use leasehold_agents::agent_type::resolve_uses;
use leasehold_config::{ExecutorConfig, Loaded};
use leasehold_model::ExecutorName;
use leasehold_model::forwarding::KeySource;
use leasehold_model::status::Detail;
use leasehold_model::unit::JoinOptions;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::security::Security;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the cluster may take until every shard is served.
const START_WITHIN: Duration = Duration::from_secs(30);

/// What to run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// How many executors, 0 to 16. With none, the shards wait for a service that joins through the library.
    pub executors: usize,
    /// How many shards.
    pub shards: u32,
    /// Where data is kept.
    pub folder: PathBuf,
}

/// A running cluster.
pub struct Cluster {
    /// The manager.
    pub manager: ManagerProcess,
    /// The gateway.
    pub gateway: GatewayProcess,
    executors: BTreeMap<ExecutorName, Slot>,
    types: AgentTypes,
    security: Security,
    /// What a worker of the application connects with.
    worker: Option<JoinOptions>,
    /// How the application's copies are doing, once all have started.
    started: Arc<OnceLock<Statuses>>,
    /// Where the gateway finds a request's key.
    pub(crate) keys: Vec<KeySource>,
}

/// One executor of the cluster, whether it runs or has been killed.
enum Slot {
    Agents { config: Box<Loaded<ExecutorConfig>>, running: Option<ExecutorThread> },
    Application(Box<copies::Copy>),
}

impl Slot {
    fn is_running(&self) -> bool {
        match self {
            Self::Agents { running, .. } => running.is_some(),
            Self::Application(copy) => !copy.application.is_killed(),
        }
    }

    fn kill(&mut self) {
        match self {
            Self::Agents { running, .. } => {
                if let Some(thread) = running.take() {
                    thread.kill();
                }
            }
            Self::Application(copy) => copy.application.kill(),
        }
    }

    async fn stop(self) {
        match self {
            Self::Agents { running: Some(thread), .. } => thread.stop().await,
            Self::Agents { running: None, .. } => {}
            Self::Application(copy) => copy.application.stop().await,
        }
    }
}

/// What happened to the shards of a killed executor.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Killed {
    /// How many shards the executor owned.
    pub shards: usize,
    /// How long until all of them were owned by others, in milliseconds.
    pub served_again_ms: u64,
    /// One of those shards: its number, its old epoch, its new owner and its new epoch.
    pub example: Option<(u32, u64, String, u64)>,
}

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

fn executor_name(number: usize) -> ExecutorName {
    ExecutorName::new(format!("executor-{number}")).expect("a word and a number")
}

impl Cluster {
    /// Starts everything and waits until every shard is served.
    ///
    /// # Errors
    /// A part could not start. The message names it.
    pub async fn start(plan: &Plan, security: &Security) -> Result<Self, Failure> {
        Self::launch(plan, Setup { security: security.clone(), ..Setup::default() }).await
    }

    /// Starts everything, but does not wait for an application. [`Self::application_ready`] does that.
    pub(crate) async fn launch(plan: &Plan, setup: Setup) -> Result<Self, Failure> {
        let types = resolve_uses(&AgentTypes::new(shipped()).with_uses(&setup.uses));
        let types = types.map_err(|why| Failure::new(Exit::Usage, format!("--uses {why}")))?;

        let (manager, name) = setup.manager(plan).await?;
        let started = Arc::default();
        let metrics = Arc::new(UnitMetrics { manager: Some(manager.metrics.clone()), copies: Default::default() });
        let (gateway, loaded) = setup.gateway(plan, manager.grpc, &started, &metrics).await?;
        let worker = setup.program.as_ref().map(|program| join_options(&loaded, name.as_str(), &program.store));
        let mut cluster = Self {
            manager,
            gateway,
            executors: BTreeMap::new(),
            types,
            security: setup.security.clone(),
            worker,
            started,
            keys: loaded.config.forwarding.keys.clone(),
        };

        for name in (1..=plan.executors).map(executor_name) {
            let config = Box::new(setup.executor(plan, &name, cluster.manager.grpc)?);
            cluster.executors.insert(name.clone(), Slot::Agents { config, running: None });
            cluster.start_executor(&name)?;
        }
        if plan.executors > 0 {
            cluster.wait_until_served(plan.executors).await?;
        }

        if let Some(options) = &cluster.worker {
            let dialer = service_dialer(&loaded, &setup.security)?.unwrap_or_else(Dialer::tcp);
            let copies = copies::start(&setup, options, &cluster.manager.handle, &dialer).await?;
            let socket = |number| copies[&executor_name(number)].application.metrics_socket.clone();
            metrics.copies.get_or_init(|| (1..=copies.len()).map(socket).collect());
            cluster.executors.extend(copies.into_iter().map(|(name, copy)| (name, Slot::Application(Box::new(copy)))));
        }
        Ok(cluster)
    }

    fn copies(&self) -> impl Iterator<Item = (&ExecutorName, &copies::Copy)> {
        self.executors.iter().filter_map(|(name, slot)| match slot {
            Slot::Application(copy) => Some((name, &**copy)),
            Slot::Agents { .. } => None,
        })
    }

    /// Waits until each copy of the application has loaded its shards, and then makes the health path report ready.
    /// Fails if a copy ends before that.
    pub(crate) async fn application_ready(&self) -> Result<(), Failure> {
        try_join_all(self.copies().map(|(name, copy)| copy.ready(name))).await?;
        self.started.get_or_init(|| Statuses::of(self.copies().map(|(_, copy)| &copy.application)));
        Ok(())
    }

    async fn wait_until_served(&self, executors: usize) -> Result<(), Failure> {
        let until = Instant::now() + START_WITHIN;
        loop {
            let status = self.manager.handle.status(Detail::Brief).await?;
            if status.executors.len() == executors && status.totals.owned == status.shard_count.get() {
                return Ok(());
            }
            if Instant::now() > until {
                let why = status.unassigned_because.unwrap_or_else(|| format!("{:?}", status.totals));
                return Err(Failure::new(
                    Exit::Failed,
                    format!("not every shard was served in {START_WITHIN:?}: {why}"),
                ));
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    fn slot(&mut self, name: &ExecutorName) -> Result<&mut Slot, Failure> {
        if self.executors.is_empty() {
            return Err(Failure::new(
                Exit::Usage,
                format!("dev --bare runs no executors; start or kill {name} yourself"),
            ));
        }

        let known: Vec<String> = self.executors.keys().map(ToString::to_string).collect();
        let unknown = || Failure::new(Exit::Usage, format!("no executor {name}; there are {}", known.join(", ")));
        self.executors.get_mut(name).ok_or_else(unknown)
    }

    /// Ends an executor as a crash would: nothing is drained, nothing is given back. Waits until its shards are served elsewhere.
    ///
    /// # Errors
    /// The name is unknown, the executor does not run, or no other executor could take over.
    pub async fn kill(&mut self, name: &ExecutorName) -> Result<Killed, Failure> {
        self.slot(name)?;
        if self.executors.values().filter(|slot| slot.is_running()).count() < 2 {
            return Err(Failure::new(Exit::Failed, format!("{name} is the last executor; nobody could take over")));
        }
        if !self.slot(name)?.is_running() {
            return Err(Failure::new(Exit::Failed, format!("{name} does not run")));
        }

        let before = self.manager.handle.published().table();
        let began = Instant::now();
        self.slot(name)?.kill();

        let mut lost = Vec::new();
        for (shard, _) in (0..).zip(&before.routes) {
            if let Some((owner, epoch)) = before.owner(leasehold_model::ShardId(shard))
                && owner.name == *name
            {
                lost.push((shard, epoch));
            }
        }

        loop {
            let table = self.manager.handle.published().table();
            let owner = |shard: u32| table.owner(leasehold_model::ShardId(shard));
            if lost.iter().all(|(shard, old_epoch)| owner(*shard).is_some_and(|(_, epoch)| epoch > *old_epoch)) {
                let example = lost.first().and_then(|(shard, old_epoch)| {
                    let (owner, epoch) = owner(*shard)?;
                    Some((*shard, old_epoch.get(), owner.name.to_string(), epoch.get()))
                });
                let served_again_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                return Ok(Killed { shards: lost.len(), served_again_ms, example });
            }

            if began.elapsed() > START_WITHIN {
                return Err(Failure::new(
                    Exit::Failed,
                    format!("the shards of {name} are not served after {START_WITHIN:?}"),
                ));
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Starts a killed executor again, as a new process would.
    ///
    /// # Errors
    /// The name is unknown, the executor runs already, or it cannot start.
    pub fn start_executor(&mut self, name: &ExecutorName) -> Result<(), Failure> {
        let types = self.types.clone();
        let security = self.security.clone();
        match self.slot(name)? {
            slot if slot.is_running() => return Err(Failure::new(Exit::Failed, format!("{name} runs already"))),
            Slot::Agents { config, running } => *running = Some(ExecutorThread::start(config, types, &security)?),
            Slot::Application(copy) => copy.application.start_again(),
        }
        Ok(())
    }

    /// Stops everything in order: first the gateway, then the executors, then the manager.
    pub async fn stop(self) {
        join_all(self.copies().map(|(_, copy)| copy.kill_if_paused())).await;
        self.gateway.stop().await;
        join_all(self.executors.into_values().map(Slot::stop)).await;
        self.manager.stop().await;
    }
}
