//! What a token has opened ends when the token is removed.

use super::client::Client;
use super::credentials::{self, ADMIN, CALLER, JOIN, read, write};
use crate::library::Named;
use crate::processes::{PATIENCE, Place, Process, free_address, wait_for};
use axum::body::{Body, to_bytes};
use futures::{StreamExt, stream};
use leasehold_shards::{Shards, join};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use tokio::time::timeout;

const REMOVED: &str = "the-token-called-removed";
const KEPT: &str = "the-token-called-kept";
const ANOTHER: &str = "the-token-called-another";
const OLD: &str = "the-token-called-old";
const NEW: &str = "the-token-called-new";
const OWN: &str = "the-token-called-own";

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_token_ends_its_event_stream_and_no_other() {
    let place = credentials::place();
    write(&place, "admin", &[REMOVED, KEPT]);
    let mut manager = place.manager_with(&[JOIN, ADMIN]);
    let (grpc, http) = (manager.address(), manager.logged("serving", "http"));
    let clients = [REMOVED, KEPT].map(|token| Client::default().with_tokens("none", token));
    let removed = clients[0].send(&http, "/v1/events", &[]).await.unwrap();
    let mut kept = clients[1].send(&http, "/v1/events", &[]).await.unwrap().into_body().into_data_stream();
    assert_eq!(removed.status(), 200);

    write(&place, "admin", &[KEPT]);
    timeout(PATIENCE, to_bytes(removed.into_body(), usize::MAX)).await.expect("it ends").unwrap_err();
    let _executor = place.executor(&grpc, "newcomer", &[JOIN]);
    let news = async { while !String::from_utf8_lossy(&kept.next().await.unwrap().unwrap()).contains("newcomer") {} };
    timeout(PATIENCE, news).await.unwrap();
}

/// A manager, a gateway with the join tokens in `at_gateway`, and behind a tunnel a service whose answer never ends.
async fn tunnelled(place: &Place, at_gateway: &str) -> (Process, Process, Shards<Named>) {
    let (mut manager, tunnels) = (place.manager_with(&[JOIN, "--set=lease.profile=lan"]), free_address());
    let settings = [format!("--set=tunnels.address={tunnels}"), format!("--set=cluster.join_token_file={at_gateway}")];
    let gateway = credentials::gateway(place, &manager.address(), &[CALLER, &settings[0], &settings[1]]);
    let endless = async || Body::from_stream(stream::iter([std::io::Result::Ok("first\n")]).chain(stream::pending()));
    let builder = join(manager.address()).gateways(&tunnels).name("h1").join_token_file(place.path().join("join"));
    let shards =
        builder.start_tunnelled(Named { name: "h1", refuses: None }, |_| axum::Router::new().fallback(endless));
    (manager, gateway, shards.await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_caller_token_cuts_a_forwarded_answer() {
    let place = credentials::place();
    let (_manager, mut gateway, _shards) = tunnelled(&place, "join").await;
    let mut caller = TcpStream::connect(gateway.logged("routing", "http")).unwrap();
    caller.set_read_timeout(Some(PATIENCE)).unwrap();
    let token = read(&place, "caller");
    write!(caller, "GET / HTTP/1.1\r\nhost: a\r\nleasehold-key: a\r\nauthorization: Bearer {token}\r\n\r\n").unwrap();
    let mut lines = BufReader::new(caller).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "first"));
    write(&place, "caller", &[ANOTHER]);
    assert!(lines.all(|line| line.is_empty()), "a cut answer has no last chunk");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_whose_token_is_removed_is_replaced_without_a_gap_or_else_closed() {
    let place = credentials::place();
    write(&place, "join", &[OLD, NEW, OWN]);
    write(&place, "at-gateway", &[OWN, OLD, NEW]);
    let (mut manager, gateway, shards) = tunnelled(&place, "at-gateway").await;
    let count = |message| gateway.every(message, "name").len();

    write(&place, "join", &[NEW, OLD, OWN]);
    manager.logged("credentials reloaded", "keys");
    write(&place, "at-gateway", &[OWN, NEW]);
    wait_for("the first tunnel to end", || (count("tunnel ended") == 1).then_some(()));
    assert_eq!(count("tunnel opened"), 2);
    assert!(shards.metrics().contains("tunnels_lost_total 0"));

    write(&place, "at-gateway", &[OWN]);
    wait_for("the second tunnel to end", || (count("tunnel ended") == 2).then_some(()));
    assert_eq!(count("tunnel opened"), 2);
}
