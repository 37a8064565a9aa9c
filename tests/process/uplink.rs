//! An executor and library services that reach nothing but gateways, with mutual TLS and tokens.

use crate::library::{Named, answer};
use crate::processes::{Place, Process, free_address, text, wait_for};
use crate::security::credentials::{self, CALLER, MEMBER, member_with, read};
use axum::http::HeaderMap;
use axum::routing::any;
use leasehold_shards::{Builder, Error, join, join_via};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;

struct Gateway {
    process: Process,
    tunnels: String,
    http: String,
}

fn cluster(place: &Place) -> (Process, [Gateway; 2]) {
    let mut manager = place.manager_with(&member_with(&["--set=lease.profile=lan"]));
    let gateways = [free_address(), free_address()].map(|tunnels| {
        let setting = format!("--set=tunnels.address={tunnels}");
        let mut process = credentials::gateway(place, &manager.address(), &member_with(&[CALLER, &setting]));
        Gateway { http: process.logged("routing", "http"), process, tunnels }
    });
    (manager, gateways)
}

/// The body of the answer to a request with a client certificate.
fn curl(place: &Place, url: &str, more: &[&str]) -> String {
    let flags = "-sS --noproxy * --max-time 40 --cacert certs/ca.pem --cert certs/node.pem --key certs/node.key";
    let mut command = Command::new("curl");
    let output = command
        .current_dir(place.path())
        .args(flags.split(' '))
        .args(more)
        .arg(format!("https://{url}"))
        .output()
        .unwrap();
    text(&output.stdout) + &text(&output.stderr)
}

#[test]
fn one_setting_joins_an_executor_whose_lease_outlives_each_gateway() {
    let place = credentials::place();
    let (mut manager, [mut first, spare]) = cluster(&place);
    // The executor must begin at the first gateway, with its tunnel and with its lease.
    spare.process.signal(rustix::process::Signal::STOP);
    let via = format!("--set=executor.via={},{}", first.tunnels, spare.tunnels);
    let free_ports =
        ["--set=listen.grpc=127.0.0.1:0", "--set=listen.http=127.0.0.1:0", "--set=oplog.url=sqlite:oplogs"];
    let mut executor = place.begin(&[&["serve", &via][..], &free_ports, &MEMBER].concat());
    let (http, token) = (executor.logged("serving", "http"), read(&place, "caller"));
    let count = |gateway: &Gateway| {
        curl(&place, &format!("{}/v1/agents/counter/a/increment", gateway.http), &["-d", "", "--oauth2-bearer", &token])
    };
    let metric = |name: &str| {
        let (all, name) = (curl(&place, &format!("{http}/metrics"), &[]), format!("leasehold_executor_{name} "));
        all.lines().find_map(|line| line.strip_prefix(&name)).map_or(0, |value| value.parse::<u32>().unwrap())
    };
    assert_eq!(count(&first), "{\"value\":1}\n");

    first.process.kill();
    wait_for("it to be unready", || {
        curl(&place, &format!("{http}/readyz"), &[]).contains("not connected").then_some(())
    });
    let granted = || metric("renewals_total{outcome=\"granted\"}");
    let before = granted();
    spare.process.signal(rustix::process::Signal::CONT);
    wait_for("a renewal and a tunnel", || (granted() > before && metric("tunnel_connected") == 1).then_some(()));
    assert_eq!(count(&spare), "{\"value\":2}\n");
    assert_eq!(["lease_lapses_total", "tunnels_lost_total", "tunnels_opened_total"].map(metric), [0, 1, 2]);

    // A process of the same name supersedes it. This one dials the manager itself.
    let (name, gateways) =
        (executor.logged("serving", "executor"), format!("--set=executor.gateways={}", spare.tunnels));
    let _successor = place.executor(&manager.address(), &name, &member_with(&[&gateways]));
    assert_eq!(executor.ended().code(), Some(78));
    assert_eq!(count(&spare), "{\"value\":3}\n");
}

