//! Failures that users of similar systems reported, and the rules E7 and E8, against a real manager.

use super::service::{FOREVER, SECOND, Script, Step};
use super::world::{GRACE, LEASE, MOMENT, Process, World, cluster, until};
use crate::{Lost, Over, WriteError, lock};
use futures::StreamExt;
use leasehold_model::ShardId;
use leasehold_model::routing::Pace;
use leasehold_model::status::Detail;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::routing::tables;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Two hosts with equal shares. The first has the odd shard.
async fn two(world: &World, script: Script) -> (Process, Process) {
    let h1 = world.start("h1", script.clone()).await;
    let count = h1.shards.shard_count() as usize;
    h1.holds(count, LEASE).await;
    let h2 = world.start("h2", script).await;
    h2.holds(count / 2, LEASE).await;
    sleep(MOMENT).await;
    lock(&world.journal.lines).clear();
    (h1, h2)
}

/// Case 65.
#[test]
fn a_loss_interrupts_a_hand_over_and_the_late_flush_is_refused() {
    cluster(1, async |world| {
        let slow = Script { flush: 8 * SECOND, ..Script::default() };
        let h1 = world.start_with("h1", slow, |builder| builder.grace(10 * SECOND)).await.unwrap();
        h1.holds(1, LEASE).await;
        let h2 = world.start("h2", Script::default()).await;
        world.drain("h1", true).await;
        until("on_revoked", MOMENT, || world.journal.steps().contains(&Step::Revoked)).await;
        h1.cut.send_replace(true);
        let cut = Instant::now();
        h2.holds(1, LEASE + SECOND).await;
        sleep(8 * SECOND).await;
        let lost = world.journal.only("h1", Step::Lost(Lost::LeaseEnded)).at;
        assert!(lost <= cut + LEASE && lost <= world.journal.only("h2", Step::Begin).at);
        assert!(lost < world.journal.only("h1", Step::FlushRefused).at);
    });
}

/// Case 66.
#[test]
fn the_next_owner_begins_after_on_revoked_ends_or_the_grace_is_over() {
    cluster(1, async |world| {
        let (h1, h2) = two(world, Script { flush: Duration::from_millis(200), ..Script::default() }).await;
        for _ in 0..50 {
            world.move_all("h1", "h2").await;
            h2.holds(1, GRACE).await;
            world.move_all("h2", "h1").await;
            h1.holds(1, GRACE).await;
        }
        assert_eq!(world.journal.steps(), [Step::Revoked, Step::Flushed, Step::Begin, Step::Loaded].repeat(100));

        h1.shards.handler().script().flush = FOREVER;
        let began = Instant::now();
        world.move_all("h1", "h2").await;
        h2.holds(1, GRACE + MOMENT).await;
        assert!(began.elapsed() >= GRACE);
        assert_eq!(
            world.journal.steps()[400..],
            [Step::Revoked, Step::Lost(Lost::GraceOver), Step::Begin, Step::Loaded]
        );
        let explained = world.explain(0).await;
        assert!(explained.contains("for h1 to let go"), "{explained}");
    });
}

/// Case 67.
#[test]
fn a_frozen_host_loses_each_shard_once_flushes_none_and_gets_its_share_back() {
    cluster(8, async |world| {
        let (h1, h2) = two(world, Script::default()).await;
        let (held, lease) = (h1.held(), h1.shards.held().remove(0));
        h1.frozen.send_replace(true);
        sleep(3 * LEASE).await;
        assert_eq!((h1.held().len(), h2.held().len(), h1.shards.ready()), (0, 8, false));
        h1.frozen.send_replace(false);
        assert_eq!(lease.guard(async { "written" }).await, Err(Over::Lost(Lost::LeaseEnded)));
        h1.holds(4, LEASE).await;
        let lost = world.journal.all("h1", Step::Lost(Lost::LeaseEnded));
        let mut lost: Vec<_> = lost.iter().map(|line| line.lease.shard()).collect();
        lost.sort_unstable();
        assert_eq!(lost, held);
        assert!(world.journal.all("h1", Step::Revoked).is_empty());
        assert_ne!(h1.shards.held()[0].writer(), lease.writer());
    });
}

