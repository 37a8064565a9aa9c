//! Gateways, tunnel records and presence at a real leader, with the default times.

use crate::store::refuse_writes;
use crate::world::{Scripted, World, local, settings};
use futures::{FutureExt, StreamExt};
use leasehold_actors::lease_key::key_hash;
use leasehold_model::error::CallError;
use leasehold_model::membership::{
    Beat, BeatAnswer, GatewayId, Join, MAX_GATEWAYS, Member, Notice, Presence, Settings, TunnelNumber, TunnelRecord,
    TunnelState,
};
use leasehold_model::message::LeaseKey;
use leasehold_model::protocol::Registration;
use leasehold_model::routing::Pace;
use leasehold_model::status::Detail;
use leasehold_model::{Address, ShardId};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::routing::tables;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{advance, sleep};

const SECOND: Duration = Duration::from_secs(1);

fn address(gateway: u8) -> Address {
    Address::new(format!("g{gateway}:1")).unwrap()
}

fn join(n: u8) -> Join {
    let (gateway, peer_hash) = (GatewayId::from_u128(n.into()), key_hash(&LeaseKey([!n; 32])));
    Join { cluster: None, gateway, address: address(n), key: LeaseKey([n; 32]), peer_hash }
}

fn follower(n: u128) -> Scripted {
    let mut executor = Arc::into_inner(Scripted::new(n)).unwrap();
    executor.id = executor.id.into_follower();
    executor
}

fn claim(executor: &Scripted, number: u64) -> Notice {
    let secret = LeaseKey(executor.key.0.map(|byte| byte + 100));
    Notice { executor: executor.id, number: TunnelNumber(number), secret, ended: false }
}

fn clean_up(executor: &Scripted, number: u64) -> Notice {
    Notice { ended: true, ..claim(executor, number) }
}

fn tunnelled(executor: &Scripted) -> Registration {
    Registration { tunnel_hash: Some(key_hash(&claim(executor, 1).secret)), ..executor.registration() }
}

impl World {
    async fn gateway(&self, n: u8) -> Member {
        let membership = self.manager.join_gateway(join(n)).await.unwrap().membership;
        Member { gateway: join(n).gateway, membership, key: join(n).key }
    }

    async fn edge(&self, n: u128) -> Scripted {
        let executor = follower(n);
        self.manager.register(tunnelled(&executor)).await.unwrap();
        executor
    }

    async fn beat(&self, member: &Member, notices: &[Notice]) -> Result<BeatAnswer, CallError> {
        self.manager.beat_gateway(Beat { member: member.clone(), leaving: false, notices: notices.to_vec() }).await
    }

    async fn beat_for(&self, member: &Member, seconds: u32) {
        for _ in 0..seconds {
            sleep(SECOND).await;
            self.beat(member, &[]).await.unwrap();
        }
    }

    fn record(&self, executor: &Scripted) -> TunnelRecord {
        self.stored().members().tunnels.get(&executor.id).unwrap().clone()
    }

    fn gateways(&self) -> usize {
        self.stored().members().gateways.len()
    }

    async fn presence(&self, name: &str) -> String {
        self.manager.presence(name.parse().unwrap()).await.unwrap().presence.to_string()
    }
}

/// Runs `body` with gateway 1, which holds tunnel 1 of executor `e1`.
fn with_tunnel(body: impl AsyncFnOnce(World, Member, Scripted)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(local(async {
        let w = World::new(4).await;
        let (g1, e1) = (w.gateway(1).await, w.edge(1).await);
        w.beat(&g1, &[claim(&e1, 1)]).await.unwrap();
        w.beat_for(&g1, 1).await;
        body(w, g1, e1).await;
    }));
}

#[test]
fn g1_a_gateway_stays_while_it_beats_and_is_reaped_after_30_silent_seconds() {
    with_tunnel(async |w, g1, _| {
        let revision = w.stored().revision;
        assert_eq!(w.gateway(1).await, g1, "a repeated join keeps the membership");
        w.beat_for(&g1, 42).await;
        assert_eq!(w.stored().revision, revision, "beats are not stored");
        sleep(29 * SECOND).await;
        assert_eq!(w.gateways(), 1);
        sleep(2 * SECOND).await;
        assert_eq!((w.gateways(), w.counter("leasehold_reaped_gateways_total")), (0, 1));
    });
}

#[test]
fn g1_a_join_is_refused_for_another_cluster_and_beyond_the_limit() {
    with_tunnel(async |w, _, _| {
        let foreign = Join { cluster: "other".parse().ok(), ..join(2) };
        assert_eq!(w.manager.join_gateway(foreign).await.unwrap_err().reason(), "CLUSTER_ID_MISMATCH");
        let many = (10..).take(MAX_GATEWAYS).map(|n| Join { gateway: GatewayId::from_u128(n), ..join(2) });
        let answers = futures::future::join_all(many.map(|join| w.manager.join_gateway(join))).await;
        let refused: Vec<_> = answers.into_iter().filter_map(|answer| Some(answer.err()?.reason())).collect();
        assert_eq!(refused, ["OVERLOADED"]);
    });
}

