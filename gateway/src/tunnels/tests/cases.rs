//! Cases 59 and 61 to 64 of `tests/cases.md`.

use super::manager::{HEARTBEAT, address};
use super::world::{Fault, SECOND, World, call, invocation, settle};
use futures::future::{join_all, try_join_all};
use leasehold_model::error::CallError;
use tokio::runtime::Handle;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn each_move_changes_the_holder_once_and_the_old_gateway_does_not_undo_it() {
    let world = World::default();
    let gateways = [("g1", world.gateway("g1").await), ("g2", world.gateway("g2").await)];
    world.executor(0, &["g1", "g2"]).await;
    world.manager.heard();
    for round in 0..50 {
        let ((from, old), (to, _)) = (&gateways[round % 2], &gateways[1 - round % 2]);
        // The old gateway's clean-up is held back until the new claim is stored.
        world.manager.change(|state| state.cut_off.insert(from));
        world.fault("e0", from, Fault::Drop);
        sleep(35 * SECOND).await;
        world.heal();
        sleep(2 * HEARTBEAT).await;
        let claims: Vec<_> = world.manager.heard().into_iter().filter(|said| said.contains("claims")).collect();
        assert_eq!(claims, [format!("{to} claims e0#{}", round + 2)]);
        assert_eq!((world.holder(0), old.metric("open")), (Some(address(to)), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn every_gateway_reaches_an_executor_over_at_most_one_relay_also_a_new_one() {
    let world = World::default();
    let mut gateways = vec![world.gateway("g1").await, world.gateway("g2").await];
    let e0 = world.executor(0, &["g1"]).await;
    for added in ["g3", "g4"] {
        gateways.push(world.gateway(added).await);
        for gateway in gateways.iter().cycle().take(300) {
            call(gateway.router(), 0, 0).await.unwrap();
        }
    }
    let relayed: Vec<_> = gateways.iter().map(|gateway| gateway.metric("relayed_calls_total")).collect();
    assert_eq!((e0.calls(), relayed), (600, vec![200 + 225, 0, 0, 0]));
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_of_the_gateways_fails_no_call_also_none_of_ten_seconds() {
    let (world, names) = (World::default(), ["g1", "g2", "g3"]);
    let mut gateways = join_all(names.map(|name| world.gateway(name))).await;
    let executors = [world.executor(0, &names).await, world.executor(1, &["g2", "g1", "g3"]).await];
    let (router, mut calls) = (world.router("caller").await, Vec::new());
    for (gateway, name) in gateways.iter_mut().zip(names) {
        let load = async {
            for (count, number) in (0..200).zip([0, 1].into_iter().cycle()) {
                calls.push(call(&router, number, if count % 25 == 0 { 10 } else { 0 }));
                sleep(SECOND / 200).await;
                assert!(world.holder(number).is_some(), "e{number} is without a tunnel");
            }
            assert!((0..2).all(|number| world.holder(number) != Some(address(name))), "{name} is leaving");
        };
        let stop = async {
            sleep(SECOND / 2).await;
            gateway.stop(async {}).await;
        };
        tokio::join!(load, stop);
        assert_eq!(world.manager.heard().last(), Some(&format!("{name} leaves")));
        *gateway = world.gateway(name).await;
    }
    try_join_all(calls).await.unwrap();
    assert_eq!(executors.map(|executor| executor.calls()), [300, 300]);
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_is_reaped_alive_keeps_serving_and_claims_only_what_is_still_its_own() {
    let world = World::default();
    let (g1, g2) = (world.gateway("g1").await, world.gateway("g2").await);
    world.executor(0, &["g1", "g2"]).await;
    world.executor(1, &["g1", "g2"]).await;
    world.manager.change(|state| state.cut_off.insert("g1"));
    world.fault("e0", "g1", Fault::Drop);
    for second in 0..40 {
        if second == 30 {
            world.manager.change(|state| state.reap("g1"));
        }
        try_join_all([call(g1.router(), 1, 1), call(g2.router(), 1, 1)]).await.unwrap();
    }
    world.manager.heard();
    world.heal();
    sleep(HEARTBEAT).await;
    assert_eq!(world.manager.heard(), ["g1 joins", "g1 claims e1#1"]);
    assert_eq!([world.holder(0), world.holder(1)], [Some(address("g2")), Some(address("g1"))]);
    assert_eq!([g1.metric("reaped_total"), g1.metric("member")], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_never_answered_are_bounded_and_leave_nothing_behind() {
    let world = World::default();
    let (g1, g2) = (world.gateway("g1").await, world.gateway("g2").await);
    world.executor(0, &["g1"]).await;
    call(g2.router(), 0, 0).await.unwrap();
    settle().await;
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    for router in [g1.router(), g2.router(), g1.router()] {
        // The last ones would still have a moment left when places come free.
        let deadlines = (0..300).map(|count| if count < 256 { SECOND } else { SECOND * 5 / 4 });
        let calls = join_all(deadlines.map(|within| router.call(invocation(router, 0, 1000), within)));
        let open = async {
            sleep(SECOND / 2).await;
            g1.metric("open_calls")
        };
        let (ended, open) = tokio::join!(calls, open);
        let reasons = ended.into_iter().map(|ended| CallError::from(ended.unwrap_err()).reason());
        assert_eq!((open, reasons.filter(|reason| *reason == "OVERLOADED").count()), (256, 44));
        settle().await;
        assert_eq!((g1.metric("open_calls"), tasks()), (0, before));
    }
    assert_eq!([g1.metric("open"), g1.metric("requests_total")], [1, 1], "the tunnel stayed");
}
