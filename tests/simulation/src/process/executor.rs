//! An executor process.

use super::host::{Faults, FaultyHost};
use super::observed::{Ear, HeardManager};
use super::watched::Watched;
use super::{Machine, Orders, Site, cluster, told};
use crate::bugs::{self, Around};
use crate::net::{self, address, dialer};
use crate::quotas::Spender;
use crate::storage::{Connection, SimOplogs};
use crate::world::{ALLOWANCE_PPM, Process, SHARDS};
use leasehold_actors::holder::message::CurrentLife;
use leasehold_actors::lease_key;
use leasehold_agents::agent_core::AgentLimits;
use leasehold_agents::agent_host::{HostLimits, HostQueue};
use leasehold_agents::assembly::{Executor, ExecutorParts};
use leasehold_agents::front::ExecutorFront;
use leasehold_agents::types::{AgentType, AgentTypes};
use leasehold_model::fence::FenceKeeper;
use leasehold_model::holder;
use leasehold_model::lease::Allowance;
use leasehold_model::message::Weight;
use leasehold_model::{ExecutorName, ShardCount};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::invoker::Invoker;
use leasehold_rpc::managers::Managers;
use leasehold_rpc::server::ExecutorServer;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;

/// How long running invocations may take when a shard is given up: shorter than callers wait, who then hear how it ended.
const GRACE: Duration = Duration::from_millis(150);

/// Lives until it ends by itself or is told to stop; then it waits for its machine to take it away.
pub async fn run(site: Site, machine: Arc<Machine>) {
    let (life, lives) = site.tunnels.then(CurrentLife::tunnelled).unzip();
    let mut actors = start(&site, &machine, life.unwrap_or_default());
    let orders = machine.orders.subscribe();
    let serving = match lives {
        Some(lives) => tokio::spawn(super::gateway::dial_out(&site, &machine.host, lives, &actors.front)),
        None => tokio::spawn(serve(Arc::clone(&actors.front), orders.clone())),
    };
    let end = tokio::select! {
        biased;
        end = actors.exit.ended() => end,
        () = told(orders, |orders| orders.stop) => actors.shut_down().await,
    };
    serving.abort();
    site.world.says_ended(&machine.host, format!("code {}: {}", end.code, end.why));
    std::future::pending::<()>().await;
}

/// Serves while it is not to be deaf.
async fn serve(front: Arc<ExecutorFront>, orders: tokio::sync::watch::Receiver<Orders>) {
    loop {
        told(orders.clone(), |orders| !orders.deaf).await;
        let apis = (Arc::clone(&front) as Arc<dyn ExecutorApi>, Arc::clone(&front) as Arc<dyn Invoker>);
        let Ok(incoming) = net::listen().await else { return };
        let deaf = told(orders.clone(), |orders| orders.deaf);
        let served = ExecutorServer::new(apis.0, apis.1)
            .limits(net::limits())
            .serve_with_incoming(Box::pin(incoming), deaf)
            .await;
        served.expect("a simulated transport serves");
    }
}

fn holder_settings(site: &Site) -> holder::Settings {
    holder::Settings {
        handoff_grace: GRACE,
        call_deadline_floor: Duration::from_millis(500),
        registration_patience: Duration::from_secs(60),
        stop_drain: Duration::from_millis(400),
        // Followers without a tunnel stand for library hosts.
        reuse_epochs: !site.followers || site.tunnels,
        allowance: Allowance::from_ppm(if bugs::is(Around::NoAllowance) { 0 } else { ALLOWANCE_PPM })
            .expect("at most 10 %"),
        managers: "the simulated managers".to_owned(),
    }
}

fn host_limits() -> HostLimits {
    // What a snapshot covers is not read back: an agent that was begun anew has to look its keys up.
    let agent = AgentLimits { snapshot_every: rand::random_range(1..=3), ..AgentLimits::default() };
    HostLimits {
        agents: 100,
        store_timeout: Duration::from_millis(600),
        idle_after: Some(Duration::from_secs(4)),
        agent,
        ..HostLimits::default()
    }
}

fn start(site: &Site, machine: &Machine, life: CurrentLife) -> Executor {
    let forgets = bugs::is(Around::ExecutorForgetsSleep);
    let clock = if forgets { machine.clock.sleepless() } else { machine.clock.clone() };
    let keeper = FenceKeeper::new();
    let process = site.world.begin(machine, clock.clone(), keeper.fence(), life.clone());
    let name = ExecutorName::new(crate::world::lock(&machine.name).as_str()).expect("a plain name");
    let (orders, world) = (machine.orders.subscribe(), Arc::clone(&site.world));
    let faults = Faults {
        orders,
        process: Arc::clone(&process),
        world,
        gained: Arc::default(),
        pace: site.followers.then(Arc::default),
    };
    let reporter = faults.clone();
    let parts = ExecutorParts {
        settings: holder_settings(site),
        identity: holder::Identity {
            cluster: cluster(),
            name,
            address: address(&machine.host),
            zone: None,
            weight: Weight::default(),
            shard_count: None,
            oplog_store: None,
            program: Default::default(),
        },
        mint: Box::new(if site.followers { lease_key::fresh_follower } else { lease_key::fresh_life }),
        wrap_host: Box::new(|agents| Box::new(FaultyHost { agents, faults })),
        seed: rand::random(),
        keeper,
        life,
        clock: Arc::new(clock),
        types: types(site, Arc::clone(&process)),
        store: Arc::new(SimOplogs::new(Connection::new(&site.storage, &machine.host), Arc::clone(&process))),
        archiver: None,
        pulse: Arc::default(),
        limits: host_limits(),
        queue: HostQueue::default(),
    };
    let executor = parts.start_on_this_thread(&mut Registry::default(), managers(site, machine));
    if site.followers {
        tokio::task::spawn_local(reporter.clone().report_progress(executor.holder.clone().recipient()));
        tokio::task::spawn_local(reporter.report_to(executor.holder.clone().recipient()));
    }
    if site.quotas {
        Spender { world: Arc::clone(&site.world), process, quotas: executor.quotas.clone() }.start();
    }
    executor
}

fn types(site: &Site, process: Arc<Process>) -> AgentTypes {
    let shards = ShardCount::new(SHARDS).expect("a small number");
    let watched = Watched { process, world: Arc::clone(&site.world), shards };
    AgentTypes::new([Arc::new(watched) as Arc<dyn AgentType>])
}

fn managers(site: &Site, machine: &Machine) -> Arc<HeardManager<Managers>> {
    let addresses: Vec<_> = site.managers.iter().map(|host| address(host)).collect();
    let inner = Managers::dial(dialer(), &addresses).without_deadline();
    let (host, clock, world) = (machine.host.clone(), machine.clock.clone(), Arc::clone(&site.world));
    let orders = machine.orders.subscribe();
    Arc::new(HeardManager { inner, ear: Ear::Executor, host, clock, orders, world })
}
