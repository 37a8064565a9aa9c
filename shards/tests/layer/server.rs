//! `Shards::serve_until` on a real port. Time is not paused while a test waits for the network.

use crate::kit::{App, MINUTE};
use axum::Extension;
use leasehold_shards::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Barrier;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A server that has closed its port while a request runs.
struct Stopping {
    _app: App,
    server: JoinHandle<Result<(), Error>>,
    caller: TcpStream,
    /// Lets the request answer, with its peer's address.
    step: Arc<Barrier>,
}

impl Stopping {
    async fn new() -> Self {
        let step = Arc::new(Barrier::new(2));
        let (in_request, begun) = (Arc::clone(&step), Arc::clone(&step));
        let route = move |Extension(peer): Extension<SocketAddr>| async move {
            in_request.wait().await;
            in_request.wait().await;
            peer.to_string()
        };
        let (app, listener) = (App::new(route).await, TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (address, shards, routes) = (listener.local_addr().unwrap(), app.test.shards(), app.routes.clone());
        let server = tokio::spawn(async move { shards.serve_until(listener, routes, begun.wait()).await });
        let (mut idle, mut caller) =
            (TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap());
        caller.write_all(b"GET / HTTP/1.1\r\nhost: test\r\n\r\n").await.unwrap();
        assert_eq!(read_to_end(&mut idle).await, "");
        assert!(app.test.shards().held().is_empty() && !server.is_finished());
        Self { _app: app, server, caller, step }
    }
}

async fn read_to_end(stream: &mut TcpStream) -> String {
    let mut text = String::new();
    timeout(MINUTE, stream.read_to_string(&mut text)).await.unwrap().unwrap();
    text
}

#[tokio::test]
async fn a_stop_hands_over_closes_idle_connections_and_answers_a_running_request() {
    let mut stopping = Stopping::new().await;
    stopping.step.wait().await;
    let (answer, peer) = (read_to_end(&mut stopping.caller).await, stopping.caller.local_addr().unwrap());
    assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with(&peer.to_string()), "{answer}");
    assert_eq!(timeout(MINUTE, stopping.server).await.unwrap().unwrap(), Ok(()));
}

#[tokio::test]
async fn a_stop_cuts_a_request_that_never_ends() {
    let mut stopping = Stopping::new().await;
    tokio::time::pause();
    assert_eq!(timeout(MINUTE, stopping.server).await.unwrap().unwrap(), Ok(()));
    tokio::time::resume();
    assert_eq!(read_to_end(&mut stopping.caller).await, "");
}
