//! Gateways that are misconfigured or frozen, and an executor that stops under a call.

use crate::processes::{Place, Process, free_address, text, wait_for};
use crate::security::credentials::{self, JOIN, gateway, read};
use rustix::process::Signal;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Barrier;

/// The body of the answer, followed by its status.
fn curl(url: &str, more: &[&str]) -> String {
    let flags = ["-sS", "--noproxy", "*", "--max-time", "40", "--write-out", "%{http_code}"];
    text(&Command::new("curl").args(flags).args(more).arg(url).output().unwrap().stdout)
}

/// Starts a gateway with `tunnels.address`, and waits until it has joined.
pub fn member(place: &Place, manager: &str, address: &str, flags: &[&str]) -> Process {
    let process = gateway(place, manager, &[&[&*format!("--set=tunnels.address={address}")], flags].concat());
    process.wait_for_log("the gateway is a member");
    process
}

#[test]
fn a_gateway_whose_address_leads_to_another_exits_and_a_restarted_one_does_not() {
    let (place, address) = (Place::new(), free_address());
    let mut manager = place.manager_with(&[]);
    let manager = manager.address();
    member(&place, &manager, &address, &[]).kill();
    let mut restarted = member(&place, &manager, &address, &[]);
    let mut copy =
        gateway(&place, &manager, &[&format!("--set=tunnels.address={address}"), "--set=tunnels.listen=127.0.0.1:0"]);
    assert_eq!(copy.ended().code(), Some(78));
    assert!(copy.log().contains("leads to another gateway"), "{}", copy.log());
    assert_eq!(curl(&format!("{}/readyz", restarted.logged("routing", "http")), &[]), "ready\n200");
}

#[test]
fn a_gateway_that_only_routes_serves_its_callers_or_names_the_setting_that_it_lacks() {
    let (place, address) = (credentials::place(), free_address());
    let mut manager = place.manager_with(&[JOIN]);
    let manager = manager.address();
    let _holder = member(&place, &manager, &address, &[JOIN, credentials::CALLER]);
    let _executor = place.executor(&manager, "edge", &[JOIN, &format!("--set=executor.via={address}")]);
    credentials::write(&place, "other", &["a-token-that-only-one-gateway-knows"]);
    for (file, says, status) in [("caller", "value", "200"), ("other", "tunnels.address", "503")] {
        let mut front = gateway(&place, &manager, &[JOIN, &format!("--set=route.token_file={file}")]);
        let url = format!("{}/v1/agents/counter/a/increment", front.logged("routing", "http"));
        let answer = curl(&url, &["-d", "", "--oauth2-bearer", &read(&place, file)]);
        assert!(answer.contains(says) && answer.ends_with(status), "{file}: {answer}");
    }
}

#[test]
fn an_executor_that_loses_its_manager_connection_leaves_a_silent_gateway_before_the_pings_fail() {
    let (place, addresses) = (Place::new(), [free_address(), free_address()]);
    let mut manager = place.manager_with(&["--set=lease.profile=wan"]);
    let manager = manager.address();
    let first = member(&place, &manager, &addresses[0], &[]);
    let executor = place.executor(&manager, "edge", &[&format!("--set=executor.via={}", addresses.join(","))]);
    place.invoke(&manager, "counter/a", "get");
    let second = member(&place, &manager, &addresses[1], &[]);
    first.signal(Signal::STOP);
    let frozen = Instant::now();
    second.wait_for_log("tunnel opened");
    let log = executor.log();
    assert!(frozen.elapsed() < Duration::from_secs(20) && !log.contains("no ping was answered"), "{log}");
}

#[test]
fn a_call_that_outlasts_an_attempt_is_answered_by_the_only_executor_while_it_stops() {
    let (place, runtime) = (Place::new(), tokio::runtime::Runtime::new().unwrap());
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let bridge = format!("--set=bridge.apps=job=http://{}", listener.local_addr().unwrap());
    let barrier = Arc::new(Barrier::new(2));
    let meet =
        || runtime.block_on(async { tokio::time::timeout(Duration::from_secs(30), barrier.wait()).await.unwrap() });
    let app = axum::Router::new().fallback({
        let barrier = Arc::clone(&barrier);
        move || async move {
            barrier.wait().await;
            barrier.wait().await;
            r#"{"answer": "done", "entries": []}"#
        }
    });
    runtime.spawn(axum::serve(listener, app).into_future());
    let mut manager = place.manager_with(&["--set=lease.profile=wan"]);
    let manager = manager.address();
    let mut executor =
        place.executor(&manager, "only", &[&bridge, "--set=bridge.timeout=60s", "--set=executor.handoff_grace=30s"]);
    place.served(&manager, 1);
    let mut gateway = place.gateway(&manager);
    let http = gateway.logged("routing", "http");
    let url = format!("{http}/v1/agents/job/a/run");
    let call = std::thread::spawn(move || curl(&url, &["-d", ""]));

    meet();
    executor.terminate();
    wait_for("the first attempt to end", || curl(&format!("{http}/metrics"), &[]).contains("TIMED_OUT").then_some(()));
    meet();
    assert_eq!(call.join().unwrap(), "\"done\"\n200");
    assert!(executor.ended().success());
}
