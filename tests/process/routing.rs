//! Watchers of the routing table: what they cost on the network, and how many a manager admits.

use crate::library::Named;
use crate::processes::{Place, wait_for};
use leasehold_harness::Proxy;
use leasehold_model::routing::Pace;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::client::ManagerClient;
use leasehold_rpc::manager::Manager;
use leasehold_shards::{Shards, join};
use tokio::runtime::Runtime;

const HOSTS: usize = 32;
const SHARDS: usize = 8192;
/// A table has at least a byte for each shard's route and a byte for its epoch.
const TABLE_BYTES: usize = 2 * SHARDS;

/// The last host restarts. Its share is about ten shards, as small a part of the table as in a large cluster.
fn weight(host: usize) -> usize {
    if host == HOSTS - 1 { 4 } else { 100 }
}

/// Waits until each host has its share, and knows who owns the shards of the last one.
fn settle(hosts: &[Shards<Named>]) {
    let total: usize = (0..hosts.len()).map(weight).sum();
    wait_for("shares that every host knows of", || {
        let held: Vec<_> = hosts.iter().map(Shards::held).collect();
        let has_share = |host: usize| (held[host].len() * total).abs_diff(SHARDS * weight(host)) < total;
        if held.iter().map(Vec::len).sum::<usize>() != SHARDS || !(0..hosts.len()).all(has_share) {
            return None;
        }
        let knows = |host: &Shards<Named>, lease: &leasehold_shards::Lease| match host.enter_shard(lease.shard()) {
            Ok(_) => true,
            Err(elsewhere) => elsewhere.owner().is_some_and(|owner| owner.epoch == lease.epoch()),
        };
        hosts.iter().all(|host| held[held.len() - 1].iter().all(|lease| knows(host, lease))).then_some(())
    });
}

#[test]
fn a_restart_costs_less_than_one_table_per_host() {
    let (place, runtime) = (Place::new(), Runtime::new().unwrap());
    // Renewals are counted too, so the lease is long. They also repair a stream that a busy machine has cut.
    let (count, lease) = (format!("--set=cluster.shard_count={SHARDS}"), "--set=lease.duration=60s");
    // Hosts that start late get their share in one pass.
    let moves = format!("--set=rebalance.max_moves_per_pass={SHARDS}");
    let mut manager = place.manager_with(&[&count, lease, &moves, "--set=rebalance.settle=2s"]);
    let proxy = Proxy::before(manager.address().rsplit(':').next().unwrap().parse().unwrap());
    let start = |n: usize| {
        let builder = join(format!("127.0.0.1:{}", proxy.port())).name(format!("h{n}"));
        builder.weight(weight(n).try_into().unwrap()).start(Named { name: "host", refuses: None })
    };
    let mut hosts = runtime.block_on(futures::future::try_join_all((0..HOSTS).map(start))).unwrap();
    settle(&hosts);

    let before = proxy.bytes();
    runtime.block_on(hosts.pop().unwrap().leave()).unwrap();
    settle(&hosts);
    hosts.push(runtime.block_on(start(HOSTS - 1)).unwrap());
    settle(&hosts);

    let cost = proxy.bytes() - before;
    println!("a restart among {HOSTS} hosts with {SHARDS} shards cost {cost} bytes");
    assert!(cost < HOSTS * TABLE_BYTES, "{cost} bytes");
}

#[tokio::test]
async fn a_manager_admits_as_many_watchers_as_connections_also_on_one_connection() {
    let place = Place::new();
    let limits = ["--set=limits.connections=1100", "--set=limits.calls=16", "--set=cluster.shard_count=1"];
    let mut manager = place.manager_with(&limits);
    let client = ManagerClient::new(Dialer::tcp().dial(&manager.address().parse().unwrap()));
    let mut watches = Vec::new();
    for _ in 0..1100 {
        watches.push(client.watch_routing(Pace::AtOnce).await.unwrap());
    }
    assert_eq!(client.watch_routing(Pace::AtOnce).await.err().unwrap().reason(), "OVERLOADED");
}
