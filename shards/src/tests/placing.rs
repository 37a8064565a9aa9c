//! Placement by load, and the operator's say: P7 to P9, and cases 76, 78 and 79.

use super::service::{SECOND, Script};
use super::world::{LEASE, MOMENT, Process, World, cluster, cluster_by, until};
use leasehold_model::ShardId;
use leasehold_model::plan::{By, Question};
use leasehold_model::steering::Steer;
use leasehold_rpc::manager::Manager;
use std::time::Duration;
use tokio::time::sleep;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

impl World {
    /// Runs `work` while each shard costs what `cost` says, ten times a second.
    async fn under_load<T>(&self, cost: impl Fn(u32) -> u32, work: impl Future<Output = T>) -> T {
        let load = async {
            loop {
                self.leases().iter().for_each(|lease| lease.add_cost(cost(lease.shard())));
                sleep(SECOND / 10).await;
            }
        };
        tokio::select! { done = work => done, never = load => never }
    }

    pub async fn steer(&self, steer: Steer) {
        self.manager.steer(steer, Some("ann: a test".to_owned())).await.unwrap();
    }
}

fn placement(hosts: &[Process]) -> Vec<Vec<u32>> {
    hosts.iter().map(Process::held).collect()
}

/// Shard 0 has two fair shares of four executors.
fn giant(shard: u32) -> u32 {
    if shard == 0 { 230 } else { 10 }
}

/// Case 76.
#[test]
fn a_shard_with_two_fair_shares_gets_an_executor_to_itself_and_then_nothing_moves() {
    cluster_by(24, By::Load, async |world| {
        let hosts = world.settled(&NAMES, Script::default()).await;
        let lines = world.journal.steps().len();
        world.under_load(giant, sleep(10 * LEASE)).await;
        assert!(placement(&hosts).contains(&vec![0]) && world.loads_since(lines)[0] <= 1, "{:?}", placement(&hosts));
        let lines = world.journal.steps().len();
        world.under_load(giant, sleep(20 * LEASE)).await;
        assert_eq!(world.journal.steps().len(), lines);
        let status = world.status().await;
        assert_eq!(status.notes, ["shard 0 is hot: it has 2.0 times the fair load of an executor"]);
        assert_eq!(status.placement.unwrap().hottest[0].shard, ShardId(0));
    });
}

/// Case 78.
#[test]
fn a_hot_shard_counts_at_its_new_owner_before_that_has_reported_any_load() {
    cluster_by(24, By::Load, async |world| {
        let hosts = world.settled(&NAMES, Script::default()).await;
        world.under_load(giant, sleep(10 * LEASE)).await;
        let to = hosts.iter().position(|host| !host.held().contains(&0)).unwrap();
        let before = hosts[to].held();
        hosts[to].shards.handler().script().load = 2 * SECOND;
        world.steer(Steer::Move(ShardId(0), NAMES[to].parse().unwrap())).await;
        world.under_load(giant, sleep(SECOND + MOMENT)).await;
        assert!(hosts[to].held().len() < before.len(), "its neighbours leave while it loads");
        world.under_load(giant, sleep(5 * LEASE)).await;
        assert_eq!(hosts[to].held(), [0]);
    });
}

/// Case 79.
#[test]
fn a_restart_ends_in_the_uneven_placement_that_load_has_made_also_when_the_load_is_gone() {
    cluster_by(24, By::Load, async |world| {
        let mut hosts = world.settled(&NAMES, Script::default()).await;
        world.under_load(giant, sleep(10 * LEASE)).await;
        let before = placement(&hosts);
        for cost in [giant, |_| 0] {
            let restart = async {
                for (host, name) in hosts.iter_mut().zip(NAMES) {
                    host.shards.leave().await.unwrap();
                    sleep(LEASE).await;
                    *host = world.start(name, Script::default()).await;
                    host.settles().await;
                }
                sleep(5 * LEASE).await;
            };
            world.under_load(cost, restart).await;
            assert_eq!(placement(&hosts), before);
        }
    });
}