/// Case 68.
#[test]
fn a_refused_shard_goes_elsewhere_and_one_refused_by_all_is_reported_and_rarely_offered() {
    cluster(4, async |world| {
        let refusing = |why| Script { refuse: Some((0, why)), ..Script::default() };
        let h2 = world.start("h2", refusing("no such tenant database")).await;
        h2.holds(3, MOMENT).await;
        let h1 = world.start("h1", Script::default()).await;
        until("h1 has the refused shard", MOMENT, || h1.held().contains(&0)).await;
        h1.holds(2, LEASE).await;
        let others = h2.shards.held();
        sleep(10 * LEASE).await;
        world.journal.only("h2", Step::Refused);
        assert_eq!(world.troubles().await, "");

        *h1.shards.handler().script() = refusing("wrong schema");
        h1.shards.held()[0].fenced(0);
        sleep(10 * LEASE).await;
        let (troubles, explained) = (world.troubles().await, world.explain(0).await);
        assert!(troubles.contains("shard 0 is refused"), "{troubles}");
        assert!(explained.contains("no such tenant database") && explained.contains("wrong schema"), "{explained}");
        lock(&world.journal.lines).clear();
        sleep(10 * LEASE).await;
        let offers = world.journal.steps().iter().filter(|step| **step == Step::Refused).count();
        assert!((1..=6).contains(&offers), "{offers} offers in ten leases");
        assert_eq!(others.iter().filter(|lease| lease.admits()).count(), 2);

        *h1.shards.handler().script() = Script::default();
        until("h1 accepts it", 5 * LEASE, || h1.held().contains(&0)).await;
        sleep(LEASE).await;
        assert!(!world.explain(0).await.contains("wrong schema"));
    });
}

/// Case 69.
#[test]
fn an_unfit_host_hands_everything_over_and_gets_nothing_until_it_is_fit() {
    cluster(8, async |world| {
        let (h1, h2) = two(world, Script { flush: GRACE / 2, ..Script::default() }).await;
        h1.shards.unfit("disk gone");
        h2.holds(8, GRACE + SECOND).await;
        assert_eq!(world.journal.all("h1", Step::Flushed).len(), 4);
        sleep(5 * LEASE).await;
        assert!(world.journal.all("h1", Step::Begin).is_empty() && !h1.shards.ready());
        assert!(world.troubles().await.contains("h1 is unfit: disk gone"));
        h1.shards.fit();
        h1.holds(4, GRACE + SECOND).await;
        assert!(h1.shards.ready());
    });
}

/// Case 69, when the host does not say that it is unfit.
#[test]
fn status_names_a_host_whose_writes_fail_and_it_can_be_drained() {
    cluster(2, async |world| {
        let (h1, h2) = two(world, Script::default()).await;
        let lease = h1.shards.held().remove(0);
        for result in [Err("disk gone"), Ok(()), Err("disk gone")] {
            for _ in 0..3 {
                assert_eq!(lease.write(async { result }).await, result.map_err(WriteError::Failed));
            }
            sleep(LEASE / 2).await;
            assert_eq!(world.troubles().await.contains("h1 cannot write"), result.is_err());
        }
        world.drain("h1", true).await;
        h2.holds(2, MOMENT).await;
    });
}