#[test]
fn library_services_behind_tunnels_answer_at_every_gateway_and_through_a_hand_over() {
    let (place, runtime) = (credentials::place(), Runtime::new().unwrap());
    let (mut manager, [g1, g2]) = cluster(&place);
    let (file, token) = (|name| place.path().join(name), read(&place, "caller"));
    let secured = |builder: Builder, name| {
        let builder = builder.name(name).join_token_file(file("join")).tls_ca_file(file("certs/ca.pem"));
        builder.tls_certificate(file("certs/node.pem"), file("certs/node.key"))
    };
    let routes = axum::Router::new()
        .route("/{key}", any(answer))
        .route("/metrics", any(async |it: HeaderMap| format!("{it:?}")));
    let start = |builder, name| {
        let routes = |shards| routes.clone().with_state(shards);
        runtime.block_on(secured(builder, name).start_tunnelled(Named { name, refuses: None }, routes)).unwrap()
    };
    let (h1, h2) = (start(join_via(&g1.tunnels), "h1"), start(join(manager.address()).gateways(&g1.tunnels), "h2"));
    let post = |address: &str, path: &str, key: &str| {
        let header = format!("Leasehold-Key: {key}");
        curl(
            &place,
            &format!("{address}/{path}"),
            &["--http1.1", "-d", "body", "-H", &header, "--oauth2-bearer", &token],
        )
    };
    wait_for("even shares", || (h1.held().len() == 8 && h2.held().len() == 8 && h2.ready()).then_some(()));
    let key = (0..).map(|number| format!("key-{number}")).find(|key| h2.enter(key).is_ok()).unwrap();

    // A 421 and a look-up both name an address that takes the request.
    let redirect = wait_for("a redirect", || h1.enter(&key).unwrap_err().owner().cloned());
    assert!(redirect.tunnelled);
    for address in [&g1.http, &g2.http, &redirect.address] {
        assert_eq!(post(address, &key, &key), "h2");
        assert!(curl(&place, address, &["-H", "Leasehold-Key: a"]).contains("BAD_CALLER_TOKEN"));
        let seen = post(address, "metrics", &key);
        assert!(
            seen.contains(&key) && !["authorization", "peer", "token"].iter().any(|it| seen.contains(it)),
            "{seen}"
        );
    }
    let found = curl(&place, &format!("{}/v1/where/{key}", g2.http), &["--oauth2-bearer", &token]);
    assert!(found.contains(&redirect.address) && found.contains("\"tunnelled\":true"), "{found}");

    let calling = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_for("the first request", || calling.load(Ordering::SeqCst).then_some(()));
            runtime.block_on(h2.leave()).unwrap();
        });
        wait_for("h1 to answer", || {
            calling.store(true, Ordering::SeqCst);
            Some(post(&g2.http, &key, &key)).filter(|it| it != "h2").map(|it| assert_eq!(it, "h1"))
        });
    });

    // The routes' handle does not keep `h1` in the cluster. Callers of an owner without a tunnel are redirected.
    drop(h1);
    let h3 = runtime.block_on(secured(join_via(&g2.tunnels), "h3").start(Named { name: "h3", refuses: None })).unwrap();
    wait_for("h3 to hold everything", || (h3.held().len() == 16).then_some(()));
    let redirected = post(&g2.http, &key, &key);
    assert!(redirected.contains("WRONG_OWNER") && redirected.contains("h3.invalid:1"), "{redirected}");
}

#[test]
fn a_service_that_gets_no_tunnel_fails_to_start_and_says_why() {
    let (place, runtime, nobody) = (Place::new(), Runtime::new().unwrap(), free_address());
    let mut manager = place.manager_with(&[]);
    let builder = join(manager.address()).join_timeout(Duration::from_secs(2));
    let start = |builder: Builder| {
        runtime
            .block_on(builder.start_tunnelled(Named { name: "h", refuses: None }, |_| axum::Router::new()))
            .unwrap_err()
    };
    assert!(matches!(start(builder.clone().name("h")), Error::InvalidOption(why) if why.contains("gateways")));
    assert!(matches!(start(builder.clone().gateways(&nobody)), Error::InvalidOption(why) if why.contains("a name")));
    // On a busy machine the registration may be what times out.
    wait_for("the gateway to be named", || {
        matches!(start(builder.clone().name("h").gateways(&nobody)), Error::Unreachable(why) if why.contains(&nobody))
            .then_some(())
    });
}
