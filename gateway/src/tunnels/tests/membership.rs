//! Joining, claiming and stopping.

use super::manager::{HEARTBEAT, address};
use super::world::{Fault, SECOND, World, call, life, record, settle};
use crate::tunnels::member::{Effect, Event, Membership};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::membership::{BeatAnswer, Joined, MAX_NOTICES, Members, Notice, TunnelNumber, TunnelRecord};
use leasehold_model::{ExecutorId, Revision, Tick};
use std::sync::Arc;
use tokio::time::{Instant, sleep};

fn notice(executor: u8, number: u64, ended: bool) -> Notice {
    Notice { executor: life(executor).executor, number: TunnelNumber(number), secret: life(executor).secret, ended }
}

fn joined(membership: u64) -> Event {
    Event::JoinEnded(Ok(Joined { membership: Revision(membership), heartbeat: HEARTBEAT }))
}

fn heeded() -> Event {
    Event::BeatEnded(Ok(BeatAnswer { unknown: Vec::new(), revision: Revision(9), heartbeat: HEARTBEAT }))
}

fn beat(membership: u64, notices: &[Notice]) -> Option<Effect> {
    Some(Effect::Beat { membership: Revision(membership), leaving: false, notices: notices.to_vec() })
}

fn lost() -> CallError {
    CallError::Unknown("lost".into())
}

/// Checks the effect of each event on a gateway that has just joined.
fn expect(steps: impl IntoIterator<Item = (Event, Option<Effect>)>) {
    let mut membership = Membership::new();
    let joining = [(Event::Due, Some(Effect::Join)), (joined(1), None)];
    for (step, (event, effect)) in joining.into_iter().chain(steps).enumerate() {
        assert_eq!(membership.step(Tick::ZERO, event), effect, "step {step}");
    }
}

#[test]
fn claims_and_clean_ups_go_out_at_once_and_are_repeated_until_heeded() {
    let (claim, clean_up) = (|| notice(0, 2, false), || notice(0, 2, true));
    expect([
        (Event::Tunnel(claim()), beat(1, &[claim()])),
        (Event::Tunnel(notice(0, 1, true)), None),
        (Event::BeatEnded(Err(lost())), beat(1, &[claim()])),
        (Event::Tunnel(clean_up()), None),
        (heeded(), beat(1, &[clean_up()])),
        (Event::BeatEnded(Err(lost())), None),
        (Event::Due, beat(1, &[clean_up()])),
        (heeded(), None),
        (Event::Due, beat(1, &[])),
    ]);
}

#[test]
fn a_reaped_gateway_joins_first_and_claims_only_tunnels_without_a_successor() {
    let mut members = Members::default();
    members.tunnels.insert(life(0).executor, TunnelRecord { number: TunnelNumber(1), ..record(0) });
    members.tunnels.insert(life(1).executor, TunnelRecord { number: TunnelNumber(2), ..record(1) });
    expect([
        (Event::Tunnel(notice(0, 1, false)), beat(1, &[notice(0, 1, false)])),
        (heeded(), None),
        (Event::Tunnel(notice(1, 1, false)), beat(1, &[notice(1, 1, false)])),
        (Event::BeatEnded(Err(Refusal::UnknownExecutor.into())), Some(Effect::Join)),
        (Event::JoinEnded(Err(lost())), None),
        (Event::Table(Arc::new(members)), None),
        (Event::Due, Some(Effect::Join)),
        (joined(2), beat(2, &[notice(0, 1, false)])),
    ]);
}

#[test]
fn notices_that_do_not_fit_one_beat_follow_at_once() {
    let claims =
        (0..).take(MAX_NOTICES + 1).map(|id| Notice { executor: ExecutorId::from_u128(id), ..notice(0, 1, false) });
    let claims: Vec<_> = claims.collect();
    let opened = claims.iter().map(|claim| (Event::Tunnel(claim.clone()), None));
    let beats = claims.chunks(MAX_NOTICES).map(|part| (heeded(), beat(1, part)));
    expect([(Event::Due, beat(1, &[]))].into_iter().chain(opened).chain(beats));
}

#[tokio::test(start_paused = true)]
async fn a_gateway_that_cannot_join_accepts_no_tunnel_and_reports_why() {
    let world = World::default();
    world.manager.change(|state| state.cut_off.insert("g1"));
    let g1 = world.gateway("g1").await;
    world.executor(0, &["g1"]).await;
    assert!(g1.joined().await.unwrap_err().to_string().contains("cut off"));
    assert!(g1.readiness()().is_some() && g1.metric("open") == 0);
}

