//! A manager process of several.

use super::observed::{Ear, HeardLinks, HeardManager};
use super::{Machine, Site, cluster, told};
use crate::bugs::{self, Around};
use crate::net::{self, address, dialer};
use crate::storage::{Connection, SimElections, SimNotes};
use crate::world::{ALLOWANCE_PPM, ELECTION_TTL, LEASE, SHARDS, lock};
use actix::Addr;
use leasehold_actors::manager::{
    Election, ElectionEnd, ElectionMetrics, ElectionParts, ManagerContext, ManagerFront, ManagerMetrics, Peers,
    Settings, Stage, StopElection, Timelines, Witness,
};
use leasehold_model::lease::Allowance;
use leasehold_model::timeline::switchover::RunId;
use leasehold_model::{ShardCount, Ttl, election, leader};
use leasehold_rpc::server::ManagerServer;
use leasehold_rpc::witness::WitnessClient;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long one call of the election may take.
const CALL: Duration = Duration::from_millis(600);

/// Stands for leadership until it is told to stop; then it waits for its machine to take it away.
pub async fn run(site: Site, machine: Arc<Machine>) {
    let (election, front, mut ended) = start(&site, &machine);
    let orders = machine.orders.subscribe();
    let (host, clock, world) = (machine.host.clone(), machine.clock.clone(), Arc::clone(&site.world));
    let heard = HeardManager { inner: front, ear: Ear::Manager, host, clock, orders: orders.clone(), world };
    let closing = told(orders.clone(), |orders| orders.stop);
    let incoming = net::listen().await.expect("nobody else listens on this machine");
    let serving =
        ManagerServer::new(Arc::new(heard)).limits(net::limits()).serve_with_incoming(Box::pin(incoming), closing);
    let serving = tokio::spawn(async move { serving.await.expect("a simulated transport serves") });
    let mut stopped = ended.clone();
    let end = tokio::select! {
        biased;
        end = end_of(&mut ended) => end,
        () = told(orders, |orders| orders.stop) => {
            election.do_send(StopElection);
            let end = end_of(&mut stopped).await;
            // It serves on until its connections are closed, within the grace.
            drop(serving.await);
            end
        }
    };
    site.world.says_ended(&machine.host, format!("{end:?}"));
    std::future::pending::<()>().await;
}

async fn end_of(ended: &mut watch::Receiver<Option<ElectionEnd>>) -> Option<ElectionEnd> {
    ended.wait_for(Option::is_some).await.ok().and_then(|end| end.clone())
}

type Started = (Addr<Election>, ManagerFront, watch::Receiver<Option<ElectionEnd>>);

fn start_timelines(site: &Site, machine: &Machine) -> Arc<Timelines> {
    let run = RunId(site.storage.next_run());
    let timelines = Timelines::new(address(&machine.host), run, Arc::new(machine.clock.sleepless()));
    let notes = SimNotes::new(Connection::new(&site.storage, &machine.host));
    tokio::task::spawn_local(Arc::clone(&timelines).exchange_notes(Arc::new(notes)));
    timelines
}

fn start(site: &Site, machine: &Machine) -> Started {
    let mut registry = Registry::default();
    let forgets = bugs::is(Around::LeaderForgetsSleep);
    let holder = Arc::new(if forgets { machine.clock.sleepless() } else { machine.clock.clone() });
    let config = *lock(&site.world.witness_config);
    let manager = Settings {
        cluster: cluster(),
        shard_count: ShardCount::new(SHARDS).expect("a small number"),
        leader: leader::Settings {
            lease: Ttl::from_duration(LEASE).expect("a lease of seconds"),
            settle: Duration::from_millis(300),
            max_moves: 1024,
            program: Default::default(),
            accepts_any_service: false,
            placement: Default::default(),
            membership: super::gateway::MEMBERSHIP,
            witnesses: config.terms(),
            demotion_time: config.demotion_time(),
        },
        quotas: crate::quotas::configured(site),
        push_deadline: Duration::from_millis(500),
        store_patience: ELECTION_TTL,
    };
    let links = HeardLinks { dialer: dialer(), host: machine.host.clone(), world: Arc::clone(&site.world) };
    let witnesses = Arc::new(WitnessClient::new(dialer()));
    let peers = Peers::new(&manager, witnesses.clone());
    let parts = ElectionParts {
        mandate: None,
        elections: Arc::new(SimElections::new(Connection::new(&site.storage, &machine.host))),
        election: election::Settings {
            ttl: Ttl::from_duration(ELECTION_TTL).expect("a lease of seconds"),
            allowance: Allowance::from_ppm(ALLOWANCE_PPM).expect("at most 10 %"),
            patience: ELECTION_TTL,
        },
        call_deadline: CALL,
        address: address(&machine.host),
        clock: Arc::clone(&holder) as _,
        manager,
        with: ManagerContext {
            proven: None,
            timelines: config.demotion_time().map(|_| start_timelines(site, machine)),
            witnesses: Some(witnesses),
            links: Arc::new(links),
            clock: Arc::new(machine.clock.sleepless()),
            metrics: ManagerMetrics::register(&mut registry),
        },
        stage: Stage::beside_the_election(),
        metrics: ElectionMetrics::register(&mut registry, holder),
    };
    let (election, standing, ended) = Election::new(parts);
    let clock = Arc::new(machine.clock.sleepless());
    let witness = Witness::start(address(&machine.host), clock, standing.clone(), peers, &mut registry);
    tokio::task::spawn_local(witness.clone().recover());
    (election.launch(), ManagerFront::new(standing).with_witness(witness), ended)
}
