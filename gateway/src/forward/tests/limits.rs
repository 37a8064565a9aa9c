//! Requests that wait leave room for the others (F3).

use super::world::{Act, LIMIT, SECOND, Server, World, owned_by, request};
use futures::future::join_all;
use leasehold_model::message::Route;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn f3_requests_for_a_frozen_dead_loading_or_missing_owner_leave_places_for_healthy_ones() {
    let faults: [fn(&World); 4] = [
        |world| world.host(0).script = vec![Act::Hang],
        |world| world.host(0).server = Server::Nobody,
        |world| world.host(0).script = vec![Act::Refuse("HANDOFF_IN_PROGRESS", 2)],
        |world| world.reroute(Route::Unassigned, None),
    ];
    for (row, fault) in faults.into_iter().enumerate() {
        let world = World::scripted(&[]).await;
        fault(&world);
        // The healthy host has a short hand-over of its own.
        world.host(1).script = [&[Act::Refuse("HANDOFF_IN_PROGRESS", 0); 2][..], &[Act::Answer(1)]].concat();
        sleep(SECOND).await;
        let stuck = join_all((0..10 * LIMIT).map(|_| world.ask(request("POST", 0))));
        for _ in 0..10 {
            let answers = join_all((0..8).map(|_| world.ask(request("POST", 1)))).await;
            assert!(answers.iter().all(|(status, _)| *status == 200), "row {row}: {answers:?}");
        }
        let waited =
            stuck.await.into_iter().filter(|(status, problem)| *status != 429 || problem["may_have_run"] != false);
        assert_eq!(waited.count(), LIMIT / 4 * 3, "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn f3_a_hung_shard_leaves_places_for_the_other_shards_of_its_host() {
    let world = World::scripted(&[]).await;
    world.reroute(owned_by(1), None);
    sleep(SECOND).await;
    for _ in 0..2 * LIMIT {
        world.host(1).script = vec![Act::Hang];
        drop(world.ask(request("POST", 0)));
        sleep(SECOND / 100).await;
        world.host(1).script.clear();
        assert_eq!(world.ask(request("POST", 1)).await.0, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn f3_a_burst_for_a_hung_shard_does_not_lock_out_the_other_shards_of_its_host() {
    let world = World::scripted(&[]).await;
    world.reroute(owned_by(1), None);
    world.host(1).script = vec![Act::Hang];
    sleep(SECOND).await;
    (0..LIMIT).for_each(|_| drop(world.ask(request("POST", 0))));
    sleep(SECOND).await;
    world.host(1).script.clear();
    assert_eq!(world.ask(request("POST", 1)).await.0, 200);
}
