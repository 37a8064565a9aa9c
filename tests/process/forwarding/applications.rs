//! What whole applications need of a gateway: requests without a key, browsers, a log, and connections that end well.

use super::*;
use rustix::process::Signal;
use serde_json::{Value, json};

type Socket = tungstenite::WebSocket<TcpStream>;

impl Cluster {
    /// The one that callers use.
    fn gateway(&mut self) -> &mut Process {
        self.processes.last_mut().unwrap()
    }

    fn websocket(&self) -> Socket {
        let stream = TcpStream::connect(&self.http).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let (mut socket, _) = tungstenite::client("ws://shop.test/rooms/a/socket", stream).unwrap();
        assert_eq!(socket.read().unwrap(), Message::from("welcome"));
        socket
    }

    fn head(&self, request: &str) -> String {
        self.send(request).until("\r\n\r\n")
    }
}

const BY_PATH: &str = "route.key=path:/rooms/{key},header:Leasehold-Key";

fn close_code(mut socket: Socket) -> u16 {
    let Message::Close(Some(frame)) = socket.read().unwrap() else { panic!("no close frame") };
    frame.code.into()
}

#[test]
fn f8_requests_without_a_key_reach_the_service_and_the_gateways_routes_have_their_own_port() {
    for way in [Way::Direct, Way::Tunnel, Way::Relay] {
        let mut cluster = Cluster::start(way, &["route.keyless=any"]);
        for request in ["POST /login", "OPTIONS /rooms", "GET /metrics", "GET /v1/where/a"] {
            let (answer, seen) = cluster.heads(&format!("{request} HTTP/1.1|Host: a"));
            assert!(answer.starts_with("HTTP/1.1 200") && !seen.contains("leasehold-key"), "{way:?} {answer} {seen}");
            assert!(seen.contains(&format!("leasehold-member: {}", cluster.service.id())), "{way:?} {seen}");
        }
        cluster.http = cluster.gateway().logged("routing", "api");
        cluster.send("GET /readyz HTTP/1.1|Host: a").until("\nready\n");
    }
}

#[test]
fn pages_of_configured_origins_can_read_the_gateways_errors_and_nothing_else() {
    let cluster = Cluster::start(Way::Direct, &[BY_PATH, "route.cors_origins=https://app.test"]);
    let preflight = "|Access-Control-Request-Method: PUT|Access-Control-Request-Headers: leasehold-key";
    for (request, origin, more, status, readable) in [
        ("GET /rooms/%FF", "app", "", 400, true),
        ("GET /no-key", "app", "", 404, true),
        ("OPTIONS /no-key", "app", preflight, 204, true),
        ("OPTIONS /no-key", "other", preflight, 404, false),
        ("OPTIONS /v1/agents/a/b", "app", preflight, 405, false),
        ("GET /forbidden", "app", "|Leasehold-Key: k", 403, false),
        ("GET /metrics", "app", "", 200, false),
    ] {
        let head = cluster.head(&format!("{request} HTTP/1.1|Host: a|Origin: https://{origin}.test{more}"));
        assert!(head.starts_with(&format!("HTTP/1.1 {status}")), "{request}: {head}");
        assert_eq!(head.contains("access-control-allow-origin: https://"), readable, "{request}: {head}");
        assert_eq!(head.contains("access-control-allow-headers: leasehold-key"), status == 204, "{request}: {head}");
    }
}

