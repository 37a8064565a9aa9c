//! The library's layer behind a real gateway, directly and through a tunnel.

use crate::curl::curl;
use crate::library::Named;
use crate::processes::{PATIENCE, Place, free_address};
use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::{get, post};
use futures::StreamExt;
use hyper_util::rt::TokioIo;
use leasehold_shards::{Shards, join};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Runtime;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::{self, Message, handshake::derive_accept_key, protocol::Role};

async fn relay_a_refusal(State(runs): State<Arc<AtomicUsize>>) -> impl IntoResponse {
    runs.fetch_add(1, Ordering::SeqCst);
    (StatusCode::SERVICE_UNAVAILABLE, [("leasehold-shard", "0")])
}

async fn echo(request: Request) -> impl IntoResponse {
    let accept = derive_accept_key(request.headers()["sec-websocket-key"].as_bytes());
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
        let (sink, messages) = WebSocketStream::from_raw_socket(io, Role::Server, None).await.split();
        messages.forward(sink).await.ok();
    });
    let upgrade = [("connection", "upgrade"), ("upgrade", "websocket")];
    (StatusCode::SWITCHING_PROTOCOLS, upgrade, [("sec-websocket-accept", accept)])
}

#[test]
fn behind_a_gateway_an_entered_request_runs_once_and_a_stop_closes_sockets_with_1012() {
    for is_tunnelled in [false, true] {
        let (place, runtime, runs) = (Place::new(), Runtime::new().unwrap(), Arc::default());
        let mut manager = place.manager_with(&["--set=cluster.shard_count=1", "--set=lease.duration=1h"]);
        let (manager, tunnels) = (manager.address(), free_address());
        let args = format!(
            "route --manager {manager} --grpc 127.0.0.1:0 --http 127.0.0.1:0 --set route.forward=http \
             --set route.key=query:key --set tunnels.address={tunnels}"
        );
        let mut gateway = place.begin(&Vec::from_iter(args.split(' ')));
        let http = gateway.logged("routing", "http");
        let routes = |shards: Shards<Named>| {
            Router::new()
                .route("/", get(echo).post(relay_a_refusal))
                .route("/length", post(async |body: String| body.len().to_string()))
                .layer(shards.layer().key_from("header:Leasehold-Key").unwrap())
                .with_state(Arc::clone(&runs))
        };
        let shards = runtime.block_on(async {
            let (builder, handler) = (join(&manager).name("h1"), Named { name: "h1", refuses: None });
            if is_tunnelled {
                return builder.gateways(&tunnels).start_tunnelled(handler, routes).await.unwrap();
            }
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let shards = builder.address(listener.local_addr().unwrap()).start(handler).await.unwrap();
            tokio::spawn(axum::serve(listener, routes(shards.clone())).into_future());
            shards
        });

        assert_eq!(curl(&http, "/?key=k", &["-X", "POST"]).0, 500);
        assert_eq!(runs.load(Ordering::SeqCst), 1);
        assert_eq!(curl(&http, "/length?key=k", &["-d", &"x".repeat(100_000)]), (200, 100_000.into()));

        let stream = TcpStream::connect(&http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let (mut socket, _) = tungstenite::client(format!("ws://{http}/?key=k"), stream).unwrap();
        socket.send("hello".into()).unwrap();
        assert_eq!(socket.read().unwrap(), "hello".into());
        let left = runtime.spawn(async move { shards.leave().await });
        let Message::Close(Some(frame)) = socket.read().unwrap() else { panic!("no close frame") };
        assert_eq!((u16::from(frame.code), frame.reason.as_str()), (1012, "the shard is moving"));
        drop(socket);
        runtime.block_on(left).unwrap().unwrap();
    }
}
