//! What callers from outside can make the service see, how long they wait, and what they are told.

use super::world::{Act, SECOND, Server, World, request};
use crate::forward::head::caller_behind;
use axum::http::{HeaderMap, Request};
use leasehold_model::forwarding::Settings;
use rand::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, sleep};

/// More than the gateway keeps for a repeat.
const LONG: usize = 200_000;

#[tokio::test(start_paused = true)]
async fn f11_a_unit_waits_a_minute_for_a_request_that_it_has_sent_unless_a_deadline_is_set() {
    let time_until = async |status: u16, world: World, request| {
        let began = Instant::now();
        assert_eq!(world.ask(request).await.0, status);
        began.elapsed().as_secs_f32().round()
    };
    let unit = async |act: Act, is_deadline_set: bool| {
        let world = World::unit(|settings| settings.is_deadline_set = is_deadline_set).await;
        world.host(0).script = vec![act];
        world
    };

    assert_eq!(time_until(200, unit(Act::Answer(59), false).await, request("POST", 0)).await, 59.0);
    assert_eq!(time_until(200, unit(Act::Answer(59), false).await, Request::get("/report")).await, 59.0);
    assert_eq!(time_until(504, unit(Act::Hang, false).await, request("GET", 0)).await, 60.0);
    assert_eq!(time_until(504, unit(Act::Hang, true).await, request("GET", 0)).await, 30.0);
    assert_eq!(time_until(504, World::scripted(&[Act::Hang]).await, request("GET", 0)).await, 30.0);
    let impatient = request("GET", 0).header("leasehold-timeout", "5s");
    assert_eq!(time_until(504, unit(Act::Hang, false).await, impatient).await, 5.0);
    let refusing = unit(Act::Refuse("HANDOFF_IN_PROGRESS", 0), false).await;
    assert_eq!(time_until(503, refusing, request("GET", 0)).await, 30.0);
}

async fn upload(world: &World) -> (u16, Option<usize>) {
    let request = Request::post("/photo").header("content-length", LONG);
    let answer = world.send(request, vec![0; LONG].into()).await;
    let length = answer.headers().get("x-length").map(|it| it.to_str().unwrap().parse().unwrap());
    (answer.status().as_u16(), length)
}

