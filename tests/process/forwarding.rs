//! The gateway as an HTTP intermediary, seen from the caller's socket and from the service.

mod applications;
mod keys;
mod requests;

use crate::library::Named;
use crate::processes::{PATIENCE, Place, Process, free_address, refused, wait_for};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use futures::{SinkExt, StreamExt};
use hyper_util::rt::TokioIo;
use leasehold_harness::Certificates;
use leasehold_shards::{Shards, join};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio_tungstenite::tungstenite::{self, Message, handshake::derive_accept_key, protocol::Role};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    Direct,
    Tls,
    Tunnel,
    /// Through a gateway that does not hold the tunnel.
    Relay,
}

const WAYS: [Way; 4] = [Way::Direct, Way::Tls, Way::Tunnel, Way::Relay];

struct Seen {
    requests: AtomicUsize,
    /// One permit lets one event out.
    events: Semaphore,
}

fn routes(seen: &Arc<Seen>) -> Router {
    let head = async |request: Request| {
        let lines = request.headers().iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
        let body = format!("{}\n{}.\n", request.uri(), lines.collect::<String>());
        ([("connection", "x-private"), ("x-private", "1"), ("leasehold-upgrade", "websocket")], body)
    };
    let events = async |State(seen): State<Arc<Seen>>| {
        let next = |seen: Arc<Seen>| async {
            seen.events.acquire().await.unwrap().forget();
            Some((Ok::<_, std::io::Error>("data: tick\n\n"), seen))
        };
        ([("content-type", "text/event-stream")], Body::from_stream(futures::stream::unfold(seen, next)))
    };
    let moving = async |State(seen): State<Arc<Seen>>, body: Body| {
        if seen.requests.fetch_add(1, Ordering::SeqCst) < 2 {
            return (StatusCode::SERVICE_UNAVAILABLE, [("leasehold-shard", "0")]).into_response();
        }
        format!("{} bytes\n", axum::body::to_bytes(body, usize::MAX).await.unwrap().len()).into_response()
    };
    Router::new()
        .route("/events", any(events))
        .route("/moving", any(moving))
        .route("/forbidden", any(async || (StatusCode::FORBIDDEN, "no entry\n")))
        .route("/length", any(async |body: Bytes| format!("{} bytes\n", body.len())))
        .route("/rooms/{room}/socket", any(echo_messages))
        .fallback(head)
        .with_state(Arc::clone(seen))
}

async fn echo_messages(State(seen): State<Arc<Seen>>, request: Request) -> Response {
    if seen.requests.fetch_add(1, Ordering::SeqCst) == 0 {
        return (StatusCode::MISDIRECTED_REQUEST, [("leasehold-shard", "0")]).into_response();
    }
    let accept = derive_accept_key(request.headers()["sec-websocket-key"].as_bytes());
    tokio::spawn(async move {
        let io = TokioIo::new(hyper::upgrade::on(request).await.unwrap());
        let mut socket = tokio_tungstenite::WebSocketStream::from_raw_socket(io, Role::Server, None).await;
        socket.send("welcome".into()).await.unwrap();
        while let Some(Ok(message)) = socket.next().await {
            socket.send(message).await.ok();
        }
        seen.requests.store(usize::MAX, Ordering::SeqCst);
    });
    let headers = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-accept", &*accept)];
    (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
}

async fn serve_tls(listener: tokio::net::TcpListener, certificates: Certificates, routes: Router) {
    let files = certificates.files();
    let (chain, key) = (CertificateDer::from_pem_file(files.cert).unwrap(), PrivateKeyDer::from_pem_file(files.key));
    let config = tokio_rustls::rustls::ServerConfig::builder().with_no_client_auth();
    let acceptor =
        tokio_rustls::TlsAcceptor::from(Arc::new(config.with_single_cert(vec![chain], key.unwrap()).unwrap()));
    while let Ok((stream, _)) = listener.accept().await {
        let Ok(stream) = acceptor.accept(stream).await else { continue };
        let service = hyper_util::service::TowerToHyperService::new(routes.clone());
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades(),
        );
    }
}