/// The manager's side of case 63.
#[test]
fn g2_a_reaped_gateway_joins_again_and_regains_only_what_has_not_moved() {
    with_tunnel(async |w, g1, e1| {
        let (g2, e2) = (w.gateway(2).await, w.edge(2).await);
        let claims = [claim(&e1, 1), claim(&e2, 1)];
        w.beat(&g1, &claims).await.unwrap();
        w.beat_for(&g2, 40).await;
        w.beat(&g2, &[claim(&e1, 2)]).await.unwrap();
        assert_eq!(w.beat(&g1, &claims).await.unwrap_err().reason(), "UNKNOWN_EXECUTOR");
        let again = w.gateway(1).await;
        assert_eq!(w.beat(&g1, &claims).await.unwrap_err().reason(), "UNKNOWN_EXECUTOR", "the former membership");
        w.manager.leave_gateway(g1).await.unwrap();
        w.beat(&again, &claims).await.unwrap();
        assert_eq!([w.presence("e1").await, w.presence("e2").await], ["present at g2:1", "present at g1:1"]);
    });
}

#[test]
fn g2_a_claim_that_is_queued_behind_its_gateways_removal_does_not_count() {
    with_tunnel(async |w, g1, e1| {
        let claims = [claim(&e1, 2)];
        let (left, _, claimed) =
            tokio::join!(biased; w.manager.leave_gateway(g1.clone()), w.gateway(1), w.beat(&g1, &claims));
        assert_eq!((left, claimed.unwrap_err().reason(), w.record(&e1).holder()), (Ok(()), "UNKNOWN_EXECUTOR", None));
    });
}

#[test]
fn g3_a_standstill_reaps_nobody_and_repeated_ones_keep_no_dead_gateway() {
    with_tunnel(async |w, g1, _| {
        w.gateway(2).await;
        for members in [2, 1] {
            advance(300 * SECOND).await;
            w.beat_for(&g1, 20).await;
            assert_eq!(w.gateways(), members);
        }
    });
}

#[test]
fn g3_a_reaping_that_the_store_refused_is_repeated() {
    with_tunnel(async |w, _, _| {
        refuse_writes(&w, "full");
        sleep(40 * SECOND).await;
        assert_eq!(w.gateways(), 1);
        w.store.heal();
        sleep(15 * SECOND).await;
        assert_eq!((w.gateways(), w.counter("leasehold_reaped_gateways_total")), (0, 1));
    });
}

#[test]
fn g4_leaving_is_not_taken_back_and_a_leave_is_safe_twice() {
    with_tunnel(async |w, g1, e1| {
        w.manager.beat_gateway(Beat { member: g1.clone(), leaving: true, notices: Vec::new() }).await.unwrap();
        w.beat(&g1, &[claim(&e1, 1)]).await.unwrap();
        assert!(w.stored().members().gateways.get(&g1.gateway).unwrap().leaving);
        for _ in 0..2 {
            w.manager.leave_gateway(g1.clone()).await.unwrap();
            sleep(SECOND).await;
        }
        assert_eq!(w.presence("e1").await, "reconnecting for 2.0 s");
    });
}

#[test]
fn g5_a_departure_is_dated_once_by_the_gateways_last_beat() {
    with_tunnel(async |w, _, e1| {
        sleep(40 * SECOND).await;
        w.beat(&w.gateway(1).await, &[clean_up(&e1, 1)]).await.unwrap();
        sleep(40 * SECOND).await;
        assert_eq!(w.presence("e1").await, "gone for 80.0 s");
    });
}

#[test]
fn g5_a_new_leader_waits_the_stored_liveness_and_dates_by_its_take_over() {
    with_tunnel(async |w, _, _| {
        sleep(20 * SECOND).await;
        w.manager.stop().await;
        let mut shorter = settings(4);
        shorter.leader.membership.liveness = 15 * SECOND;
        let w = w.successor(shorter).await;
        sleep(29 * SECOND).await;
        assert_eq!(w.presence("e1").await, "present at g1:1");
        sleep(2 * SECOND).await;
        assert_eq!(w.presence("e1").await, "reconnecting for 31.0 s");
    });
}

#[test]
fn g5_an_unregistered_executor_departs_without_a_clean_up() {
    with_tunnel(async |w, g1, e1| {
        e1.deregister(&w.manager).await.unwrap();
        w.beat_for(&g1, 6).await;
        assert_eq!(w.record(&e1).holder(), None);
    });
}