/// P7.
#[test]
fn calls_are_counted_without_user_code_and_a_newcomer_gets_load_by_its_weight() {
    cluster_by(40, By::Load, async |world| {
        let a = world.settled(&["a"], Script::default()).await.remove(0);
        for _ in 0..100 {
            (0..400).for_each(|call| drop(a.shards.enter_shard(call % 40).unwrap()));
            sleep(SECOND / 10).await;
        }
        assert!(world.status().await.executors[0].load_per_min.unwrap().abs_diff(240_000) < 30_000);
        let b = world.start_with("b", Script::default(), |it| it.weight(300)).await.unwrap();
        world.under_load(|_| 10, b.settles()).await;
        assert!((28..=31).contains(&b.held().len()), "{:?}", b.held());
    });
}

/// P9.
#[test]
fn a_moved_shard_stays_for_ten_minutes_and_shows_in_the_history() {
    cluster(2, async |world| {
        let hosts = world.settled(&["a", "b"], Script::default()).await;
        let moved = hosts[0].held()[0];
        world.steer(Steer::Pin(ShardId(1 - moved), "b".parse().unwrap(), None)).await;
        world.steer(Steer::Move(ShardId(moved), "b".parse().unwrap())).await;
        hosts[1].holds(2, MOMENT).await;
        assert!(world.explain(moved).await.contains("it was sent to b by ann: a test"));
        assert_eq!(world.causes().await.pop().unwrap().0, "moved");
        sleep(Duration::from_secs(595)).await;
        assert_eq!(hosts[1].held().len(), 2);
        hosts[0].holds(1, 10 * SECOND).await;
    });
}

/// P9.
#[test]
fn a_pin_yields_while_its_executor_drains_or_is_unfit_and_ends_in_its_time() {
    cluster(2, async |world| {
        let hosts = world.settled(&["a", "b"], Script::default()).await;
        for shard in 0..2 {
            world.steer(Steer::Pin(ShardId(shard), "b".parse().unwrap(), Some(60 * SECOND))).await;
        }
        hosts[1].holds(2, MOMENT).await;
        world.drain("b", true).await;
        hosts[0].holds(2, MOMENT).await;
        assert!(world.explain(0).await.contains("the pin yields while b cannot take it"));
        world.drain("b", false).await;
        hosts[1].holds(2, MOMENT).await;
        hosts[1].shards.unfit("no disk");
        hosts[0].holds(2, MOMENT).await;
        hosts[1].shards.fit();
        hosts[1].holds(2, MOMENT).await;
        hosts[0].holds(1, 62 * SECOND).await;
    });
}

/// P9.
#[test]
fn paused_only_drains_move_and_a_plan_changes_nothing() {
    cluster(6, async |world| {
        let mut hosts = world.settled(&["a", "b"], Script::default()).await;
        world.steer(Steer::Pause).await;
        hosts.extend(world.settled(&["c"], Script::default()).await);
        let revision = world.status().await.revision;
        let plan = world.manager.preview(Question::default()).await.unwrap();
        assert_eq!(plan.moves.iter().map(|it| (it.to.as_str(), it.shards.len())).collect::<Vec<_>>(), [("c", 1); 2]);
        assert_eq!((plan.before.fewest_shards, plan.after.fewest_shards), (0, 2));
        let without = Question { draining: Some(("a".parse().unwrap(), true)), ..Question::default() };
        assert_eq!(world.manager.preview(without).await.unwrap().moves[0].why, "drained");
        sleep(LEASE).await;
        assert_eq!((world.status().await.revision, hosts[2].held().len()), (revision, 0));
        world.drain("a", true).await;
        hosts[2].holds(3, MOMENT).await;
        world.drain("a", false).await;
        sleep(LEASE).await;
        assert!(hosts[0].held().is_empty());
        world.steer(Steer::Resume).await;
        until("the shares are even", MOMENT, || hosts.iter().all(|host| host.held().len() == 2)).await;
        assert!(world.causes().await.iter().any(|(cause, _)| cause == "balancing is paused"));
    });
}

/// P9, L3.
#[test]
fn a_pin_that_ends_before_its_shard_has_moved_moves_no_other() {
    cluster(4, async |world| {
        let hosts = world.settled(&["a", "b"], Script { prepare: Some(SECOND), ..Script::default() }).await;
        let (before, shard) = (placement(&hosts), ShardId(hosts[0].held()[0]));
        world.steer(Steer::Pin(shard, "b".parse().unwrap(), None)).await;
        sleep(SECOND / 2).await;
        world.steer(Steer::Unpin(shard)).await;
        sleep(10 * SECOND).await;
        assert_eq!(placement(&hosts), before);
    });
}