struct Cluster {
    http: String,
    seen: Arc<Seen>,
    service: Shards<Named>,
    processes: Vec<Process>,
    runtime: Runtime,
    _place: Place,
}

impl Cluster {
    fn start(way: Way, settings: &[&str]) -> Self {
        Self::start_at(way, &free_address(), settings)
    }

    /// The same with the tunnel port, if there is one, at `tunnels`.
    fn start_at(way: Way, tunnels: &str, settings: &[&str]) -> Self {
        let (place, runtime) = (Place::new(), Runtime::new().unwrap());
        let mut processes = vec![place.manager_with(&["--set=cluster.shard_count=1"])];
        let (manager, certificates) = (processes[0].address(), Certificates::make("service"));
        let mut gateway = |own: &[String]| {
            let settings = own.iter().map(String::as_str).chain(settings.iter().copied()).flat_map(|it| ["--set", it]);
            let args = ["route", "--manager", &manager, "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"];
            processes.push(place.begin(&Vec::from_iter(args.into_iter().chain(settings))));
            processes.last_mut().unwrap().logged("routing", "http")
        };
        let mut http = gateway(&match way {
            Way::Direct => vec!["route.forward=http".to_owned()],
            Way::Tls => {
                vec!["route.forward=https".to_owned(), format!("route.ca_file={}", certificates.files().ca.display())]
            }
            Way::Tunnel | Way::Relay => vec![format!("tunnels.address={tunnels}")],
        });
        if way == Way::Relay {
            http = gateway(&[format!("tunnels.address={}", free_address())]);
        }
        let seen = Arc::new(Seen { requests: 0.into(), events: Semaphore::new(0) });
        let (routes, handler) = (routes(&seen), Named { name: "h1", refuses: None });
        let service = runtime.block_on(async {
            let builder = join(&manager).name("h1");
            if matches!(way, Way::Tunnel | Way::Relay) {
                return builder.gateways(tunnels).start_tunnelled(handler, |_| routes).await.unwrap();
            }
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let builder = builder.address(listener.local_addr().unwrap());
            if way == Way::Tls {
                tokio::spawn(serve_tls(listener, certificates, routes));
            } else {
                tokio::spawn(axum::serve(listener, routes).into_future());
            }
            builder.start(handler).await.unwrap()
        });
        Self { http, seen, service, processes, runtime, _place: place }
    }

    /// Sends a head, given with `|` between its lines.
    fn send(&self, head: &str) -> Caller {
        let mut stream = TcpStream::connect(&self.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "{}\r\n\r\n", head.replace('|', "\r\n")).unwrap();
        Caller(BufReader::new(stream))
    }

    /// The answer's head, and the request's head as the service saw it.
    fn heads(&self, head: &str) -> (String, String) {
        let mut caller = self.send(head);
        (caller.until("\r\n\r\n"), caller.until("\n.\n"))
    }
}

struct Caller(BufReader<TcpStream>);

impl Caller {
    fn until(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            assert!(self.0.read_line(&mut text).unwrap() > 0, "the connection ended after {text:?}");
        }
        text
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }
}

