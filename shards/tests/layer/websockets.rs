//! WebSockets end with their shard, though their handler knows nothing of it (F5).

use crate::kit::{App, MINUTE, Page, SECOND};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures::{SinkExt, StreamExt};
use http::StatusCode;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};
use tokio_tungstenite::tungstenite::{Message, handshake::derive_accept_key};

/// Stores each message, and sends it back 100 ms later. It closes with 4000 on `bye`.
async fn echo(page: Page, request: Request) -> Response {
    let accept = request.headers().get("sec-websocket-key").map(|key| derive_accept_key(key.as_bytes()));
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
        let mut socket = WebSocketStream::from_raw_socket(io, Role::Server, None).await;
        while let Some(Ok(message)) = socket.next().await {
            let Message::Text(text) = &message else { continue };
            page.lock().unwrap().push(text.to_string());
            sleep(SECOND / 10).await;
            let bye = Message::Close(Some(CloseFrame { code: 4000.into(), reason: "".into() }));
            socket.send(if *text == "bye" { bye } else { message }).await.ok();
        }
    });
    let Some(accept) = accept else { return StatusCode::OK.into_response() };
    let headers = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-accept", &*accept)];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn open() -> (App, WebSocketStream<DuplexStream>) {
    let app = App::new(echo).await;
    let (socket, answer) =
        tokio_tungstenite::client_async(format!("ws://test{}", app.path(0)), app.connect()).await.unwrap();
    assert_eq!(answer.headers()["leasehold-member"], app.test.shards().id());
    (app, socket)
}

/// The messages and close codes up to a clean end.
async fn rest(socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>) -> Vec<String> {
    let show = |it| if let Message::Close(Some(frame)) = it { frame.code.to_string() } else { it.to_string() };
    timeout(MINUTE, socket.map(Result::unwrap).map(show).collect()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_closes_with_1012_after_the_frame_under_way() {
    for length in [0, 125, 126, 65_535, 65_536, 200_000] {
        let ((app, mut socket), message) = (open().await, "x".repeat(length));
        socket.send(Message::text(&message)).await.unwrap();
        sleep(MINUTE).await;
        let reading = async {
            sleep(SECOND / 10).await;
            rest(socket).await
        };
        assert!(tokio::join!(app.hand_over(), reading) == (100, vec![message, "1012".into()]), "{length}");
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_client_sends_before_it_hears_the_close_is_flushed() {
    let (app, mut socket) = open().await;
    let client = async {
        sleep(SECOND / 2).await;
        socket.send("late".into()).await.unwrap();
        rest(socket).await
    };
    assert_eq!(tokio::join!(app.hand_over(), client).1, ["1012"]);
    assert_eq!(app.flushed(), ["late"]);
}

#[tokio::test(start_paused = true)]
async fn a_silent_client_holds_up_a_move_for_a_second_and_one_that_has_gone_does_not() {
    let (app, _silent) = open().await;
    assert_eq!(app.hand_over().await, 1000);
    let (app, gone) = open().await;
    drop(gone);
    assert_eq!(app.hand_over().await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_loss_closes_with_1012() {
    let (app, socket) = open().await;
    assert_eq!(tokio::join!(app.test.lose(0), rest(socket)).1, ["1012"]);
}

#[tokio::test(start_paused = true)]
async fn no_message_passes_in_either_direction_after_the_lease() {
    let (app, mut socket) = open().await;
    let page = app.test.shards().enter_shard(0).unwrap();
    socket.send("early".into()).await.unwrap();
    sleep(SECOND / 20).await;
    app.test.freeze();
    socket.send("late".into()).await.unwrap();
    sleep(SECOND).await;
    assert_eq!(tokio::join!(app.test.thaw(), rest(socket)).1, ["1012"]);
    assert_eq!(*page.lock().unwrap(), ["early"]);
}

#[tokio::test(start_paused = true)]
async fn a_socket_that_the_service_has_closed_gets_no_second_close_frame() {
    let (app, mut socket) = open().await;
    socket.send("bye".into()).await.unwrap();
    sleep(SECOND).await;
    app.hand_over().await;
    let mut bytes = Vec::new();
    tokio::io::copy(socket.get_mut(), &mut bytes).await.unwrap();
    assert_eq!(bytes, [[0x88, 2], 4000_u16.to_be_bytes()].concat());
}

#[tokio::test(start_paused = true)]
async fn a_socket_over_http2_closes_with_1012_too() {
    let app = App::new(echo).await;
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(app.connect()));
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let request =
        Request::connect(format!("http://test{}", app.path(0))).extension(hyper::ext::Protocol::from("websocket"));
    let answer = client.send_request(request.body(String::new()).unwrap()).await.unwrap();
    let io = TokioIo::new(hyper::upgrade::on(answer).await.unwrap());
    let socket = WebSocketStream::from_raw_socket(io, Role::Client, None).await;
    assert_eq!(tokio::join!(app.hand_over(), rest(socket)), (0, vec!["1012".into()]));
}