#[test]
fn g6_status_and_explain_show_gateways_and_presence() {
    with_tunnel(async |w, g1, e1| {
        sleep(16 * SECOND).await;
        let report = w.manager.status(Detail::Full).await.unwrap();
        assert_eq!((report.gateways[0].tunnels, report.gateways[0].lease_remaining_ms), (1, 14_000));
        assert_eq!(report.presence[0].presence, Presence::Present { gateway: g1.gateway, by: address(1) });
        assert!(report.troubles.concat().contains("gateway g1:1 is silent"));
        w.beat(&g1, &[clean_up(&e1, 1)]).await.unwrap();
        assert!(w.manager.status(Detail::Brief).await.unwrap().troubles[0].starts_with("e1 has no tunnel"));
        let because = w.manager.explain(ShardId(0)).await.unwrap().because;
        assert_eq!(because.last().unwrap(), "e1 is reached through a tunnel: reconnecting for 0 ms");
        assert_eq!(w.presence("nobody").await, "unknown");
    });
}

#[test]
fn g7_a_departure_is_purged_after_the_retention_unless_its_executor_is_registered() {
    assert_eq!(Settings { liveness: Duration::MAX, ..Settings::default() }.retention(), Duration::MAX);
    assert_eq!(Settings { liveness: SECOND, ..Settings::default() }.retention(), 300 * SECOND);
    with_tunnel(async |w, g1, e1| {
        let (stays, _never_connects) = (Arc::new(w.edge(2).await), w.edge(3).await);
        w.beat(&g1, &[clean_up(&e1, 1), clean_up(&stays, 1)]).await.unwrap();
        w.live(&[&stays], 299 * SECOND).await;
        assert_eq!(w.presence("e1").await, "gone for 4 min");
        w.live(&[&stays], 7 * SECOND).await;
        assert_eq!([w.presence("e1").await, w.presence("e2").await], ["unknown", "gone for 5 min"]);
        assert_eq!(w.stored().members().tunnels.len(), 1);
    });
}

#[test]
fn g10_watchers_see_the_gateways_address_also_after_it_is_reaped() {
    with_tunnel(async |w, _, e1| {
        let mut tables = tables(w.manager.watch_routing(Pace::AtOnce).await.unwrap());
        let mut newest = || tables.next().now_or_never().unwrap().unwrap().unwrap().table.owners[0].address.clone();
        assert_eq!(newest(), address(1));
        w.beat(&w.gateway(2).await, &[claim(&e1, 2)]).await.unwrap();
        assert_eq!(newest(), address(2));
        sleep(31 * SECOND).await;
        assert_eq!((w.gateways(), newest(), w.owned(&e1)), (0, address(2), 4));
    });
}