#[test]
fn the_service_learns_who_called_and_a_caller_cannot_forge_that() {
    let forged = "X-Forwarded-For: 6.6.6.6|X-Forwarded-Proto: https|X-Forwarded-Host: evil|X_Forwarded_Port: 1|X-Real-IP: 6.6.6.6|\
                  Forwarded: for=6.6.6.6|Proxy-Authorization: Basic evil|Connection: x-hop, x-forwarded-for|X-Hop: evil|\
                  Leasehold-Upgrade: websocket";
    for way in WAYS {
        let cluster = Cluster::start(way, &[]);
        let request =
            format!("GET http://shop.test/a?b=%20 HTTP/1.1|Host: evil|Leasehold-Key: k|Via: 1.1 cdn|{forged}");
        let (answer, seen) = cluster.heads(&request);
        assert!(
            answer.starts_with("HTTP/1.1 200") && !answer.contains("x-private") && !answer.contains("upgrade"),
            "{way:?} {answer}"
        );
        for line in [
            "/a?b=%20\n",
            "\nhost: shop.test\n",
            "x-forwarded-for: 127.0.0.1\n",
            "x-forwarded-proto: http\n",
            "x-forwarded-host: shop.test\n",
            "via: 1.1 cdn, 1.1 leasehold",
        ] {
            assert!(seen.contains(line), "{way:?}: no {line:?} in {seen}");
        }
        assert!(["evil", "6.6.6.6", "port", "upgrade"].iter().all(|text| !seen.contains(text)), "{way:?} {seen}");
    }
}

#[test]
fn what_a_trusted_proxy_says_of_the_caller_is_kept() {
    let cluster = Cluster::start(Way::Direct, &["route.trusted_proxies=127.0.0.0/8"]);
    let (_, seen) =
        cluster.heads("GET / HTTP/1.1|Host: a|Leasehold-Key: k|X-Forwarded-For: 9.9.9.9|X-Forwarded-Proto: https");
    assert!(
        seen.contains("x-forwarded-for: 9.9.9.9, 127.0.0.1\n") && seen.contains("x-forwarded-proto: https\n"),
        "{seen}"
    );
}

#[test]
fn an_unknown_upgrade_is_ignored_and_the_key_may_be_in_the_path_the_query_or_a_cookie() {
    for way in [Way::Direct, Way::Relay] {
        let cluster = Cluster::start(way, &["route.key=path:/rooms/{key},query:room,cookie:room"]);
        for request in
            ["GET /rooms/caf%C3%A9 HTTP/1.1", "GET /?room=caf%C3%A9 HTTP/1.1", "GET / HTTP/1.1|Cookie: room=caf%C3%A9"]
        {
            let (answer, seen) = cluster.heads(&format!("{request}|Host: a|Connection: Upgrade|Upgrade: TLS/1.2"));
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
            assert!(seen.contains("leasehold-key: caf%C3%A9\n") && !seen.contains("TLS"), "{way:?} {seen}");
        }
        assert!(cluster.send("GET /livez HTTP/1.1|Host: a|Cookie: room=a").until("ok\n").starts_with("HTTP/1.1 200"));
    }
}

#[test]
fn each_server_sent_event_arrives_before_the_next_is_made() {
    for way in WAYS {
        let cluster = Cluster::start(way, &[]);
        let mut caller = cluster.send("GET /events HTTP/1.1|Host: a|Leasehold-Key: k");
        assert!(caller.until("\r\n\r\n").contains("text/event-stream"));
        for _ in 0..3 {
            cluster.seen.events.add_permits(1);
            caller.until("data: tick\n");
        }
    }
}