/// Case 72.
#[test]
fn a_shard_taken_away_as_it_is_given_never_sticks() {
    cluster(1, async |world| {
        let script = Script { load: Duration::from_millis(20), ..Script::default() };
        let (mut h1, h2) = two(world, script.clone()).await;
        world.move_all("h1", "h2").await;
        h2.holds(1, MOMENT).await;
        for round in 1..=200 {
            let mut tables =
                tables(world.manager.watch_routing(Pace::AtOnce).await.unwrap()).map(|it| it.unwrap().table);
            world.move_all("h2", "h1").await;
            while tables.next().await.unwrap().owner(ShardId(0)).is_none_or(|(owner, _)| owner.name.as_str() != "h1") {}
            if round % 2 == 1 {
                // In these rounds `on_assigned` has just begun.
                sleep(Duration::from_millis(1)).await;
            }
            world.move_all("h1", "h2").await;
            if round % 10 == 0 {
                h1.kill().await;
                h1 = world.start("h1", script.clone()).await;
                world.drain("h1", true).await;
            }
            h2.holds(1, if round % 10 == 0 { LEASE + SECOND } else { MOMENT }).await;
        }
        let epoch = world.manager.explain(ShardId(0)).await.unwrap().epoch.get();
        let begun = [world.journal.all("h1", Step::Begin), world.journal.all("h2", Step::Begin)];
        let running = begun.iter().flatten().filter(|line| !line.lease.valid_for().is_zero());
        assert_eq!(running.map(|line| (line.host, line.lease.epoch())).collect::<Vec<_>>(), [("h2", epoch)]);
        let lost = world.journal.steps().iter().filter(|step| matches!(step, Step::Lost(_))).count();
        assert!(lost >= 100 && lost == begun[0].len(), "{lost} losses for {} loads", begun[0].len());
    });
}

/// Case 75.
#[test]
fn slow_loading_keeps_the_lease_and_is_broken_off_when_the_shard_moves() {
    cluster(4, async |world| {
        let slow = Script { load: 3 * LEASE, ..Script::default() };
        let h1 = world.start("h1", slow.clone()).await;
        sleep(4 * SECOND).await;
        let h2 = world.start("h2", slow).await;
        sleep(MOMENT).await;
        let moved = world.journal.all("h2", Step::Begin);
        assert_eq!(moved.len(), 1, "its window is one shard");
        for shard in moved.iter().map(|line| line.lease.shard()) {
            let lines = lock(&world.journal.lines);
            let steps: Vec<_> = lines.iter().filter(|line| line.lease.shard() == shard).map(|line| line.step).collect();
            assert_eq!(steps, [Step::Begin, Step::Lost(Lost::MovedWhileLoading), Step::Begin]);
        }
        let key =
            (0..100).map(|n| n.to_string()).find(|key| h2.shards.shard_of(key) == moved[0].lease.shard()).unwrap();
        assert_eq!(h2.shards.enter(&key).unwrap_err().reason(), "HANDOFF_IN_PROGRESS");
        h2.shards.enter_within(&key, FOREVER).await.unwrap();
        assert!(moved[0].at.elapsed() <= 3 * LEASE + Duration::from_millis(2));
        assert_eq!((world.journal.all("h1", Step::Begin).len(), world.journal.all("h1", Step::Loaded).len()), (4, 3));
        assert!(h1.shards.metrics().contains("lapses_total 0"), "{}", h1.shards.metrics());
    });
}

/// E7.
#[test]
fn a_callback_that_panics_costs_only_its_own_shard() {
    cluster(3, async |world| {
        let h1 = world.start("h1", Script { panic: Some((0, Step::Begin)), ..Script::default() }).await;
        sleep(MOMENT).await;
        assert_eq!(h1.held(), [1, 2]);
        assert!(world.explain(0).await.contains("a bug in the service"));
        h1.shards.handler().script().panic = Some((1, Step::Revoked));
        h1.shards.leave().await.unwrap();
        assert_eq!(world.journal.only("h1", Step::Flushed).lease.shard(), 2);
        assert_eq!(world.journal.all("h1", Step::Lost(Lost::Panicked)).len(), 2);
    });
}

