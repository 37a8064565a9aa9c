//! The restart policies of the manager's actors, and their limits.

use crate::managers::{Managers, TTL, until};
use crate::world::{LEASE, Network, Pushes, Scripted, World, local, settings};
use leasehold_actors::clock::{Clock, VirtualClock};
use leasehold_actors::manager::{
    ElectionEnd, ExecutorLinks, LeadershipEnd, ManagerContext, ManagerMetrics, Running, start,
};
use leasehold_actors::supervision::Kind;
use leasehold_actors::supervision::planted::plant;
use leasehold_model::error::CallError;
use leasehold_model::routing::Pace;
use leasehold_model::state::Shard;
use leasehold_model::{Address, Tick};
use leasehold_persistence::cluster::MemoryClusterStore;
use leasehold_persistence::cluster::memory::{Fault, Op};
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::manager::Manager;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::sleep;

const MOMENT: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);

/// Makes the oldest actor of `kind` panic, and lets its parent react.
async fn fail(kind: Kind) {
    // An actor is a target from its first poll on.
    sleep(MOMENT).await;
    assert!(plant(kind), "no {kind:?} runs");
    sleep(MOMENT).await;
}

fn restarts(world: &World, kind: Kind) -> u64 {
    world.counter(&format!("leasehold_actor_restarts_total{{actor=\"{}\"}}", kind.as_str()))
}

fn owners(world: &World) -> Vec<Shard> {
    world.stored().shards().map(|(_, row)| *row).collect()
}

