//! Pings on a socket in memory, and axum's WebSockets behind the layer.

use super::{Canvas, SECOND, gauge, start};
use crate::Frame;
use crate::testkit::TestService;
use futures::channel::mpsc;
use futures::{Sink, SinkExt, Stream, StreamExt};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::time::{Instant, sleep};

/// One end of a socket in memory.
struct Socket(mpsc::UnboundedSender<Frame>, mpsc::UnboundedReceiver<Frame>);

impl Stream for Socket {
    type Item = Result<Frame, Infallible>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.1.poll_next_unpin(cx).map(|frame| frame.map(Ok))
    }
}

impl Sink<Frame> for Socket {
    type Error = mpsc::SendError;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Frame) -> Result<(), Self::Error> {
        self.0.start_send(frame)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }
}

fn connect(test: &TestService, name: &'static str) -> Socket {
    let (to_server, from_client) = mpsc::unbounded();
    let (to_client, from_server) = mpsc::unbounded();
    tokio::spawn(test.client().live::<Canvas>("a").accept(Socket(to_client, from_client), name));
    Socket(to_server, from_server)
}

/// Answers each ping, and returns the code with which the socket is closed.
async fn answer_pings(mut socket: Socket) -> u16 {
    while let Some(Ok(frame)) = socket.next().await {
        match frame {
            Frame::Ping => socket.send(Frame::Pong).await.unwrap(),
            Frame::Close(close) => return close.code,
            Frame::Payload(_) | Frame::Pong => {}
        }
    }
    panic!("no close frame has come");
}

#[tokio::test(start_paused = true)]
async fn n6_case_115_a_silent_client_leaves_within_30_s_and_an_idle_one_stays() {
    let (test, _) = start().await;
    let _silent = connect(&test, "silent");
    let idle = tokio::spawn(answer_pings(connect(&test, "idle")));

    sleep(29 * SECOND).await;
    assert_eq!(gauge(&test, "connections"), 2);
    sleep(2 * SECOND).await;
    assert_eq!(gauge(&test, "connections"), 1);
    sleep(3600 * SECOND).await;
    assert!(!idle.is_finished());
}

#[tokio::test(start_paused = true)]
async fn n6_paused_input_is_not_silence() {
    let (test, _) = start().await;
    let mut socket = connect(&test, "ann");
    sleep(14 * SECOND).await;
    // The pong waits behind these, until the first handler has timed out.
    for _ in 0..10 {
        socket.send(Frame::Payload("hang".into())).await.unwrap();
    }

    let began = Instant::now();
    assert_eq!(answer_pings(socket).await, 1011);
    assert!(began.elapsed() >= 30 * SECOND);
}

#[cfg(feature = "websocket")]
mod real {
    use super::*;
    use crate::Client;
    use axum::extract::{Path, State, WebSocketUpgrade};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::client::IntoClientRequest;
    use tokio_tungstenite::{WebSocketStream, client_async};

    async fn route(
        State(client): State<Client>,
        Path(key): Path<String>,
        upgrade: WebSocketUpgrade,
    ) -> axum::response::Response {
        client.live::<Canvas>(&key).upgrade(upgrade, "ann")
    }

    async fn open(test: &TestService, enters: bool, headers: &[(&'static str, &str)]) -> WebSocketStream<TcpStream> {
        let layer = test.cluster().shards().layer();
        let layer = if enters { layer.key_from("path:/{key}").unwrap() } else { layer };
        let routes = axum::Router::new().route("/{key}", axum::routing::get(route)).layer(layer);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, routes.with_state(test.client())).into_future());

        let mut request = format!("ws://{address}/a").into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().insert(*name, value.parse().unwrap());
        }
        client_async(request, TcpStream::connect(address).await.unwrap()).await.unwrap().0
    }

    async fn close_of(socket: &mut WebSocketStream<TcpStream>) -> (u16, String) {
        let Message::Close(Some(frame)) = socket.next().await.unwrap().unwrap() else { panic!("another frame") };
        (frame.code.into(), frame.reason.to_string())
    }

    #[tokio::test]
    async fn n5_case_108_a_websocket_hears_its_edit_and_is_closed_by_a_move() {
        for enters in [false, true] {
            let (test, _) = start().await;
            let mut socket = open(&test, enters, &[]).await;
            socket.send(Message::text("dot")).await.unwrap();
            assert_eq!(socket.next().await.unwrap().unwrap(), Message::text("dot"));

            let (_, (code, _)) = tokio::join!(test.move_shard(), close_of(&mut socket));
            assert_eq!(code, 1012);
        }
    }

    #[tokio::test]
    async fn n6_a_websocket_message_beyond_the_limit_gets_1009() {
        let (test, _) = start().await;
        let mut socket = open(&test, false, &[]).await;
        socket.send(Message::binary(vec![b'x'; (4 << 20) + 1])).await.unwrap();
        assert_eq!(close_of(&mut socket).await.0, 1009);
    }

    #[tokio::test]
    async fn a_socket_that_a_gateway_has_not_routed_by_key_gets_an_error_that_names_the_flag() {
        let (test, _) = start().await;
        let member = test.cluster().shards().id();
        let (code, reason) = close_of(&mut open(&test, false, &[("leasehold-member", &member)]).await).await;
        assert!(code == 4421 && reason.contains("--key"), "{code}: {reason}");

        let mut routed = open(&test, false, &[("leasehold-member", &member), ("leasehold-key", "a")]).await;
        routed.send(Message::text("who")).await.unwrap();
        assert_eq!(routed.next().await.unwrap().unwrap(), Message::text("ann"));
    }
}
