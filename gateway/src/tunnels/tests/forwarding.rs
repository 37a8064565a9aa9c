//! Requests with `Leasehold-Key`. The service has its tunnel at `g1`, so `g2` relays.

use super::manager::address;
use super::world::{Fault, SECOND, World, life, settle};
use crate::forward::{Forwarder, Parts};
use crate::router::Router;
use crate::tunnels::Tunnels;
use axum::body::Bytes;
use axum::http::{HeaderMap, Request, Response, StatusCode, Uri, request};
use axum::response::IntoResponse;
use axum::routing::any;
use futures::channel::mpsc;
use futures::future::join_all;
use futures::{FutureExt, SinkExt};
use http_body_util::BodyExt;
use leasehold_rpc::security::rules::Role;
use leasehold_rpc::security::{Security, SecuritySettings};
use leasehold_rpc::server::{Access, Peer};
use leasehold_rpc::tunnel::{Body, TunnelClient, TunnelService};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const KIB: usize = 1024;

fn forwarder(world: &World, host: &str, router: Router) -> Arc<Forwarder> {
    let (dialer, access) = (world.dialer(host), Access::new(Role::Gateway, &world.security));
    let (settings, deadline) = (Default::default(), 30 * SECOND);
    Forwarder::new(Parts {
        router,
        dialer,
        services: None,
        access,
        settings,
        deadline,
        limit: 64,
        stop: std::future::pending().boxed(),
        unit: None,
    })
}

struct Gateway {
    tunnels: Tunnels,
    forwarder: Arc<Forwarder>,
}

impl Gateway {
    async fn start(world: &World, host: &'static str) -> Self {
        let tunnels = world.gateway(host).await;
        let forwarder = forwarder(world, host, tunnels.router().clone());
        tunnels.set_forwarder(Arc::clone(&forwarder));
        Self { tunnels, forwarder }
    }

    async fn send(&self, request: request::Builder, body: impl Into<axum::body::Body>) -> Response<Body> {
        let mut request = request.body(Body::new(body.into())).unwrap();
        request.headers_mut().entry("leasehold-key").or_insert("caf%C3%A9".parse().unwrap());
        self.forwarder.answer(&Peer::default(), request).await
    }

    /// The status and the body.
    async fn ask(&self, request: request::Builder, body: &str) -> String {
        let (head, body) = self.send(request, body.to_owned()).await.into_parts();
        format!("{} {}", head.status.as_u16(), String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()))
    }
}

/// Returns the count of the requests that reach the service.
async fn start(world: &World) -> ([Gateway; 2], Arc<AtomicUsize>) {
    let gateways = [Gateway::start(world, "g1").await, Gateway::start(world, "g2").await];
    let arrived = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&arrived);
    let counted = move |uri: Uri, body: Bytes| async move {
        match (uri.path(), counter.fetch_add(1, Ordering::SeqCst)) {
            ("/moving", 0) => (StatusCode::MISDIRECTED_REQUEST, [("leasehold-shard", "0")]).into_response(),
            ("/moving", 1) => (StatusCode::SERVICE_UNAVAILABLE, [("leasehold-shard", "0")]).into_response(),
            ("/patient", ..10) => {
                sleep(SECOND).await;
                (StatusCode::SERVICE_UNAVAILABLE, [("leasehold-shard", "0")]).into_response()
            }
            ("/broken", _) => {
                (StatusCode::SERVICE_UNAVAILABLE, [("leasehold-gateway-error", "UNREACHABLE")]).into_response()
            }
            ("/header", _) => [("large", "x".repeat(uri.query().unwrap().parse().unwrap()))].into_response(),
            ("/slow", _) => sleep(SECOND).map(IntoResponse::into_response).await,
            ("/hangs-once", 0) | ("/hangs", _) => std::future::pending().await,
            _ => body.into_response(),
        }
    };
    let echo = async |uri: Uri, headers: HeaderMap, body: axum::body::Body| (headers, [("uri", uri.to_string())], body);
    let large = any(Bytes::from(vec![0; KIB * KIB]));
    let routes = axum::Router::new().route("/echo", any(echo)).route("/large", large).fallback(counted);
    world.register(0);
    let client = TunnelClient::new(world.dialer("e0"), [address("g1")], 1);
    tokio::spawn(async move {
        let (_alive, lives) = watch::channel(Some(life(0)));
        client.run(lives, TunnelService::http(routes)).await;
    });
    sleep(SECOND).await;
    (gateways, arrived)
}

