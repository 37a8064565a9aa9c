//! The HTTP server. Tests of times use connections in memory, where paused time is exact.

use super::places::{Admission, MIN_IDLE, Places};
use super::server::{Arrival, SILENCE, Stop, refuse_new_connections, serve_connection};
use super::socket::DRAIN_MOST;
use super::*;
use axum::body::{Body, Bytes};
use axum::routing::post;
use prometheus_client::registry::Registry;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

const LINGER: Duration = Closing::PATIENT.linger;
const LIVEZ: &str = "GET /livez HTTP/1.1\r\nhost: a\r\n\r\n";

fn open(routes: Router) -> super::Guarded {
    super::Guarded::new(routes, &leasehold_rpc::server::Access::default())
}

fn ready() -> Router {
    operations(Operations { not_ready: Box::new(|| None), metrics: Metrics::new(Registry::default()) })
}

#[tokio::test]
async fn an_unknown_path_names_those_that_are_served() {
    let request = Request::get("/").body(Body::empty()).unwrap();
    let answer = only(ready(), "/livez, /readyz and /metrics").oneshot(request).await.unwrap();
    assert_eq!(answer.status(), StatusCode::NOT_FOUND);
    let body = axum::body::to_bytes(answer.into_body(), 1024).await.unwrap();
    assert_eq!(body, "/ is not served here; there are /livez, /readyz and /metrics\n");
}

