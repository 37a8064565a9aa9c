//! Placement by load: hot shards, idle shards, the pause after a departure, and previews.

use super::world::{LEASE, World, executor, settings};
use leasehold_model::ShardId;
use leasehold_model::leader::Event;
use leasehold_model::plan::{By, Question};
use leasehold_model::progress::Progress;
use leasehold_model::protocol::{Registration, Renewal};
use leasehold_model::steering::Steer;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The leader measures load in rounds of a third of a lease.
const ROUND: Duration = Duration::from_secs(LEASE.as_secs() / 3);
/// The time between two reports of a host.
const STEP: Duration = Duration::from_secs(10);

/// A leader, and hosts that count calls and do at once what it says.
struct Traffic {
    w: World,
    hosts: BTreeSet<u128>,
    /// The calls per second of each shard that is not idle.
    rates: BTreeMap<ShardId, u64>,
    totals: BTreeMap<ShardId, u64>,
}

impl Traffic {
    /// Hosts 1 to `hosts` have equally many shards, all idle.
    fn new(by: By, shards: u32, hosts: u128) -> Self {
        let mut settings = settings();
        settings.placement.by = by;

        let w = World::with(shards, settings);
        let mut traffic = Self { w, hosts: BTreeSet::new(), rates: BTreeMap::new(), totals: BTreeMap::new() };
        for n in 1..=hosts {
            traffic.start(n);
        }
        traffic.run(ROUND);
        traffic
    }

    fn progress(&mut self) -> Progress {
        Progress { number: self.w.request().0, ..Progress::default() }
    }

    fn start(&mut self, n: u128) {
        let registration = World::registration(n, &format!("e{n}"), &format!("127.0.0.1:{}", 4000 + n));
        let progress = Some(self.progress());
        self.w.ask_to_register(n, Registration { progress, ..registration });
        self.hosts.insert(n);
    }

    fn shards_of(&self, n: u128) -> Vec<ShardId> {
        let owned = self.w.stored.shards().filter(|(_, row)| row.state.owner() == Some(executor(n)));
        owned.map(|(shard, _)| shard).collect()
    }

    /// Each shard that `n` owns now gets `rate` calls a second, wherever it goes.
    fn call_shards_of(&mut self, n: u128, rate: u64) {
        for shard in self.shards_of(n) {
            self.rates.insert(shard, rate);
        }
    }

    fn run(&mut self, span: Duration) {
        let until = self.w.now.plus(span);
        while self.w.now < until {
            self.w.pass_time(STEP);
            for (shard, rate) in &self.rates {
                *self.totals.entry(*shard).or_default() += rate * STEP.as_secs();
            }
            self.renew_until_at_rest();
        }
    }

    fn renew_until_at_rest(&mut self) {
        for _ in 0..100 {
            let before = self.w.stored.revision;
            for n in self.hosts.clone() {
                self.renew(n);
            }
            if self.w.stored.revision == before {
                return;
            }
        }
        panic!("shards move without end: {:?}", self.w.epochs());
    }

    fn renew(&mut self, n: u128) {
        let claim = self.w.up_to_date_claim(n);
        let totals = claim.shards.iter().map(|(shard, _)| self.totals.get(&shard).copied().unwrap_or(0)).collect();
        let progress = Some(Progress { totals, ..self.progress() });
        self.w.ask_to_renew(Renewal { progress, ..self.w.renewal(n, claim, u64::MAX) });
    }
}

#[test]
fn a_shard_that_is_hot_for_twelve_rounds_gets_its_executor_to_itself() {
    let mut traffic = Traffic::new(By::Load, 12, 3);
    let shards = traffic.shards_of(1);
    let hot = shards[0];
    assert_eq!(shards.len(), 4);

    traffic.rates.insert(hot, 1000);
    traffic.run(11 * ROUND);
    assert_eq!(traffic.shards_of(1), shards);

    traffic.run(3 * ROUND);
    assert_eq!(traffic.shards_of(1), [hot]);
}

#[test]
fn a_pinned_shard_does_not_make_way_for_a_hot_one() {
    let mut traffic = Traffic::new(By::Load, 12, 3);
    let shards = traffic.shards_of(1);
    let hot = shards[0];
    let pinned = shards[1];
    let epoch = traffic.w.epochs()[pinned.index()];

    let request = traffic.w.request();
    let steer = Steer::Pin(pinned, "e1".parse().unwrap(), None);
    traffic.w.step(Event::Steer { request, steer, by: None });

    traffic.rates.insert(hot, 1000);
    traffic.run(14 * ROUND);

    assert_eq!(traffic.shards_of(1), [hot, pinned]);
    assert_eq!(traffic.w.epochs()[pinned.index()], epoch, "it has not left and come back");
}

#[test]
fn an_executor_gives_up_only_the_idle_shards_beyond_four_times_its_share() {
    let mut traffic = Traffic::new(By::Load, 40, 1);
    traffic.rates.extend((0..5).map(|shard| (ShardId(shard), 100)));
    traffic.run(5 * ROUND);

    // One busy shard for each host evens out the load, and would leave the first with 36 shards.
    for n in 2..=5 {
        traffic.start(n);
    }
    traffic.run(5 * ROUND);

    let share = 40 / 5;
    assert_eq!(traffic.w.owned(1), 4 * share);
}

#[test]
fn balancing_by_load_waits_two_leases_for_an_executor_that_left_and_then_goes_on() {
    let mut traffic = Traffic::new(By::Load, 12, 3);
    for n in 1..=3 {
        traffic.call_shards_of(n, 100);
    }
    traffic.run(5 * ROUND);

    traffic.hosts.remove(&3);
    traffic.w.deregister(3);
    traffic.renew_until_at_rest();
    assert_eq!([traffic.w.owned(1), traffic.w.owned(2)], [6, 6]);

    let owners = traffic.w.owners();
    traffic.call_shards_of(1, 300);
    traffic.run(2 * LEASE - STEP);
    assert_eq!(traffic.w.owners(), owners, "e3 may still return");

    traffic.run(2 * ROUND);
    assert_eq!([traffic.w.owned(1), traffic.w.owned(2)], [4, 8], "each has 1,200 calls a second");
}

#[test]
fn a_preview_compares_the_busiest_executor_with_the_mean_before_and_after_its_moves() {
    let mut traffic = Traffic::new(By::Count, 12, 2);
    traffic.call_shards_of(1, 300);
    traffic.call_shards_of(2, 100);
    traffic.run(5 * ROUND);

    let question = Question { by: Some(By::Load), ..Question::default() };
    let preview = traffic.w.core.previewer(traffic.w.now).answer(&question).unwrap();

    // The hosts have 1,800 and 600 calls a second. Moving two busy shards gives each the mean of 1,200.
    let before = preview.before.busiest_to_mean.unwrap();
    let after = preview.after.busiest_to_mean.unwrap();
    assert!((before - 1.5).abs() < 0.001, "{before}");
    assert!((after - 1.0).abs() < 0.001, "{after}");
}