#[tokio::test(start_paused = true)]
async fn a_gateway_without_a_manager_takes_back_its_own_executors_and_no_others() {
    let world = World::default();
    let (g1, g2) = (world.gateway("g1").await, world.gateway("g2").await);
    world.executor(0, &["g1"]).await;
    world.executor(1, &["g2", "g1"]).await;
    world.manager.change(|state| state.cut_off.insert("g1"));
    world.fault("e0", "g1", Fault::Reset);
    settle().await;
    world.heal();
    world.manager.change(|state| state.cut_off.insert("g1"));
    drop(g2);
    sleep(HEARTBEAT).await;
    assert_eq!([0, 1].map(|number| g1.shared.registry.get(life(number).executor).is_some()), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_keeps_its_deadline_without_a_manager_and_is_safe_twice_and_before_joining() {
    let world = World::default();
    let (g1, _g2) = (world.gateway("g1").await, world.gateway("g2").await);
    world.executor(0, &["g1"]).await;
    world.manager.change(|state| state.cut_off.extend(["g1", "g3"]));
    for (mut gateway, takes) in [(g1, 5), (world.gateway("g3").await, 0)] {
        let began = Instant::now();
        gateway.stop(async {}).await;
        gateway.stop(async {}).await;
        assert_eq!(began.elapsed().as_secs(), takes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_cuts_a_call_that_outlasts_the_grace() {
    let world = World::default();
    let mut g1 = world.gateway("g1").await;
    world.executor(0, &["g1"]).await;
    let (endless, began) = (call(g1.router(), 0, 50), Instant::now());
    g1.stop(settle()).await;
    assert!(endless.await.unwrap_err().attempts().may_have_run);
    assert!((15 * SECOND..=20 * SECOND).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn a_leaving_gateway_refuses_new_connections_at_once_and_serves_the_open_ones() {
    let world = World::default();
    let (mut g1, g2) = (world.gateway("g1").await, world.gateway("g2").await);
    world.executor(0, &["g1"]).await;
    call(g2.router(), 0, 0).await.unwrap();
    tokio::join!(g1.stop(sleep(10 * SECOND)), async {
        settle().await;
        assert!(world.connect("balancer", address("g1")).is_err());
        call(g2.router(), 0, 0).await.unwrap();
    });
}

#[tokio::test(start_paused = true)]
async fn w8_gateways_keep_their_tables_readiness_and_tunnels_for_minutes_without_a_leader() {
    let world = World::default();
    let gateways = [world.gateway("g1").await, world.gateway("g2").await];
    world.executor(0, &["g1", "g2"]).await;
    world.manager.heard();
    world.manager.change(|state| state.cut_off.extend(["g1", "g2"]));
    for gateway in gateways.iter().cycle().take(10) {
        gateway.router().refresh();
        call(gateway.router(), 0, 30).await.unwrap();
        assert!(gateway.router().lacks_leader());
        assert_eq!((gateway.router().not_ready(), gateway.readiness()()), (None, None));
    }
    world.heal();
    sleep(2 * SECOND).await;
    assert_eq!(gateways.each_ref().map(|it| it.shared.metrics.member.get()), [1, 1]);
    assert_eq!((world.manager.heard(), world.holder(0)), (vec![], Some(address("g1"))), "no new join or tunnel");
}

#[tokio::test(start_paused = true)]
async fn w14_a_gateway_that_restarts_without_a_leader_takes_its_tunnels_back_and_joins_later() {
    let world = World::default();
    let before = world.gateway("g1").await;
    world.executor(0, &["g1"]).await;
    world.manager.change(|state| state.stands_by = true);
    drop(before);
    let gateway = world.gateway("g1").await;
    sleep(60 * SECOND).await;
    assert_eq!((gateway.joined().await, gateway.router().not_ready(), gateway.readiness()()), (Ok(()), None, None));
    call(gateway.router(), 0, 0).await.unwrap();

    world.manager.heard();
    world.manager.change(|state| state.stands_by = false);
    sleep(10 * SECOND).await;
    assert_eq!(world.manager.heard()[0], "g1 joins");
    assert!(!gateway.router().has_stale_table());
}