/// E8. The host's copy of the lease ends a tenth early, so it lapses while the manager still counts it as the owner.
#[test]
fn after_a_lapse_a_shard_is_loaded_afresh_under_a_higher_epoch() {
    cluster(2, async |world| {
        let h1 = world.start_with("h1", Script::default(), |it| it.clock_allowance_ppm(100_000)).await.unwrap();
        h1.holds(2, LEASE).await;
        sleep(MOMENT).await;
        let (short, endless) = (h1.shards.enter_shard(0).unwrap(), h1.shards.enter_shard(1).unwrap());
        let before = short.lease().clone();
        lock(&short).push("stale");
        h1.frozen.send_replace(true);
        sleep(before.valid_for()).await;
        h1.frozen.send_replace(false);
        sleep(GRACE / 2).await;
        assert!(h1.shards.ready() && h1.held().is_empty() && before.valid_for().is_zero());
        drop(short);
        h1.holds(2, GRACE).await;
        let again = h1.shards.enter_shard(0).unwrap();
        assert_eq!((again.lease().epoch(), lock(&again).len()), (before.epoch() + 1, 0));
        assert_eq!(again.lease().writer(), before.writer());
        assert!(h1.shards.held()[1].epoch() > endless.lease().epoch());
    });
}

/// E1, E10.
#[test]
fn a_shard_that_is_given_back_is_flushed_and_moves_or_returns_if_nobody_else_takes_it() {
    cluster(4, async |world| {
        let (h1, h2) = two(world, Script { flush: GRACE / 2, ..Script::default() }).await;
        let (lease, kept) = (h1.shards.held().remove(0), h1.shards.held().remove(1));
        lease.give_back("its cache is damaged");
        assert!(h1.shards.enter_shard(lease.shard()).is_err());
        until("h2 has the shard", GRACE, || h2.held().contains(&lease.shard())).await;
        assert!(world.journal.only("h1", Step::Flushed).at <= world.journal.only("h2", Step::Begin).at);
        assert!(kept.admits() && lease.over().await == Over::HandedOver);
        assert!(world.explain(lease.shard()).await.contains("its cache is damaged"));

        h2.shards.leave().await.unwrap();
        h1.holds(4, LEASE).await;
        assert!(h1.shards.enter_shard(lease.shard()).unwrap().lease().epoch() > lease.epoch());
    });
}

/// R40.
#[test]
fn a_manager_that_lost_its_data_learns_the_epochs_from_storage() {
    cluster(2, async |world| {
        lock(&world.journal.epochs).extend([(0, 41), (1, u64::MAX)]);
        let h1 = world.start("h1", Script::default()).await;
        h1.holds(1, MOMENT).await;
        assert_eq!(h1.shards.held()[0].epoch(), 42);
        assert!(world.explain(1).await.contains("storage has recorded epoch 18446744073709551615"));
    });
}

#[test]
fn status_shows_the_load_and_the_running_calls() {
    cluster(2, async |world| {
        let h1 = world.start("h1", Script::default()).await;
        let entry = h1.shards.enter_within("a", LEASE).await.unwrap();
        lock(&entry).extend(["alice", "bob", "carol"]);
        sleep(LEASE).await;
        let condition = world.manager.status(Detail::Brief).await.unwrap().executors[0].condition;
        assert_eq!((condition.agents, condition.running), (3, 1));
    });
}

/// E5.
#[test]
fn a_host_that_has_left_redirects_and_one_that_is_dropped_hands_over() {
    cluster(1, async |world| {
        let (h1, h2) = two(world, Script { flush: GRACE / 2, ..Script::default() }).await;
        let call = async {
            sleep(MOMENT).await;
            h1.shards.enter_within("a", GRACE).await.unwrap_err()
        };
        let (left, redirect) = tokio::join!(h1.shards.run_until(async {}), call);
        assert_eq!((left, redirect.owner().unwrap().name.as_str()), (Ok(()), "h2"));
        h2.holds(1, MOMENT).await;
        drop(h2);
        sleep(GRACE).await;
        let steps = [Step::Revoked, Step::Flushed, Step::Begin, Step::Loaded, Step::Revoked, Step::Flushed];
        assert_eq!(world.journal.steps(), steps);
        assert_eq!(h1.shards.enter("a").unwrap_err().reason(), "SHARD_UNASSIGNED");
    });
}
