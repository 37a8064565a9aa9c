//! How calls find a tunnel.

use super::manager::address;
use super::world::{Fault, SECOND, World, call, invocation, life, settle};
use leasehold_model::error::CallError;
use leasehold_rpc::api::ExecutorApi;
use leasehold_rpc::client::ExecutorClient;
use leasehold_rpc::invoker::Invoker;
use tokio::time::{Instant, sleep};

#[tokio::test(start_paused = true)]
async fn a_named_call_goes_down_a_local_tunnel_or_is_refused_and_is_never_relayed_again() {
    let world = World::default();
    let (g1, _g2) = (world.gateway("g1").await, world.gateway("g2").await);
    let (e0, _e1) = (world.executor(0, &["g1"]).await, world.executor(1, &["g1"]).await);
    let client =
        |gateway, number| ExecutorClient::new(world.dialer("cli").dial(&address(gateway))).of(life(number).executor);
    let refused = client("g2", 0).invoke(invocation(g1.router(), 0, 0), SECOND).await;
    assert!(matches!(refused, Err(CallError::Unreachable(_))) && e0.calls() == 0, "{refused:?}");
    assert_eq!(client("g2", 9).invoke(invocation(g1.router(), 0, 0), SECOND).await, refused, "no such executor");
    assert_eq!(client("g1", 1).inspect().await, Err(CallError::Unknown("e1 was inspected".into())));
}

#[tokio::test(start_paused = true)]
async fn a_call_in_a_broken_tunnel_is_not_repeated_and_later_calls_wait_for_the_next_tunnel() {
    // The bounds of docs/ownership/tunnels.md for a killed gateway and for dropped packets.
    for (fault, bound) in [(Fault::Reset, SECOND), (Fault::Drop, 35 * SECOND)] {
        let world = World::default();
        let (g1, g2) = (world.gateway("g1").await, world.gateway("g2").await);
        let e0 = world.executor(0, &["g1", "g2"]).await;
        let running = [call(g1.router(), 0, 5), call(g2.router(), 0, 5)];
        settle().await;
        let broke = Instant::now();
        world.fault("e0", "g1", fault);
        for call in running {
            assert_eq!(call.await.unwrap_err().reason(), "OUTCOME_UNKNOWN");
        }
        call(g2.router(), 0, 0).await.unwrap();
        assert!(broke.elapsed() <= bound && e0.calls() == 3, "{:?}, {} calls", broke.elapsed(), e0.calls());
    }
}

#[tokio::test(start_paused = true)]
async fn a_router_without_a_manager_finds_an_executor_that_moved() {
    let world = World::default();
    let (g1, _g2) = (world.gateway("g1").await, world.gateway("g2").await);
    world.executor(0, &["g1", "g2"]).await;
    world.manager.change(|state| state.cut_off.insert("g1"));
    world.fault("e0", "g1", Fault::Reset);
    settle().await;
    call(g1.router(), 0, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_full_gateway_takes_the_next_tunnel_when_one_has_ended() {
    let mut world = World::default();
    world.settings.tunnels = 1;
    let _g1 = world.gateway("g1").await;
    world.executor(0, &["g1"]).await;
    world.executor(1, &["g1"]).await;
    assert_eq!([world.holder(0), world.holder(1)], [Some(address("g1")), None]);
    world.fault("e0", "g1", Fault::Reset);
    sleep(SECOND).await;
    assert_eq!([world.holder(0), world.holder(1)], [None, Some(address("g1"))]);
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_a_vanished_gateway_all_follow_the_executor() {
    let world = World::default();
    let (_g1, g2) = (world.gateway("g1").await, world.gateway("g2").await);
    let e0 = world.executor(0, &["g1", "g2"]).await;
    world.fault("g2", "g1", Fault::Drop);
    let calls: Vec<_> = (0..200).map(|_| call(g2.router(), 0, 0)).collect();
    sleep(5 * SECOND).await;
    world.fault("e0", "g1", Fault::Reset);
    sleep(2 * SECOND).await;
    assert_eq!(e0.calls(), 200);
    futures::future::try_join_all(calls).await.unwrap();
}