#[tokio::test(start_paused = true)]
async fn f11_a_long_body_without_a_key_is_served_while_no_executor_has_a_shard() {
    for is_table_empty in [false, true] {
        let world = World::unit(|_| ()).await;
        for number in 0..3 {
            world.host(number).script = vec![Act::NoShardIfExpected];
        }
        if is_table_empty {
            world.unassign_all();
            sleep(SECOND).await;
        }

        assert_eq!(upload(&world).await, (200, Some(LONG)));
        assert_eq!(world.runs().iter().sum::<usize>(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn f8_a_long_body_without_a_key_still_finds_an_executor_that_can_make_a_new_key() {
    let world = World::unit(|_| ()).await;
    world.host(0).script = vec![Act::NoShardIfExpected];
    assert_eq!(upload(&world).await.0, 200);
    assert_eq!(world.runs()[0], 0);

    // These applications ask for their new key before they read the body.
    for number in 0..3 {
        world.host(number).script = vec![Act::NoShard, Act::NoShard, Act::NoShard, Act::Answer(0)];
    }
    assert_eq!(upload(&world).await.0, 200);
}

/// The values that a WSGI application finds under each name.
fn by_dashed_name<'a>(headers: impl Iterator<Item = (&'a str, &'a str)>) -> BTreeMap<String, BTreeSet<&'a str>> {
    let mut values = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, value) in headers {
        values.entry(name.replace('_', "-")).or_default().insert(value);
    }
    values
}

#[tokio::test(start_paused = true)]
async fn f12_the_service_never_gets_two_values_or_a_reserved_header_under_another_spelling() {
    const RESERVED: [&str; 4] = ["x_forwarded_for", "x-forwarded_user", "x_real_ip", "leasehold_key"];
    const ORDINARY: [&str; 6] = ["x-auth-user", "x_auth_user", "x-auth_user", "api_key", "x-tenant", "x_tenant"];
    let mut random = StdRng::seed_from_u64(12);
    let mut refusals = 0;
    for drops in [false, true] {
        let world = World::new(|settings| {
            settings.drops_underscores = drops;
            settings.keys = vec!["header:X_Tenant".parse().unwrap()];
        });
        let world = world.await;
        for number in 0..3 {
            world.host(number).script = vec![Act::Mirror];
        }

        for _ in 0..300 {
            let mut sent = BTreeMap::new();
            for name in RESERVED.into_iter().chain(ORDINARY) {
                if random.random_bool(0.4) {
                    sent.insert(name, *["ada", "admin"].choose(&mut random).unwrap());
                }
            }
            let request = sent.iter().fold(Request::get("/"), |request, (name, value)| request.header(*name, *value));
            let answer = world.send(request, ().into()).await;

            let mut expected = sent.clone();
            expected
                .retain(|name, _| !RESERVED.contains(name) && (!drops || !name.contains('_') || *name == "x_tenant"));
            if by_dashed_name(expected.clone().into_iter()).values().any(|values| values.len() > 1) {
                assert_eq!(answer.status(), 400, "{sent:?}");
                refusals += 1;
                continue;
            }
            let arrived = sent.keys().filter_map(|name| Some((*name, answer.headers().get(*name)?.to_str().unwrap())));
            assert_eq!((answer.status().as_u16(), BTreeMap::from_iter(arrived)), (200, expected), "{sent:?}");
        }
    }
    assert!((50..500).contains(&refusals), "{refusals}");
}

#[tokio::test(start_paused = true)]
async fn f12_beside_a_header_that_clients_add_its_spelling_with_underscores_is_only_dropped() {
    let world = World::new(|settings| settings.keys = vec!["header:Accept_Language".parse().unwrap()]).await;
    for number in 0..3 {
        world.host(number).script = vec![Act::Mirror];
    }

    for (own, standard, arrives) in [
        ("user_agent", Some("user-agent"), false),
        ("content_type", Some("content-type"), false),
        ("accept_encoding", Some("accept-encoding"), false),
        ("user_agent", None, true),
        // This one holds the key.
        ("accept_language", Some("accept-language"), true),
    ] {
        let mut request = Request::get("/").header("accept_language", "script");
        if own != "accept_language" {
            request = request.header(own, "script");
        }
        if let Some(standard) = standard {
            request = request.header(standard, "library");
        }
        let answer = world.send(request, ().into()).await;

        assert_eq!(answer.status(), 200, "{own} beside {standard:?}");
        assert_eq!(answer.headers().contains_key(own), arrives, "{own} beside {standard:?}");
        if let Some(standard) = standard {
            assert_eq!(answer.headers()[standard], "library");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn f13_no_error_names_an_executor_or_its_address() {
    let refusals = ["HANDOFF_IN_PROGRESS", "SHARD_UNASSIGNED", "SHARDING_NOT_READY"].map(|it| Act::Refuse(it, 0));
    let failures = [Act::RefuseAnotherShard, Act::NoShard, Act::Withhold, Act::Crash, Act::Hang];
    let by_members = refusals.into_iter().chain(failures).map(|act| (Server::Member, act));
    let by_others = [Server::AnotherMember, Server::Nobody, Server::Frozen].map(|server| (server, Act::Hang));

    for (server, act) in by_members.chain(by_others) {
        for lapses in [false, true] {
            let world = World::scripted(&[act]).await;
            world.host(0).server = server;
            let answer = world.ask(request("GET", 0).header("leasehold-timeout", "2s"));
            if lapses {
                sleep(SECOND).await;
                world.reroute(super::world::owned_by(0), Some(0));
            }

            let (status, problem) = answer.await;
            assert!(status > 500 && !problem.to_string().contains("h0"), "{server:?} {act:?}: {problem}");
        }
    }
}

#[test]
fn f13_the_logged_caller_is_the_last_address_that_no_trusted_proxy_has() {
    let settings = Settings { trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()], ..Settings::default() };
    for (peer, lines, caller) in [
        ("192.0.2.1", &["192.0.2.7"][..], "192.0.2.1"),
        ("10.0.0.1", &[], "10.0.0.1"),
        ("10.0.0.1", &["192.0.2.66, 192.0.2.7"], "192.0.2.7"),
        ("10.0.0.1", &["192.0.2.66", "192.0.2.7:5000,10.0.0.2"], "192.0.2.7"),
        ("10.0.0.1", &["[2001:db8::7]:5000"], "2001:db8::7"),
        ("10.0.0.1", &["192.0.2.66, unknown, 10.0.0.2"], "10.0.0.2"),
    ] {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append("x-forwarded-for", line.parse().unwrap());
        }
        assert_eq!(caller_behind(peer.parse().unwrap(), &headers, &settings).to_string(), caller, "{lines:?}");
    }
}
