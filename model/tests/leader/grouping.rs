//! The shards of a partition stay together.

use super::service::{SECOND, Service};
use super::world::LEASE;
use leasehold_model::ShardId;
use leasehold_model::protocol::Ending;
use leasehold_model::steering::Steer;
use std::collections::BTreeSet;

const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

impl Service {
    /// Its shards were placed before the database had partitions.
    fn converted(shards: u32, hosts: usize, partitions: u32) -> Self {
        let mut service = Self::new(shards, &NAMES[..hosts]);
        service.run(LEASE);
        (service.partitions, service.loads) = (partitions, 0);
        service
    }

    fn pairs(&self) -> usize {
        self.hosts
            .values()
            .map(|it| BTreeSet::from_iter(it.held.keys().map(|shard| shard.0 % self.partitions)).len())
            .sum()
    }

    fn spread(&self) -> usize {
        let counts = || self.hosts.values().map(|it| it.held.len());
        counts().max().unwrap() - counts().min().unwrap()
    }

    /// Returns the pairs, once the counts are even and nothing moves.
    #[track_caller]
    fn come_to_rest(&mut self) -> usize {
        self.run(9 * LEASE);
        let loads = self.loads;
        self.run(5 * LEASE);
        assert_eq!(self.loads, loads, "shards keep moving");
        assert!(self.spread() <= 1);
        self.pairs()
    }

    fn stop(&mut self, name: &'static str) {
        self.host(name).stopping = true;
        self.until(LEASE, |it| it.hosts[name].held.is_empty());
        let host = self.hosts.remove(name).unwrap();
        self.leave(host.n, Ending::Stop);
    }
}

#[test]
fn d8_spread_shards_are_grouped_and_few_move_twice() {
    for (hosts, partitions, fewest) in [(3, 3, 3), (3, 8, 10), (4, 8, 8), (8, 2, 8), (5, 3, 7), (2, 128, 128)] {
        let mut service = Service::converted(256, hosts, partitions);
        assert_eq!(service.come_to_rest(), fewest, "{hosts} hosts, {partitions} partitions");
        assert!(service.loads < 256);
    }
}

#[test]
fn d8_any_cluster_ends_with_fewer_pairs_than_executors_and_partitions_together() {
    for seed in 0..20_u32 {
        let (shards, hosts, partitions) = (7 + seed * 37 % 190, 2 + seed as usize * 7 % 11, 2 + seed * 5 % 17);
        assert!(
            Service::converted(shards, hosts, partitions).come_to_rest() < hosts + partitions as usize,
            "seed {seed}"
        );
    }
}

#[test]
fn d8_the_grouping_survives_a_rollout_with_new_names_and_a_rolling_restart() {
    for (partitions, fewest) in [(3, 3), (8, 10)] {
        let mut service = Service::converted(256, 3, partitions);
        service.come_to_rest();
        for (old, new) in NAMES[..3].iter().zip(&NAMES[3..]) {
            service.start(new);
            service.until(LEASE, |it| it.hosts[new].settled);
            service.stop(old);
        }
        assert_eq!(service.come_to_rest(), fewest);
        service.loads = 0;
        for name in &NAMES[3..6] {
            service.stop(name);
            service.start(name);
            service.until(LEASE, |it| it.hosts[name].settled);
        }
        assert_eq!((service.pairs(), service.come_to_rest(), service.loads), (fewest, fewest, 2 * 256));
    }
}

#[test]
fn d8_counts_stay_close_during_an_exchange() {
    let mut service = Service::converted(2048, 3, 3);
    service.until(9 * LEASE, |it| {
        assert!(it.hosts.values().all(|host| host.held.len() <= 683 + 32));
        it.pairs() == 3
    });
}

#[test]
fn d8_a_pin_and_the_pause_come_first() {
    let mut service = Service::converted(60, 3, 3);
    for (shard, name) in [(0, "a"), (3, "b")] {
        service.steer(Steer::Pin(ShardId(shard), name.parse().unwrap(), None));
    }
    service.run(SECOND);
    service.steer(Steer::Pause);
    assert_eq!(service.come_to_rest(), 9);
    service.steer(Steer::Resume);
    assert!(service.come_to_rest() <= 6);
    assert!(service.hosts["a"].held.contains_key(&ShardId(0)) && service.hosts["b"].held.contains_key(&ShardId(3)));
}

#[test]
fn d8_an_exchange_ends_well_if_a_host_leaves_meanwhile() {
    let mut service = Service::converted(256, 3, 4);
    service.until(3 * LEASE, |it| it.loads > 10);
    service.stop("b");
    assert_eq!((service.come_to_rest(), service.served()), (4, 256));
}