#[tokio::test(start_paused = true)]
async fn a_request_arrives_as_it_was_sent_and_both_bodies_are_streamed() {
    for gateway in &start(&World::default()).await.0 {
        let (mut upload, body) = mpsc::channel::<std::io::Result<&str>>(1);
        let request = Request::put("http://shop.test/echo?a=%20").header("user-agent", "curl");
        let (head, mut body) = gateway.send(request, axum::body::Body::from_stream(body)).await.into_parts();
        let mut headers: Vec<_> =
            head.headers.iter().map(|(name, it)| format!("{name} {}", it.to_str().unwrap())).collect();
        headers.sort();
        headers.retain(|header| !header.starts_with("via 1.1 leasehold"));
        let sent = ["host shop.test", "leasehold-key caf%C3%A9", "uri /echo?a=%20", "user-agent curl"];
        let added = ["x-forwarded-for unknown", "x-forwarded-host shop.test", "x-forwarded-proto http"];
        assert_eq!(headers, [&sent[..], &added].concat());
        for part in ["one", "two"] {
            upload.send(Ok(part)).await.unwrap();
            let mut echoed = Vec::new();
            while echoed.len() < part.len() {
                echoed.extend(timeout(SECOND, body.frame()).await.unwrap().unwrap().unwrap().into_data().unwrap());
            }
            assert_eq!(echoed, part.as_bytes());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_is_waited_out_with_up_to_64_kib_of_body_and_a_services_own_503_is_not() {
    let (gateways, arrived) = start(&World::default()).await;
    let (kept, too_long) = ("x".repeat(64 * KIB), "x".repeat(64 * KIB + 1));
    for gateway in &gateways {
        for (path, body, answer, attempts) in [
            ("/moving", &*kept, &*format!("200 {kept}"), 3),
            ("/moving", &too_long, "503", 1),
            ("/broken", "", "503", 1),
        ] {
            assert!(gateway.ask(Request::post(path), body).await.starts_with(answer), "{path} {}", body.len());
            assert_eq!(arrived.swap(0, Ordering::SeqCst), attempts);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_that_took_long_is_repeated_without_a_further_pause() {
    let ([g1, _g2], _) = start(&World::default()).await;
    assert_eq!(timeout(10 * SECOND + SECOND / 10, g1.ask(Request::post("/patient"), "")).await.unwrap(), "200 ");
}

#[tokio::test(start_paused = true)]
async fn after_a_broken_tunnel_only_idempotent_and_unsent_requests_are_repeated() {
    let world = World::default();
    let (gateways, arrived) = start(&world).await;
    for gateway in &gateways {
        for (request, answer, attempts) in [
            (Request::post("/hangs-once"), "\"may_have_run\":true", 1),
            (Request::post("/hangs-once").header("idempotency-key", "k"), "200 body", 2),
            (Request::get("/hangs-once"), "200 body", 2),
        ] {
            let (sent, unsent) = tokio::join!(gateway.ask(request, "body"), async {
                settle().await;
                world.fault("e0", "g1", Fault::Reset);
                settle().await;
                world.heal();
                gateway.ask(Request::post("/echo"), "later").await
            });
            assert!(sent.contains(answer), "{sent}");
            assert_eq!((&*unsent, arrived.swap(0, Ordering::SeqCst)), ("200 later", attempts));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn g10_a_forwarded_request_is_not_forwarded_again() {
    let ([_g1, g2], arrived) = start(&World::default()).await;
    let answer = g2.ask(Request::get("/").header("leasehold-executor", life(0).executor.to_string()), "").await;
    assert!(answer.contains("UNREACHABLE") && arrived.load(Ordering::SeqCst) == 0, "{answer}");
}

#[tokio::test(start_paused = true)]
async fn case_57_unread_answers_end_after_a_minute_and_block_no_relay() {
    let ([g1, g2], _) = start(&World::default()).await;
    let unread = join_all((0..64).map(|_| g2.send(Request::get("/large"), ()))).await;
    sleep(59 * SECOND).await;
    assert_eq!(timeout(SECOND / 20, g2.ask(Request::post("/"), "small")).await.unwrap(), "200 small");
    settle().await;
    assert_eq!(g1.tunnels.metric("open_calls"), 64);
    sleep(2 * SECOND).await;
    assert_eq!(g1.tunnels.metric("open_calls"), 0);
    for answer in unread {
        assert!(answer.into_body().collect().await.is_err(), "a cut answer must not look complete");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_are_bounded_in_number_and_time() {
    let ([g1, _g2], _) = start(&World::default()).await;
    let requests = (0..65).map(|_| g1.ask(Request::post("/hangs").header("leasehold-timeout", "1s"), ""));
    let answers = timeout(2 * SECOND, join_all(requests)).await.unwrap();
    let count = |reason| answers.iter().filter(|answer| answer.contains(reason)).count();
    assert_eq!((count("OUTCOME_UNKNOWN"), count("OVERLOADED")), (64, 1));
}

#[tokio::test(start_paused = true)]
async fn bad_requests_are_named_and_none_reaches_an_executor_of_agents() {
    let world = World::default();
    let gateway = Gateway::start(&world, "g1").await;
    world.executor(0, &["g1"]).await;
    for (request, named) in [
        (Request::get("/").header("leasehold-key", "%FF"), "leasehold-key"),
        (Request::get("/").header("leasehold-key", "").header("leasehold-key", "a"), "leasehold-key"),
        (Request::get("/").header("host", "a").header("host", "b"), "host"),
        (Request::post("/").header("transfer-encoding", "gzip, chunked"), "transfer-encoding"),
        (Request::get("/").header("via", ["1.1 leasehold"; 8].join(", ")), "a loop"),
        (Request::connect("shop.test:80"), "CONNECT"),
        (Request::post("/leasehold.v1.ExecutorService/Inspect"), "the owner runs agents"),
    ] {
        let answer = gateway.ask(request, "").await;
        assert!(answer.starts_with('4') && answer.contains(named), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_for_a_vanished_gateway_are_known_not_to_have_run() {
    let world = World::default();
    let ([_g1, g2], _) = start(&world).await;
    world.fault("g2", "g1", Fault::Drop);
    for answer in join_all((0..48).map(|_| g2.ask(Request::post("/"), ""))).await {
        assert!(answer.starts_with("503") && answer.contains("\"may_have_run\":false"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn large_headers_pass_or_are_refused_and_cut_no_other_request() {
    let ([g1, g2], _) = start(&World::default()).await;
    let sending = |byte, kib| Request::post("/").header("large", vec![byte; kib * KIB]);
    let getting = |kib| Request::post(format!("/header?{}", kib * KIB));
    let rows = [
        (&g2, sending(b'x', 70), 431),
        (&g2, sending(b'x', 64), 431),
        (&g2, Request::post(format!("/{}", "x".repeat(63 * KIB + 512))), 431),
        (&g1, sending(b'x', 300), 431),
        // Compression makes this byte more than three times as long.
        (&g2, sending(0xf9, 15), 200),
        (&g2, sending(0xf9, 63), 200),
        (&g1, sending(0xf9, 127), 200),
        (&g2, getting(127), 200),
        (&g2, getting(3000), 500),
    ];
    for (row, (gateway, request, status)) in rows.into_iter().enumerate() {
        let (other, large) = tokio::join!(g2.ask(Request::post("/slow"), ""), async {
            settle().await;
            gateway.send(request, ()).await.status()
        });
        assert_eq!((&*other, large.as_u16()), ("200 ", status), "row {row}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_is_not_blamed_when_one_gateway_refuses_another() {
    let folder = tempfile::tempdir().unwrap();
    let secured = |token: &str| {
        let mut settings = SecuritySettings::default();
        std::fs::write(settings.caller_token_file.insert(folder.path().join(token)), token).unwrap();
        Security::load(&settings).unwrap()
    };
    let mut world = World::default();
    world.security = secured("the-shared-caller-token");
    let _gateways = start(&world).await;
    for (token, status) in [("the-shared-caller-token", 200), ("another-caller-token", 503)] {
        world.security = secured(token);
        let front = forwarder(&world, "front", world.router("front").await);
        let request = Request::get("/").header("leasehold-key", "a").header("authorization", format!("Bearer {token}"));
        assert_eq!(front.answer(&Peer::default(), request.body(Body::empty()).unwrap()).await.status(), status);
    }
}

#[tokio::test(start_paused = true)]
async fn the_tunnel_port_frees_a_stream_that_is_reset_while_both_its_bodies_wait() {
    let world = World::default();
    let _gateways = start(&world).await;
    let io = world.connect("caller", address("g1")).unwrap();
    let (mut client, connection) =
        h2::client::Builder::new().initial_window_size(1).handshake::<_, Bytes>(io).await.unwrap();
    tokio::spawn(connection);
    settle().await;
    for _ in 0..=client.current_max_send_streams() {
        let (answer, mut upload) = client.send_request(Request::post("http://g1/").body(()).unwrap(), false).unwrap();
        let _unread = answer.await.unwrap();
        settle().await;
        upload.send_reset(h2::Reason::CANCEL);
    }
}
