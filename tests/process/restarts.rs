//! A second process of the Rust library with a member's name. tests/system/clients/test_restarts.py has those with a holder.

use crate::library::Named;
use crate::processes::{PATIENCE, Place, Process};
use leasehold_actors::extension::BuilderExt;
use leasehold_shards::{Builder, Error, Shards, join};
use std::future::pending;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::time::timeout;

const HANDLER: Named = Named { name: "a", refuses: None };
/// Longer than a process waits for one that is not leaving.
const SLOW: Duration = Duration::from_secs(8);

/// A process that has `listener` open, if there is one.
fn server(listener: Option<TcpListener>) -> Child {
    let output = listener.map_or_else(Stdio::null, |listener| OwnedFd::from(listener).into());
    Command::new("cat").stdin(Stdio::piped()).stdout(output).kill_on_drop(true).spawn().unwrap()
}

/// A manager, a port, and the options of a member at that port.
fn cluster(place: &Place, reuse_port: bool) -> (Process, TcpListener, Builder) {
    let mut manager = place.manager_with(&["--set", "cluster.shard_count=1", "--set", "lease.duration=12s"]);
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseport(reuse_port).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let builder = join(manager.address()).address(socket.local_addr().unwrap()).grace(PATIENCE);
    (manager, socket.listen(1).unwrap().into_std().unwrap(), builder)
}

async fn owner(builder: &Builder, server: &Child) -> Shards<Named> {
    let shards = builder.clone().served_by(server.id()).start(HANDLER).await.unwrap();
    shards.enter_within("key", PATIENCE).await.unwrap();
    shards
}

#[tokio::test]
async fn a_duplicate_that_could_not_bind_is_refused_and_the_first_keeps_its_shard() {
    let place = Place::new();
    let (_manager, listener, builder) = cluster(&place, false);
    let server = server(Some(listener));
    let first = owner(&builder, &server).await;
    let error = builder.start(HANDLER).await.unwrap_err();
    assert!(matches!(&error, Error::Rejected(text) if text.contains("is not stopping")), "{error}");
    assert_eq!(first.enter("key").unwrap().lease().epoch(), 1);
}

#[tokio::test]
async fn a_process_that_can_serve_the_same_address_replaces_the_first() {
    let replace = async |way: &str| {
        let place = Place::new();
        let (_manager, listener, builder) = cluster(&place, way == "SO_REUSEPORT");
        let _inherited = (way == "inherited").then(|| listener.try_clone().unwrap());
        let (listening, idle) = (server((way != "no port").then_some(listener)), server(None));
        let first = owner(&builder, if way == "proxy" { &idle } else { &listening }).await;
        let _second = builder.start(HANDLER).await.expect(way);
        let ended = timeout(PATIENCE, first.run_until(pending::<()>())).await.expect(way);
        assert!(matches!(ended, Err(Error::Rejected(_))), "{way}: {ended:?}");
    };
    futures::future::join_all(["SO_REUSEPORT", "inherited", "proxy", "no port"].map(replace)).await;
}

#[tokio::test]
async fn a_successor_waits_for_the_port_or_identity_file_of_a_predecessor_that_is_leaving() {
    let succeed = async |has_port: bool| {
        let place = Place::new();
        let (_manager, listener, builder) = cluster(&place, false);
        let builder = if has_port { builder } else { builder.identity_file(place.path().join("identity")) };
        let server = server(has_port.then_some(listener));
        let first = owner(&builder, &server).await;
        let call = first.enter("key").unwrap();
        let second = tokio::spawn(builder.start(HANDLER));
        assert!(timeout(SLOW, first.leave()).await.is_err() && !second.is_finished());
        drop(call);
        first.leave().await.unwrap();
        drop(server);
        second.await.unwrap().unwrap();
    };
    futures::future::join_all([true, false].map(succeed)).await;
}