#[tokio::test(start_paused = true)]
async fn h1_a_failed_session_is_replaced_with_the_newest_set_and_no_other_executor_notices() {
    local(async {
        let world = World::new(8).await;
        let first = Scripted::new(1);
        let second = Scripted::new(2);
        world.join(&[&first, &second]).await;
        let pushes_to_first = first.received().len();
        let pushes_to_second = second.received().len();

        fail(Kind::ExecutorSession).await;

        assert_eq!(first.received()[pushes_to_first..], [world.stored().revision]);
        assert_eq!(second.received().len(), pushes_to_second);
        assert_eq!(restarts(&world, Kind::ExecutorSession), 1);
        assert_eq!(restarts(&world, Kind::Leader), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h3_the_pause_of_a_session_doubles_up_to_five_seconds_and_a_success_resets_it() {
    local(async {
        let world = World::new(8).await;
        let executor = Scripted::new(1);
        world.join(&[&executor]).await;
        let next_push = async || {
            let before = executor.received().len();
            until("another push", 10 * SECOND, || executor.received().len() > before).await
        };

        executor.pushes(Pushes::Panic);
        assert!(plant(Kind::ExecutorSession));
        let mut pauses = Vec::new();
        for _ in 0..9 {
            pauses.push(next_push().await.as_millis() / 10 * 10);
        }
        assert_eq!(pauses, [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);

        executor.pushes(Pushes::Prompt);
        next_push().await;
        assert!(plant(Kind::ExecutorSession));
        assert!(next_push().await < MOMENT);
        assert_eq!(restarts(&world, Kind::Leader), 0, "a session never ends its parent");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_session_whose_executor_leaves_during_the_pause_is_not_started_again() {
    local(async {
        let world = World::new(8).await;
        let executor = Scripted::new(1);
        world.join(&[&executor]).await;
        executor.pushes(Pushes::Panic);
        fail(Kind::ExecutorSession).await;

        executor.pushes(Pushes::Prompt);
        executor.deregister(&world.manager).await.unwrap();
        sleep(10 * SECOND).await;

        assert!(!plant(Kind::ExecutorSession), "no session runs");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h1_a_lone_manager_replaces_a_failed_leader_or_persistence_and_no_shard_moves() {
    for kind in [Kind::Leader, Kind::Persistence] {
        local(async {
            let world = World::new(8).await;
            let first = Scripted::new(1);
            let second = Scripted::new(2);
            world.join(&[&first, &second]).await;
            let owners_before = owners(&world);
            let manager_before = world.manager.published().manager;
            let history_before = world.manager.shared_history().version();

            fail(kind).await;
            world.live(&[&first, &second], 3 * LEASE).await;

            assert_ne!(world.manager.published().manager, manager_before, "the handle follows the new leadership");
            assert_eq!(owners(&world), owners_before);
            assert!(first.admits() && second.admits());
            assert_eq!(world.ended(), None);
            assert_eq!(restarts(&world, kind), 1);
            assert_eq!(world.counter("leasehold_is_leader"), 1);
            assert!(world.manager.watch_routing(Pace::AtOnce).await.is_ok());
            assert!(world.manager.shared_history().version() > history_before);
            assert!(!world.manager.shared_history().entries().unwrap().is_empty());
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn h1_the_next_leadership_loads_the_write_that_was_under_way() {
    local(async {
        let world = World::new(8).await;
        let executor = Scripted::new(1);
        world.place(&executor);
        world.store.inject(Op::Commit, [Fault::DelayBefore(5 * SECOND)]);

        let (registered, ()) = tokio::join!(executor.register(&world.manager), async {
            sleep(SECOND).await;
            fail(Kind::Leader).await;
        });
        sleep(5 * SECOND).await;

        assert!(matches!(registered, Err(CallError::Unknown(_))), "{registered:?}");
        assert!(world.manager.published().state.executor(executor.id).is_some());
        world.join(&[&executor]).await;
        assert_eq!(world.owned(&executor), 8);
        assert_eq!(world.ended(), None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_that_comes_while_the_store_is_loaded_again_ends_the_next_leadership() {
    local(async {
        let world = World::new(8).await;
        world.store.inject(Op::Load, [Fault::DelayBefore(SECOND)]);
        fail(Kind::Leader).await;

        world.manager.stop().await;
        sleep(2 * SECOND).await;

        assert_eq!(world.ended(), Some(LeadershipEnd::Stopped));
        assert!(!plant(Kind::Leader), "no leader runs");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_away_after_a_failure_gets_the_usual_patience() {
    local(async {
        let world = World::new(8).await;
        world.store.inject(Op::Load, [Fault::Refuse("away".to_owned())]);
        fail(Kind::Leader).await;
        sleep(SECOND).await;
        world.manager.check().await.unwrap();

        world.store.inject_when(|_| vec![Fault::Refuse("away".to_owned())]);
        fail(Kind::Leader).await;
        sleep(LEASE).await;

        assert!(matches!(world.ended(), Some(LeadershipEnd::Lost(why)) if why.contains("away")));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h3_the_third_failed_leadership_in_a_minute_ends_a_lone_manager() {
    local(async {
        let world = World::new(8).await;
        for _ in 0..5 {
            fail(Kind::Leader).await;
            sleep(31 * SECOND).await;
        }
        fail(Kind::Persistence).await;
        assert_eq!(world.ended(), None, "no minute had three failures");

        fail(Kind::Leader).await;

        assert!(matches!(world.ended(), Some(LeadershipEnd::Lost(why)) if why.contains("too many leaderships")));
        assert!(!plant(Kind::Leader), "no leader runs");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h1_a_manager_with_standbys_resigns_when_its_leader_or_persistence_fails() {
    for kind in [Kind::Leader, Kind::Persistence] {
        local(async {
            let managers = Managers::new(2).await;
            let executors = managers.executors(2).await;
            let owners_before = managers.owners();

            assert!(plant(kind));
            managers.led_by(1, TTL / 10).await;

            for executor in &executors {
                executor.renew(&managers.all[1].front).await.unwrap();
            }
            until("the failed manager stands again", TTL, || managers.root.places().len() == 2).await;
            assert_eq!(managers.owners(), owners_before);
            assert_eq!(managers.all[0].ended(), None);
            assert_eq!(managers.all[0].metric("leasehold_is_leader"), Some(0.0));
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn h3_the_third_failed_leadership_in_a_minute_ends_the_election() {
    local(async {
        let managers = Managers::new(1).await;

        for _ in 0..3 {
            managers.led_by(0, TTL).await;
            fail(Kind::Leader).await;
        }

        assert!(matches!(managers.all[0].ended(), Some(ElectionEnd::Failed(_))));
        assert!(!managers.all[0].leads());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h1_a_failed_election_closes_its_gate_and_is_not_restarted() {
    local(async {
        let managers = Managers::new(1).await;
        let executors = managers.executors(1).await;

        fail(Kind::Election).await;

        assert!(executors[0].renew(&managers.all[0].front).await.is_err());
        assert!(matches!(managers.all[0].ended(), Some(ElectionEnd::Failed(_))));
        assert!(!plant(Kind::Election), "no election runs");
        assert!(!plant(Kind::Leader), "no leader runs");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h1_leaderships_that_lose_their_lease_are_no_failures() {
    local(async {
        let managers = Managers::new(1).await;
        let manager = &managers.all[0];

        for _ in 0..10 {
            let before = manager.manager_id();
            manager.clock.sleep_machine(TTL);
            until("another leadership", 3 * TTL, || manager.leads() && manager.manager_id() != before).await;
        }

        assert_eq!(manager.ended(), None);
        assert_eq!(manager.metric("leasehold_actor_restarts_total{actor=\"leader\"}"), Some(0.0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn h4_the_counters_of_restarts_and_of_failed_campaigns_start_at_zero() {
    local(async {
        let managers = Managers::new(1).await;

        for actor in ["leader", "persistence", "executor_session"] {
            let name = format!("leasehold_actor_restarts_total{{actor=\"{actor}\"}}");
            assert_eq!(managers.all[0].metric(&name), Some(0.0), "{name}");
        }
        for call in ["join", "enlist", "keep_alive", "observe", "leave"] {
            let name = format!("leasehold_campaign_failures_total{{call=\"{call}\"}}");
            assert_eq!(managers.all[0].metric(&name), Some(0.0), "{name}");
        }
    })
    .await;
}

/// Panics in one of its uses, counted from one.
struct PanicsOnce {
    at_use: u32,
    uses: AtomicU32,
}

impl PanicsOnce {
    fn at_use(at_use: u32) -> Self {
        Self { at_use, uses: AtomicU32::new(0) }
    }

    fn count_use(&self) {
        let uses = self.uses.fetch_add(1, Ordering::Relaxed) + 1;
        assert_ne!(uses, self.at_use, "a bug at the start");
    }
}

struct FailingClock(VirtualClock, PanicsOnce);

impl Clock for FailingClock {
    fn now(&self) -> Tick {
        self.1.count_use();
        self.0.now()
    }
}

struct FailingLinks(Network, PanicsOnce);

impl ExecutorLinks for FailingLinks {
    fn link(&self, address: &Address) -> Arc<dyn ExecutorApi> {
        self.1.count_use();
        self.0.link(address)
    }
}

async fn start_with(clock: impl Clock, links: impl ExecutorLinks, store: Arc<MemoryClusterStore>) -> World {
    let mut registry = Registry::default();
    let with = ManagerContext {
        proven: None,
        timelines: None,
        witnesses: None,
        links: Arc::new(links),
        clock: Arc::new(clock),
        metrics: ManagerMetrics::register(&mut registry),
    };
    let Running { handle, ended } = start(settings(8), Arc::clone(&store) as _, with).await.unwrap();
    World { store, network: Arc::default(), manager: handle, ended, registry }
}

/// A leader reads the clock first as it is built, and next in `started`, where it arms its timer.
#[tokio::test(start_paused = true)]
async fn case_117_a_leader_that_panics_as_it_is_built_or_in_started_is_replaced() {
    for at_use in [1, 2] {
        local(async {
            let earlier = World::new(8).await;
            let executor = Scripted::new(1);
            earlier.join(&[&executor]).await;
            earlier.manager.stop().await;

            let clock = FailingClock(VirtualClock::start(), PanicsOnce::at_use(at_use));
            let world = start_with(clock, Network::default(), Arc::new(earlier.store.another())).await;
            sleep(MOMENT).await;

            executor.renew(&world.manager).await.unwrap();
            assert_eq!(restarts(&world, Kind::Leader), 1);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn case_117_a_session_that_panics_as_it_is_built_is_replaced() {
    local(async {
        let executor = Scripted::new(1);
        let network = Network::default();
        network.place(&executor);
        let links = FailingLinks(network, PanicsOnce::at_use(1));
        let world = start_with(VirtualClock::start(), links, Arc::new(MemoryClusterStore::new())).await;

        executor.register(&world.manager).await.unwrap();
        sleep(SECOND).await;

        assert_eq!(executor.claim().unwrap().shards.len(), 8, "a push has reached it");
        assert_eq!(restarts(&world, Kind::ExecutorSession), 1);
        assert_eq!(restarts(&world, Kind::Leader), 0);
    })
    .await;
}