#[test]
fn the_access_log_is_off_by_default_and_has_shard_owner_attempts_and_time_but_no_secrets() {
    let logged = |settings: &[&str]| {
        let mut cluster = Cluster::start(Way::Direct, settings);
        cluster.heads("GET /rooms/secret/a?token=secret HTTP/1.1|Host: a|Cookie: a=secret|Authorization: secret");
        cluster.send("POST /moving HTTP/1.1|Host: a|Leasehold-Key: secret").until("bytes\n");
        cluster.head("GET /events HTTP/1.1|Host: a|Leasehold-Key: secret");
        cluster.gateway().terminate();
        cluster.gateway().ended();
        let lines =
            Vec::from_iter(cluster.gateway().log().lines().filter_map(|it| serde_json::from_str::<Value>(it).ok()));
        Vec::from_iter(lines.into_iter().filter(|line| line["message"] == "request"))
    };
    assert!(logged(&[BY_PATH]).is_empty());
    let lines = logged(&[BY_PATH, "route.access_log=true"]);
    assert!(!json!(lines).to_string().contains("secret") && lines[0]["path"] == "/rooms/{key}/a", "{lines:?}");
    let fields = ["method", "status", "bytes", "shard", "owner", "attempts"].map(|field| &lines[1][field]);
    assert_eq!(json!(fields), json!(["POST", 200, 8, 0, "h1", 3]));
    assert!(lines[1]["elapsed_ms"].as_f64().unwrap() > 0.0);
    assert_eq!(json!([lines[1]["error"], lines[2]["error"]]), json!([null, "CLOSED"]));
}

#[test]
fn f4_probes_answer_when_websockets_fill_the_gateway_and_other_requests_are_refused_at_once() {
    let cluster = Cluster::start(Way::Direct, &[BY_PATH, "limits.connections=2"]);
    let sockets = [cluster.websocket(), cluster.websocket()];
    assert!(cluster.head("GET /rooms/a HTTP/1.0|Leasehold-Timeout: 100ms").starts_with("HTTP/1.0 429"));
    let callers = Vec::from_iter((0..300).map(|_| cluster.send("GET /rooms/a HTTP/1.0")));
    for probe in ["livez", "readyz", "metrics"] {
        assert!(cluster.head(&format!("GET /{probe} HTTP/1.1|Host: a")).starts_with("HTTP/1.1 200"));
    }
    callers.iter().for_each(|caller| caller.0.get_ref().set_nonblocking(true).unwrap());
    let (mut callers, mut statuses) = (callers, std::collections::BTreeSet::new());
    wait_for("every answer", || {
        let mut start = [0; 12];
        callers.retain_mut(|caller| caller.0.read_exact(&mut start).map(|()| statuses.insert(start)).is_err());
        callers.is_empty().then_some(())
    });
    assert_eq!(statuses, [*b"HTTP/1.0 429"].into());

    drop(sockets);
    wait_for("a free place", || cluster.head("GET /rooms/a HTTP/1.0").starts_with("HTTP/1.0 200").then_some(()));
}

#[test]
fn f6_the_websockets_and_streams_of_a_failed_owner_are_closed() {
    for way in [Way::Direct, Way::Tunnel, Way::Relay] {
        let cluster = Cluster::start(way, &[BY_PATH]);
        let (socket, mut events) = (cluster.websocket(), cluster.send("GET /events HTTP/1.1|Host: a|Leasehold-Key: k"));
        events.until("\r\n\r\n");
        cluster.service.failed("its worker hangs");
        assert_eq!(close_code(socket), 1012, "{way:?}");
        assert_eq!(events.0.read(&mut [0]).unwrap(), 0, "{way:?}: the stream has no clean end");
    }
}

#[test]
fn f6_an_answer_goes_on_after_its_owner_has_left_in_order() {
    let cluster = Cluster::start(Way::Direct, &[]);
    let mut events = cluster.send("GET /events HTTP/1.1|Host: a|Leasehold-Key: k");
    events.until("\r\n\r\n");
    cluster.runtime.block_on(cluster.service.leave()).unwrap();
    wait_for("the gateway to know", || {
        cluster
            .head("GET / HTTP/1.1|Host: a|Leasehold-Key: k|Leasehold-Timeout: 200ms")
            .contains("UNASSIGNED")
            .then_some(())
    });
    cluster.seen.events.add_permits(1);
    events.until("data: tick\n");
}

#[test]
fn a_stopping_gateway_closes_its_websockets_with_1012() {
    for way in [Way::Direct, Way::Tunnel] {
        let mut cluster = Cluster::start(way, &[BY_PATH]);
        let socket = cluster.websocket();
        cluster.gateway().signal(Signal::TERM);
        assert_eq!(close_code(socket), 1012, "{way:?}");
        assert!(cluster.gateway().ended().success() && !cluster.gateway().log().contains("outlasted"), "{way:?}");
    }
}
