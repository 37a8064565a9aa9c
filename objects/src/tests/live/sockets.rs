//! axum's WebSockets behind the layer. Their bytes go through a pipe in memory, so that time can be paused.

use super::{Canvas, MAX_MESSAGE_BYTES, SECOND, Warnings, gauges, start};
use crate::Client;
use crate::testkit::TestService;
use axum::extract::{Path, State, WebSocketUpgrade};
use axum::response::Response;
use futures::{SinkExt, StreamExt};
use std::future::pending;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::{WebSocketStream, client_async};

type Socket = WebSocketStream<DuplexStream>;

const PIPE_BYTES: usize = 64 << 10;

/// Accepts one pipe.
struct Listener(Option<DuplexStream>);

impl axum::serve::Listener for Listener {
    type Io = DuplexStream;
    type Addr = ();

    async fn accept(&mut self) -> (DuplexStream, ()) {
        let Some(pipe) = self.0.take() else { return pending().await };
        (pipe, ())
    }

    fn local_addr(&self) -> std::io::Result<()> {
        Ok(())
    }
}

async fn route(State(client): State<Client>, Path(key): Path<String>, upgrade: WebSocketUpgrade) -> Response {
    client.live::<Canvas>(&key).upgrade(upgrade, None)
}

async fn open_with(test: &TestService, enters: bool, headers: &[(&'static str, &str)]) -> Socket {
    let layer = test.cluster().shards().layer();
    let layer = if enters { layer.key_from("path:/{key}").unwrap() } else { layer };
    let routes = axum::Router::new().route("/{key}", axum::routing::get(route)).layer(layer);
    let (client, server) = duplex(PIPE_BYTES);
    tokio::spawn(axum::serve(Listener(Some(server)), routes.with_state(test.client())).into_future());

    let mut request = "ws://127.0.0.1/plan".into_client_request().unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    client_async(request, client).await.unwrap().0
}

async fn open(test: &TestService) -> Socket {
    open_with(test, false, &[]).await
}

/// The next frame that is no ping. Pings are answered.
async fn next(socket: &mut Socket) -> Message {
    loop {
        let message = socket.next().await.unwrap().unwrap();
        if !message.is_ping() {
            return message;
        }
    }
}

async fn close_of(socket: &mut Socket) -> (u16, String) {
    let Message::Close(Some(frame)) = next(socket).await else { panic!("another frame") };
    (frame.code.into(), frame.reason.to_string())
}

/// The start of a client's text frame of so many bytes. Its mask changes nothing.
fn frame_header(bytes: usize) -> Vec<u8> {
    [&[0x81, 0xff][..], &(bytes as u64).to_be_bytes(), &[0; 4]].concat()
}

fn connections(test: &TestService) -> u32 {
    gauges(test.cluster(), "board")[1]
}

#[tokio::test(start_paused = true)]
async fn n5_case_108_a_websocket_hears_its_edit_and_is_closed_before_a_hand_over_ends() {
    for enters in [false, true] {
        let (test, _) = start().await;
        let mut socket = open_with(&test, enters, &[]).await;
        socket.send(Message::text("dot")).await.unwrap();
        assert_eq!(next(&mut socket).await, Message::text("dot"));

        test.cluster().revoke(0).await;
        assert_eq!(timeout(SECOND / 100, close_of(&mut socket)).await.unwrap().0, 1012);
    }
}

#[tokio::test(start_paused = true)]
async fn n6_the_close_frame_follows_the_last_message_after_100_ms() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    socket.send(Message::text("bye")).await.unwrap();
    assert_eq!(next(&mut socket).await, Message::text("bye"));

    let heard = Instant::now();
    assert_eq!(close_of(&mut socket).await.0, 4000);
    assert!(heard.elapsed() >= SECOND / 10);
}

#[tokio::test(start_paused = true)]
async fn n6_case_115_a_silent_client_is_closed_and_logged_after_30_s_and_an_idle_one_stays() {
    let warnings = Warnings::collect();
    let (test, _) = start().await;
    let _silent = open(&test).await;
    let mut idle = open(&test).await;
    let idle = tokio::spawn(async move { next(&mut idle).await });

    sleep(29 * SECOND).await;
    assert_eq!(connections(&test), 2);
    sleep(2 * SECOND).await;
    assert_eq!((connections(&test), warnings.with(&["plan", "1013", "silent"])), (1, 1));
    sleep(3600 * SECOND).await;
    assert!(!idle.is_finished());
}

#[tokio::test(start_paused = true)]
async fn n6_paused_input_is_not_silence() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    sleep(14 * SECOND).await;
    // The pong waits behind these, until the first handler has timed out.
    for _ in 0..10 {
        socket.send(Message::text("hang")).await.unwrap();
    }
    assert_eq!(close_of(&mut socket).await.0, 1011);
}