#[test]
fn g11_the_higher_number_wins_and_its_clean_up_beats_its_claim_in_any_order() {
    with_tunnel(async |w, g1, _| {
        let g2 = w.gateway(2).await;
        for (n, order) in (2..).zip([[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]) {
            let (moved, ended) = (w.edge(n).await, w.edge(n + 10).await);
            let beats = [
                (&g1, [claim(&moved, 1), claim(&ended, 1)]),
                (&g1, [clean_up(&moved, 1), clean_up(&ended, 2)]),
                (&g2, [claim(&moved, 2), claim(&ended, 2)]),
            ];
            for (gateway, notices) in order.map(|at| &beats[at]) {
                w.beat(gateway, notices).await.unwrap();
            }
            assert_eq!([w.record(&moved).holder(), w.record(&ended).holder()], [Some(g2.gateway), None], "{order:?}");
        }
    });
}

#[test]
fn g13_the_table_has_the_hashes_also_of_a_registration_that_was_stored_without_one() {
    with_tunnel(async |w, g1, _| {
        follower(2).register(&w.manager).await.unwrap();
        let stranger = Registration {
            lease_key: LeaseKey([9; 32]),
            executor: follower(2).id,
            name: follower(2).registration().name,
            ..tunnelled(&follower(9))
        };
        assert_eq!(w.manager.register(stranger).await.unwrap_err().reason(), "BAD_LEASE_KEY");
        let e2 = w.edge(2).await;
        let members = w.manager.routing().await.unwrap().members;
        assert_eq!(members.tunnels.get(&e2.id).map(|record| record.secret_hash), tunnelled(&e2).tunnel_hash);
        assert_eq!(members.gateways.get(&g1.gateway).unwrap().peer_hash, join(1).peer_hash);
    });
}

#[test]
fn t6_nobody_joins_beats_leaves_or_claims_for_another() {
    with_tunnel(async |w, g1, e1| {
        let (g2, e2) = (w.gateway(2).await, w.edge(2).await);
        let forged = Member { key: g2.key.clone(), ..g1.clone() };
        let refused = [
            w.manager.join_gateway(Join { gateway: g1.gateway, ..join(2) }).await.unwrap_err(),
            w.beat(&forged, &[]).await.unwrap_err(),
            w.manager.leave_gateway(forged).await.unwrap_err(),
        ];
        assert_eq!(refused.map(|error| error.reason()), ["BAD_LEASE_KEY"; 3]);
        for secret in [claim(&e2, 1).secret, LeaseKey(w.record(&e1).secret_hash.0)] {
            let notices = [claim(&e1, 9), clean_up(&e1, 9)].map(|it| Notice { secret: secret.clone(), ..it });
            assert_eq!(w.beat(&g2, &notices).await.unwrap().unknown, [e1.id; 2]);
        }
        assert_eq!(w.record(&e1).state, TunnelState::Held(g1.gateway));
    });
}

#[test]
fn no_shard_moves_to_an_executor_before_its_tunnel_is_claimed() {
    with_tunnel(async |w, g1, e1| {
        let e2 = w.edge(2).await;
        sleep(SECOND).await;
        assert_eq!(w.owned(&e1), 4);
        w.beat(&g1, &[claim(&e2, 1)]).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(w.owned(&e1), 2);
    });
}

#[test]
fn r35_a_new_life_behind_the_same_gateway_leaves_its_predecessor_its_lease() {
    with_tunnel(async |w, g1, e1| {
        let mut next = follower(2);
        (next.name, next.address) = (e1.name.clone(), e1.address.clone());
        let dialled = Registration { executor: Scripted::new(2).id, kind: Default::default(), ..tunnelled(&next) };
        let mut registration = tunnelled(&next);
        assert_eq!(w.manager.register(dialled).await.unwrap_err().reason(), "INVALID_FIELD");
        w.manager.register(registration.clone()).await.unwrap_err();
        registration.report.number += 1;
        w.manager.register(registration).await.unwrap();
        w.beat(&g1, &[claim(&next, 1), clean_up(&e1, 1)]).await.unwrap();
        sleep(SECOND).await;
        assert!(w.stored().shards().all(|(_, row)| row.state.executor() == Some(e1.id)));
        assert_eq!(w.presence("e1").await, "present at g1:1");
    });
}

/// Lets the gateway beat and the executors renew.
async fn run_for(w: &World, gateway: &Member, executors: [&Scripted; 2], seconds: u32) {
    for _ in 0..seconds {
        for executor in executors {
            executor.renew(&w.manager).await.unwrap();
        }
        w.beat_for(gateway, 1).await;
    }
}

#[test]
fn an_executor_that_is_gone_hands_its_shards_over_while_another_can_take_them() {
    with_tunnel(async |w, g1, e1| {
        let e2 = follower(2);
        for executor in [&e1, &e2] {
            let granted = w.manager.register(tunnelled(executor)).await.unwrap();
            executor.hear(tokio::time::Instant::now(), &granted);
        }
        for (notice, seconds, owned, why) in [
            (clean_up(&e1, 1), 70, [4, 0], "nobody else has a tunnel"),
            (claim(&e2, 1), 5, [0, 4], "e1 is gone"),
            (claim(&e1, 2), 5, [2, 2], "e1 is back"),
            (clean_up(&e1, 2), 59, [2, 2], "e1 is reconnecting"),
            (clean_up(&e1, 2), 10, [0, 4], "e1 is gone again"),
        ] {
            w.beat(&g1, &[notice]).await.unwrap();
            run_for(&w, &g1, [&e1, &e2], seconds).await;
            assert_eq!([w.owned(&e1), w.owned(&e2)], owned, "{why}");
        }
    });
}

#[test]
fn status_reports_two_running_gateways_with_one_address_and_not_a_restarted_one() {
    with_tunnel(async |w, g1, _| {
        sleep(SECOND).await;
        let membership = w.manager.join_gateway(Join { address: address(1), ..join(2) }).await.unwrap().membership;
        let twin = Member { gateway: join(2).gateway, membership, key: join(2).key };
        for (beating, reported) in [(&twin, false), (&g1, true)] {
            w.beat_for(beating, 1).await;
            let troubles = w.manager.status(Detail::Full).await.unwrap().troubles.concat();
            assert_eq!(troubles.contains("tunnels.address g1:1"), reported, "{troubles}");
        }
    });
}

#[test]
fn w8_no_gateway_is_reaped_for_the_minutes_without_a_leader() {
    with_tunnel(async |w, g1, _| {
        w.manager.stop().await;
        sleep(300 * SECOND).await;
        let w = w.successor(settings(4)).await;
        sleep(20 * SECOND).await;
        w.beat_for(&g1, 15).await;
        assert_eq!((w.gateways(), &*w.presence("e1").await), (1, "present at g1:1"));
    });
}
