//! Requests that pass nginx pass the gateway too (F10).

use super::*;
use rustix::process::Signal;
use std::process::Command;
use std::time::Duration;

#[test]
fn f10_a_form_without_a_length_gets_one_and_so_does_a_buffered_upload() {
    for (way, bytes, buffers) in [(Way::Direct, 7, false), (Way::Direct, 300_000, true), (Way::Relay, 300_000, true)] {
        let cluster = Cluster::start(way, &[&format!("route.buffer_uploads={buffers}")]);
        let chunks = format!("{bytes:x}|{}|0", "x".repeat(bytes));
        let post = |path, more| {
            cluster.send(&format!(
                "POST {path} HTTP/1.1|Host: a|Leasehold-Key: k|Transfer-Encoding: chunked{more}||{chunks}"
            ))
        };
        for more in ["", "|Expect: 100-continue"] {
            // A busy machine can hold up the end of a body for too long.
            let has_length = || post("/", more).until("\n.\n").contains(&format!("\ncontent-length: {bytes}\n"));
            wait_for(&format!("a length for {bytes} bytes, {way:?}{more}"), || has_length().then_some(()));
        }
        post("/length", "").until(&format!("{bytes} bytes\n"));
    }
}

#[test]
fn buffer_uploads_without_a_writable_folder_ends_the_start() {
    let (place, mut command) = (Place::new(), Command::new(crate::processes::executor_binary()));
    command.env("TMPDIR", place.path().join("missing"));
    let ports = ["--manager", &free_address(), "--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0"];
    let mut gateway = place.begin_as(command, &[&["route", "--set=route.buffer_uploads=true"][..], &ports].concat());
    assert_eq!(gateway.ended().code(), Some(78));
    assert!(gateway.log().contains("set TMPDIR"), "{}", gateway.log());
}

#[test]
fn f10_110_headers_and_20_kb_of_them_in_http_2_reach_the_service() {
    for way in [Way::Tunnel, Way::Relay] {
        let cluster = Cluster::start(way, &[]);
        let headers = Vec::from_iter((0..110).map(|number| format!("x-{number}: {}", "v".repeat(190))));
        for version in ["--http1.1", "--http2-prior-knowledge"] {
            let mut curl = Command::new("curl");
            curl.args([
                "-sS",
                "--noproxy",
                "*",
                version,
                "-H",
                "Leasehold-Key: k",
                &format!("http://{}/", cluster.http),
            ]);
            let output = curl.args(headers.iter().flat_map(|header| ["-H", header])).output().unwrap();
            let seen = String::from_utf8_lossy(&output.stdout);
            assert!(headers.iter().all(|header| seen.contains(header)), "{way:?} {version}: {output:?}");
        }
    }
}

#[test]
fn f10_unencoded_json_in_a_query_reaches_the_service_in_every_request_of_a_connection() {
    let cluster = Cluster::start(Way::Direct, &[]);
    let request = "POST /?q={\"a\":1} HTTP/1.1|Host: a|Leasehold-Key: k|Transfer-Encoding: chunked||1|\"|0";
    let mut caller = cluster.send(&[request; 3].join("||"));
    for _ in 0..3 {
        assert!(caller.until("\n.\n").contains("\n/?q={%22a%22:1}\n"));
    }
}

#[test]
fn f10_the_callers_connection_stays_open_after_a_body_with_a_length() {
    for way in [Way::Direct, Way::Tunnel, Way::Relay] {
        let cluster = Cluster::start(way, &[]);
        let mut caller = cluster.send("GET / HTTP/1.1|Host: a|Leasehold-Key: k");
        caller.until("\n.\n");
        for bytes in [2, 100_000, 3] {
            let head =
                format!("PUT /length HTTP/1.1\r\nHost: a\r\nLeasehold-Key: k\r\nContent-Length: {bytes}\r\n\r\n");
            caller.write((head + &"x".repeat(bytes)).as_bytes());
            let answer = caller.until(&format!("{bytes} bytes\n"));
            assert!(!answer.contains("connection: close"), "{way:?}: {answer}");
        }
    }
}

impl Cluster {
    /// Begins an upload, and then stops the gateway.
    fn stop_during_upload(&self) -> Caller {
        let mut caller =
            self.send("PUT /length HTTP/1.1|Host: a|Leasehold-Key: k|Content-Length: 2|Expect: 100-continue");
        caller.until("\r\n\r\n");
        caller.write(b"h");
        self.processes[1].signal(Signal::TERM);
        caller
    }
}

#[test]
fn f10_a_stopping_gateway_waits_for_a_paused_upload() {
    for way in [Way::Direct, Way::Tunnel] {
        let mut cluster = Cluster::start(way, &["route.stop_grace=10m"]);
        let mut caller = cluster.stop_during_upload();
        wait_for("the port to close", || TcpStream::connect(&cluster.http).err());
        // The pause must go on well after idle connections were closed.
        std::thread::sleep(Duration::from_millis(500));
        caller.write(b"i");
        caller.until("2 bytes\n");
        assert!(cluster.processes[1].ended().success(), "{way:?}");
    }
}

#[test]
fn f10_a_stopping_gateway_cuts_requests_after_route_stop_grace() {
    let mut cluster = Cluster::start(Way::Direct, &["route.stop_grace=2s"]);
    let _caller = cluster.stop_during_upload();
    let gateway = &mut cluster.processes[1];
    assert!(gateway.ended().success());
    assert_eq!(gateway.every("HTTP requests outlasted the grace; their connections are cut", "grace"), ["2s"]);
}