#[tokio::test(start_paused = true)]
async fn n6_a_slow_upload_of_one_frame_is_not_silence() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    socket.get_mut().write_all(&frame_header(120_000)).await.unwrap();
    for _ in 0..120 {
        sleep(SECOND).await;
        socket.get_mut().write_all(&[b'x'; 1000]).await.unwrap();
    }
    assert_eq!(next(&mut socket).await, Message::text("x".repeat(20)));
}

#[tokio::test(start_paused = true)]
async fn n6_a_slow_download_of_one_frame_is_not_silence() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    // The first ping is written before the message, and this client does not answer it.
    sleep(16 * SECOND).await;
    socket.send(Message::text("download")).await.unwrap();
    for _ in 0..128 {
        sleep(SECOND).await;
        socket.get_mut().read_exact(&mut [0; 32 << 10]).await.unwrap();
    }
    assert_eq!(connections(&test), 1);
}

#[tokio::test(start_paused = true)]
async fn n6_a_websocket_message_beyond_the_limit_gets_1009() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    socket.send(Message::binary(vec![b'x'; MAX_MESSAGE_BYTES + 1])).await.unwrap();
    assert_eq!(close_of(&mut socket).await.0, 1009);
}

#[tokio::test(start_paused = true)]
async fn n6_a_frame_far_beyond_the_limit_is_refused_by_its_header_after_the_earlier_answers() {
    let warnings = Warnings::collect();
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    socket.send(Message::text("dot")).await.unwrap();
    socket.get_mut().write_all(&frame_header(2 << 20)).await.unwrap();

    assert_eq!(next(&mut socket).await, Message::text("dot"));
    assert_eq!((close_of(&mut socket).await.0, warnings.with(&["plan", "1009"])), (1009, 1));
}

#[tokio::test(start_paused = true)]
async fn n6_a_client_that_pings_and_never_reads_cannot_pile_up_pongs() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    let flood = async {
        for _ in 0..10_000 {
            socket.send(Message::Ping(vec![0; 125].into())).await.unwrap();
        }
    };
    assert!(timeout(10 * SECOND, flood).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_frame_that_cannot_be_read_gets_1002() {
    let (test, _) = start().await;
    let mut socket = open(&test).await;
    let text_that_is_no_utf8 = [0x81, 0x81, 0, 0, 0, 0, 0xff];
    socket.get_mut().write_all(&text_that_is_no_utf8).await.unwrap();
    assert_eq!(close_of(&mut socket).await.0, 1002);
}

#[tokio::test(start_paused = true)]
async fn a_socket_that_a_gateway_has_not_routed_by_key_gets_an_error_that_names_the_flag() {
    let (test, _) = start().await;
    let member = test.cluster().shards().id();
    let (code, reason) = close_of(&mut open_with(&test, false, &[("leasehold-member", &member)]).await).await;
    assert!(code == 4421 && reason.contains("--key"), "{code}: {reason}");

    let mut routed = open_with(&test, false, &[("leasehold-member", &member), ("leasehold-key", "plan")]).await;
    routed.send(Message::text("hello")).await.unwrap();
    assert_eq!(next(&mut routed).await, Message::text("hello"));
}