/// What it is worth to be silent: a place, for a while.
#[tokio::test(start_paused = true)]
async fn silent_clients_give_their_places_to_others_in_the_end() {
    let listener = bind("listen.http", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let read = Router::new().route("/read", axum::routing::post(|body: axum::body::Bytes| async move { body }));
    let routes = open(ready().merge(read));
    let serving = tokio::spawn(serve(listener, routes, Places::new(3), std::future::pending(), Closing::PATIENT));
    let mut silent = Vec::new();
    for said in ["", "GET /livez HTTP/1.1\r\nhost", "POST /read HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nhalf"] {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(said.as_bytes()).await.unwrap();
        silent.push(client);
    }
    for _ in 0..3 {
        let mut probe = TcpStream::connect(address).await.unwrap();
        probe.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
        let mut answer = [0; 15];
        timeout(3 * SILENCE, probe.read_exact(&mut answer)).await.unwrap().unwrap();
        assert_eq!(&answer, b"HTTP/1.1 200 OK");
        silent.push(probe);
    }
    serving.abort();
}

/// The first letter of POST is also that of HTTP/2.
#[tokio::test(start_paused = true)]
async fn a_client_that_fell_silent_before_its_version_of_http_was_told_gives_its_place_up_too() {
    let listener = bind("listen.http", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving =
        tokio::spawn(serve(listener, open(ready()), Places::new(2), std::future::pending(), Closing::PATIENT));
    let mut silent = Vec::new();
    for said in ["P", "PRI * HTTP/2.0\r\n\r\n"] {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(said.as_bytes()).await.unwrap();
        silent.push(client);
    }
    let mut probe = TcpStream::connect(address).await.unwrap();
    probe.write_all(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    let mut answer = [0; 15];
    timeout(3 * SILENCE, probe.read_exact(&mut answer)).await.unwrap().unwrap();
    assert_eq!(&answer, b"HTTP/1.1 200 OK");
    serving.abort();
}

#[tokio::test]
async fn a_port_in_use_is_named_with_what_it_is_for() {
    let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let error = bind("listen.http", address).await.unwrap_err().to_string();
    assert!(error.contains(&address.to_string()) && error.contains("listen.http"), "{error}");
    assert!(error.contains("another process listens there"), "{error}");
}

#[tokio::test]
async fn a_reserved_port_takes_no_connection_and_no_listener() {
    let reserved = reserve("listen.http", "127.0.0.1:0".parse().unwrap()).unwrap();
    let address = reserved.local_addr().unwrap();
    assert_eq!(TcpStream::connect(address).await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    assert_eq!(bind("listen.grpc", address).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);

    drop(reserved);
    let _listener = bind("listen.http", address).await.unwrap();
    assert_eq!(reserve("listen.http", address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
}

struct Client {
    stream: DuplexStream,
    stop: watch::Sender<bool>,
    server: JoinHandle<()>,
}

impl Client {
    /// Connects, sends `text`, and lets the server read it.
    async fn sending(text: &str) -> Self {
        Self::among(&Places::new(1), SILENCE, text).await
    }

    async fn among(places: &Arc<Places>, idle_timeout: Duration, text: &str) -> Self {
        let (mut stream, theirs) = tokio::io::duplex(64 * 1024);
        let (stop, begun) = watch::channel(false);
        let routes =
            ready().route("/echo", post(|body: Bytes| async { body })).route("/slow", get(|| sleep(3 * LINGER)));
        let server = tokio::spawn(serve_connection(
            theirs,
            Arrival { from: None, admission: Admission::new(places), wishes: Default::default() },
            open(routes).with_idle_timeout(Some(idle_timeout)),
            Stop { begun, closing: Closing::PATIENT },
            tokio::runtime::Handle::current(),
        ));
        stream.write_all(text.as_bytes()).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        Self { stream, stop, server }
    }

    async fn answer(&mut self) -> String {
        let mut answer = Vec::with_capacity(4096);
        self.stream.read_buf(&mut answer).await.unwrap();
        String::from_utf8(answer).unwrap()
    }
}

fn post_head(path: &str, length: usize) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: a\r\ncontent-length: {length}\r\n\r\n")
}

#[tokio::test(start_paused = true)]
async fn an_early_answer_reaches_a_client_that_is_still_sending() {
    let body = vec![b' '; 8 << 20];
    for (path, status) in [("/echo", "413"), ("/nowhere", "404"), ("/livez", "405")] {
        let mut client = Client::sending(&post_head(path, body.len())).await;
        client.stream.write_all(&body).await.unwrap();
        let answer = client.answer().await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains("connection: close"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_reset_while_its_request_is_open_and_its_answer_waits_is_freed() {
    let Client { stream, stop: _stop, server } = Client::sending("").await;
    let (mut client, connection) =
        h2::client::Builder::new().initial_window_size(1).handshake::<_, Bytes>(stream).await.unwrap();
    tokio::spawn(connection);
    // A connection has 200 streams.
    for _ in 0..250 {
        let (answer, mut upload) =
            client.send_request(Request::get("http://a/livez").body(()).unwrap(), false).unwrap();
        let unread = answer.await.unwrap();
        assert_eq!(unread.headers()[header::CONTENT_LENGTH], "3");
        sleep(Duration::from_millis(1)).await;
        upload.send_reset(h2::Reason::CANCEL);
    }
    drop(client);
    server.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_refused_body_is_read_for_a_bounded_time() {
    let mut client = Client::sending(&post_head("/nowhere", 1000)).await;
    let began = Instant::now();
    while client.stream.write_all(b" ").await.is_ok() && began.elapsed() < 2 * DRAIN_MOST {
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(began.elapsed().as_secs(), DRAIN_MOST.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_late_request_on_an_idle_connection_is_served_with_connection_close_and_readyz_is_503() {
    for (path, status) in [("/livez", "200"), ("/readyz", "503"), ("/slow", "200")] {
        let mut client = Client::sending(&(post_head("/echo", 2) + "hi")).await;
        assert!(!client.answer().await.contains("connection: close"));
        client.stop.send_replace(true);
        sleep(Duration::from_secs(1)).await;
        client.stream.write_all(LIVEZ.replace("/livez", path).as_bytes()).await.unwrap();
        let answer = client.answer().await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.contains("connection: close"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn half_a_request_delays_the_end_no_longer_than_an_idle_connection() {
    let (half_body, second_head) = (post_head("/echo", 9) + "half", format!("{LIVEZ}GET /li"));
    for sent in
        [LIVEZ, "", "P", "GET /livez HTTP/1.1\r\nhost", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &half_body, &second_head]
    {
        let client = Client::sending(sent).await;
        let began = Instant::now();
        client.stop.send_replace(true);
        client.server.await.unwrap();
        assert_eq!(began.elapsed(), LINGER, "{sent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_without_connections_ends_at_once() {
    let listener = bind("listen.http", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let began = Instant::now();
    serve(listener, open(ready()), Places::new(8), async {}, Closing::PATIENT).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn a_closing_port_refuses_new_connections_and_keeps_its_backlog() {
    let listener = bind("listen.http", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut waiting = TcpStream::connect(address).await.unwrap();
    waiting.write_u8(7).await.unwrap();

    assert!(refuse_new_connections(&listener));
    assert_eq!(TcpStream::connect(address).await.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
    assert_eq!(listener.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn the_backlog_is_as_long_as_the_kernel_allows() {
    let listener = bind("listen.http", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let listed = std::process::Command::new("ss").args(["-Hltn", "src", &address]).output().unwrap();
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    // The columns are: state, waiting connections, backlog.
    assert_eq!(String::from_utf8(listed.stdout).unwrap().split_whitespace().nth(2), Some(allowed.trim()));
}

#[tokio::test]
async fn the_date_is_read_from_the_clock_and_not_left_to_hypers_cache() {
    let stop = Stop { begun: watch::channel(false).1, closing: Closing::PATIENT };
    let before = SystemTime::now() - Duration::from_secs(1);
    let admission = Admission::new(&Places::new(1));
    let client = exchange::Client {
        routes: open(ready()),
        peer: Default::default(),
        stop,
        admission,
        wishes: Default::default(),
        version: Default::default(),
    };
    let answer = exchange::answer(client.into(), Request::new(Body::empty())).await.unwrap();
    let date = httpdate::parse_http_date(answer.headers()[header::DATE].to_str().unwrap()).unwrap();
    assert!((before..=SystemTime::now()).contains(&date), "{date:?}");
}

#[tokio::test]
async fn metrics_are_in_the_text_format_unless_openmetrics_is_asked_for() {
    let text = ("text/plain; version=0.0.4", "leasehold_log_lines_dropped_total counter", " 0\n");
    let open = ("application/openmetrics-text", "leasehold_log_lines_dropped counter", "# EOF\n");
    for (accept, (kind, declared, end)) in [
        ("*/*", text),
        ("application/openmetrics-text; q=0", text),
        ("text/plain, application/openmetrics-text;q=0.5", text),
        ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", open),
    ] {
        let answer =
            Client::sending(&format!("GET /metrics HTTP/1.1\r\naccept: {accept}\r\n\r\n")).await.answer().await;
        assert!(answer.contains(kind) && answer.contains(declared) && answer.ends_with(end), "{accept}: {answer}");
    }
}

/// Sends `/livez` on a connection, and reads the answer.
async fn probe(stream: &mut TcpStream) {
    stream.write_all(LIVEZ.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"ok\n") {
        assert_ne!(stream.read_buf(&mut answer).await.unwrap(), 0, "the connection was closed");
    }
}

async fn listening(routes: Router, connections: usize) -> (SocketAddr, JoinHandle<Result<(), Infallible>>) {
    let listener = bind("listen.http", "127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap();
    let places = Places::new(connections);
    (address, tokio::spawn(serve(listener, open(routes), places, std::future::pending(), Closing::PATIENT)))
}

/// A route whose one answer has the chunks that the test sends.
fn streaming() -> (Router, mpsc::UnboundedSender<io::Result<Bytes>>) {
    let (sender, mut chunks) = mpsc::unbounded_channel();
    let body = Body::from_stream(futures::stream::poll_fn(move |cx| chunks.poll_recv(cx)));
    let body = Arc::new(Mutex::new(Some(body)));
    (ready().route("/stream", get(move || std::future::ready(body.lock().unwrap().take().unwrap()))), sender)
}

#[tokio::test]
async fn f11_at_a_full_port_an_idle_connection_makes_room_and_a_quiet_stream_stays() {
    let (routes, chunks) = streaming();
    let (address, _serving) = listening(routes, 2).await;
    let mut quiet = TcpStream::connect(address).await.unwrap();
    quiet.write_all(b"GET /stream HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    quiet.read_u8().await.unwrap();
    let mut idle = TcpStream::connect(address).await.unwrap();
    probe(&mut idle).await;

    let mut newcomer = TcpStream::connect(address).await.unwrap();
    timeout(SILENCE / 2, probe(&mut newcomer)).await.unwrap();

    assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
    chunks.send(Ok("still open".into())).unwrap();
    let mut read = Vec::new();
    while !read.ends_with(b"still open\r\n") {
        assert_ne!(quiet.read_buf(&mut read).await.unwrap(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn f11_an_http2_connection_keeps_its_place_until_a_slow_reader_has_its_answer_and_then_closes_unconfirmed() {
    let places = Places::new(1);
    let Client { stream, stop: _stop, server } = Client::among(&places, SILENCE, "").await;
    let (mut client, mut connection) =
        h2::client::Builder::new().initial_window_size(1).handshake::<_, Bytes>(stream).await.unwrap();
    let newcomer = Admission::new(&places);
    let reading = async {
        let (answer, _) = client.send_request(Request::get("http://a/livez").body(()).unwrap(), true).unwrap();
        let mut body = answer.await.unwrap().into_body();
        assert!(newcomer.take_place_within(10 * MIN_IDLE).await.is_err());
        while let Some(chunk) = body.data().await {
            body.flow_control().release_capacity(chunk.unwrap().len()).unwrap();
        }
    };
    tokio::select! {
        ended = &mut connection => panic!("{ended:?}"),
        () = reading => {}
    }

    // The client reads nothing from here on.
    newcomer.take_place_within(2 * MIN_IDLE).await.unwrap();
    timeout(3 * MIN_IDLE, server).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn f11_an_idle_connection_is_kept_for_the_time_that_the_operator_sets() {
    for (idle_timeout, sent) in [(5, LIVEZ), (620, LIVEZ), (620, "")] {
        let idle_timeout = Duration::from_secs(idle_timeout);
        let mut client = Client::among(&Places::new(1), idle_timeout, sent).await;
        let began = Instant::now();
        client.stream.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!((began.elapsed() + Duration::from_millis(1)).as_secs(), idle_timeout.as_secs());
    }
}

#[tokio::test]
async fn f11_a_body_without_length_or_chunks_ends_with_a_reset_unless_it_is_complete() {
    const LONG: usize = 1 << 20;
    for end in ["complete", "broken", "the server ends"] {
        let (routes, chunks) = streaming();
        let (address, serving) = listening(routes, 1).await;
        let mut caller = TcpStream::connect(address).await.unwrap();
        caller.write_all(b"GET /stream HTTP/1.0\r\n\r\n").await.unwrap();
        chunks.send(Ok(vec![b'x'; LONG].into())).unwrap();
        caller.read_u8().await.unwrap();

        let mut chunks = Some(chunks);
        match end {
            "complete" => chunks = None,
            "broken" => chunks.as_ref().unwrap().send(Err(io::Error::other("the owner has crashed"))).unwrap(),
            _ => serving.abort(),
        }
        let mut read = Vec::new();
        let outcome = caller.read_to_end(&mut read).await.map(|_| read.ends_with(&[b'x'; LONG]));

        let expected = if chunks.is_none() { Ok(true) } else { Err(io::ErrorKind::ConnectionReset) };
        assert_eq!(outcome.map_err(|error| error.kind()), expected, "{end}");
    }
}

#[tokio::test]
async fn a_body_that_breaks_at_once_still_has_its_head() {
    let (routes, chunks) = streaming();
    let (address, _serving) = listening(routes, 1).await;
    chunks.send(Ok("part".into())).unwrap();
    chunks.send(Err(io::Error::other("the handler has failed"))).unwrap();

    let mut caller = TcpStream::connect(address).await.unwrap();
    caller.write_all(b"GET /stream HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
    let mut read = String::new();
    caller.read_to_string(&mut read).await.unwrap();

    assert!(read.starts_with("HTTP/1.1 200") && read.ends_with("\r\npart\r\n"), "{read:?}");
}

#[tokio::test]
async fn f11_the_kernel_probes_a_quiet_caller() {
    let (address, _serving) = listening(ready(), 1).await;
    let mut caller = TcpStream::connect(address).await.unwrap();
    probe(&mut caller).await;

    // Until the answer is acknowledged, the timer is that of its retransmission.
    let has_timer = || {
        let listed = std::process::Command::new("ss").args(["-Hton", "src", &address.to_string()]).output().unwrap();
        String::from_utf8(listed.stdout).unwrap().contains("timer:(keepalive")
    };
    let probing = async {
        while !has_timer() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(20), probing).await.unwrap();
}