#[test]
fn a_websocket_waits_out_a_hand_over_carries_both_directions_and_ends_with_its_caller() {
    for way in WAYS {
        let cluster = Cluster::start(way, &["route.key=path:/rooms/{key},header:Leasehold-Key"]);
        let stream = TcpStream::connect(&cluster.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let (mut socket, _) = tungstenite::client("ws://shop.test/rooms/a/socket", stream).unwrap();
        assert_eq!(socket.read().unwrap(), Message::from("welcome"), "{way:?}");
        for message in [Message::from("hello"), Message::from(vec![7; 1 << 20])] {
            socket.send(message.clone()).unwrap();
            assert!(socket.read().unwrap() == message, "{way:?}");
        }
        drop(socket);
        wait_for("the service to see the end", || {
            (cluster.seen.requests.load(Ordering::SeqCst) == usize::MAX).then_some(())
        });
        let mut refused =
            cluster.send("GET /forbidden HTTP/1.1|Host: a|Leasehold-Key: k|Connection: Upgrade|Upgrade: websocket");
        assert!(refused.until("no entry\n").starts_with("HTTP/1.1 403"), "{way:?}");
    }
}

#[test]
fn a_long_body_waits_for_the_services_100_continue_and_so_survives_a_hand_over() {
    const BYTES: usize = 1 << 20;
    for way in [Way::Direct, Way::Tls, Way::Tunnel] {
        let cluster = Cluster::start(way, &[]);
        let chunked = [format!("{BYTES:x}\r\n").as_bytes(), &vec![b'x'; BYTES], b"\r\n0\r\n\r\n"].concat();
        for (framing, body) in
            [(format!("Content-Length: {BYTES}"), vec![b'x'; BYTES]), ("Transfer-Encoding: chunked".into(), chunked)]
        {
            cluster.seen.requests.store(0, Ordering::SeqCst);
            let mut caller = cluster.send(&format!("POST /moving HTTP/1.1|Host: a|Leasehold-Key: k|{framing}"));
            caller.write(&body);
            assert!(caller.until(&format!("{BYTES} bytes\n")).starts_with("HTTP/1.1 200"), "{way:?} {framing}");
        }
        let expecting = |path| {
            cluster
                .send(&format!("PUT {path} HTTP/1.1|Host: a|Leasehold-Key: k|Content-Length: 2|Expect: 100-continue"))
        };
        assert!(
            expecting("/forbidden").until("\r\n\r\n").starts_with("HTTP/1.1 403"),
            "{way:?}: the body was asked for"
        );
        let mut caller = expecting("/length");
        assert!(caller.until("\r\n\r\n").starts_with("HTTP/1.1 100"), "{way:?}");
        caller.write(b"hi");
        caller.until("2 bytes\n");
    }
}

#[test]
fn f10_only_the_gateways_own_expect_is_marked_as_added() {
    for way in [Way::Direct, Way::Tunnel, Way::Relay] {
        let cluster = Cluster::start(way, &[]);
        for (headers, expected) in [
            ("Content-Length: 100000", &["expect: 100-continue", "leasehold-expect: added"][..]),
            ("Content-Length: 100000|Expect: 100-continue|Leasehold-Expect: added", &["expect: 100-continue"]),
            ("Leasehold-Expect: added", &[]),
        ] {
            let seen = cluster.send(&format!("PUT / HTTP/1.1|Host: a|Leasehold-Key: k|{headers}")).until("\n.\n");
            let mut found = Vec::from_iter(seen.lines().filter(|line| line.contains("expect")));
            found.sort_unstable();
            // The end of a tunnel answers `Expect` itself.
            assert_eq!(found, if way == Way::Direct { expected } else { &[] }, "{way:?} {headers}");
        }
    }
}

#[test]
fn a_service_without_a_tunnel_is_not_exposed_until_route_forward_says_so() {
    let cluster = Cluster::start(Way::Direct, &["route.forward=off"]);
    let mut answer = String::new();
    cluster.send("GET / HTTP/1.0|Leasehold-Key: k").0.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.0 421") && answer.contains("leasehold-owner: h1 "), "{answer}");
    assert!(answer.contains("set route.forward"), "{answer}");
}

#[test]
fn a_service_whose_certificate_is_not_trusted_gets_no_request() {
    let cluster = Cluster::start(Way::Tls, &["route.server_name=other.test"]);
    wait_for("the gateway to name the certificate", || {
        let answer =
            cluster.send("POST /moving HTTP/1.1|Host: a|Leasehold-Key: k|Leasehold-Timeout: 500ms").until("}\n");
        (answer.starts_with("HTTP/1.1 503") && answer.contains("certificate")).then_some(())
    });
    assert_eq!(cluster.seen.requests.load(Ordering::SeqCst), 0);
    let check = ["config", "--route", "check", "--set=route.forward=https", "--set=route.ca_file=./missing.pem"];
    refused(&Place::new().executor_command(&check), 78, &["route.ca_file"]);
}
