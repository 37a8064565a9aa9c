//! G14 as a peer sees it that reads the frames byte by byte.

use super::network::{Network, within};
use futures::StreamExt;
use leasehold_rpc::tunnel::{Serves, Tunnel};
use std::collections::BTreeMap;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::Instant;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const MAX_CONCURRENT_STREAMS: u32 = 3;
const INITIAL_WINDOW_SIZE: u32 = 4;

fn number(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte))
}

/// Answers two pings and then none. Checks windows and times, and returns the peer's settings.
async fn check_frames(mut io: DuplexStream) -> BTreeMap<u32, u32> {
    let (began, mut head) = (Instant::now(), [0; 9]);
    let (mut settings, mut window, mut pings) = (BTreeMap::new(), 65_535, Vec::new());
    io.write_all(&[0, 0, 0, SETTINGS, 0, 0, 0, 0, 0]).await.unwrap();
    while within(100, io.read_exact(&mut head)).await.is_ok() {
        let mut payload = vec![0; number(&head[..3]) as usize];
        io.read_exact(&mut payload).await.unwrap();
        match head[3] {
            SETTINGS => settings.extend(payload.chunks(6).map(|pair| (number(&pair[..2]), number(&pair[2..])))),
            WINDOW_UPDATE => window += number(&payload),
            PING => pings.push(began.elapsed().as_secs()),
            other => panic!("a frame of type {other} on an idle tunnel"),
        }
        if head[3] == PING && pings.len() <= 2 {
            head[4] = ACK;
            io.write_all(&[&head[..], &payload].concat()).await.unwrap();
        }
    }
    assert_eq!((settings[&INITIAL_WINDOW_SIZE], window), (256 * 1024, 64 * 1024 * 1024));
    assert_eq!((pings, began.elapsed().as_secs()), (vec![15, 30, 45], 60));
    settings
}

#[tokio::test(start_paused = true)]
async fn g14_the_gateway_announces_its_windows_pings_every_15_seconds_and_ends_after_two_silent_intervals() {
    let (gateway, mut io) = duplex(4096);
    let _tunnel = Tunnel::start(gateway, Serves::Agents, Default::default()).await.unwrap();
    let mut preface = [0; 24];
    io.read_exact(&mut preface).await.unwrap();
    assert_eq!(&preface, PREFACE);
    check_frames(io).await;
}

#[tokio::test(start_paused = true)]
async fn g14_the_executor_sends_one_upgrade_request_and_then_the_same_windows_and_pings() {
    let network = Network::default();
    let mut connections = network.listen("g:1");
    let _executor = network.start_executor(&["g:1"]);
    let (mut io, mut request) = (connections.next().await.unwrap(), String::new());
    while !request.ends_with("\r\n\r\n") {
        request.push(io.read_u8().await.unwrap().into());
    }
    let upgrade = "upgrade: leasehold-tunnel/1\r\n";
    let secret = format!("leasehold-tunnel-secret: {}\r\n", "01".repeat(32));
    for line in ["GET /v1/tunnel HTTP/1.1\r\n", upgrade, "leasehold-tunnel-number: 1\r\n", &secret] {
        assert!(request.contains(line), "{request}");
    }
    let answer = format!("HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\n{upgrade}\r\n");
    io.write_all(&[answer.as_bytes(), PREFACE].concat()).await.unwrap();
    assert_eq!(check_frames(io).await[&MAX_CONCURRENT_STREAMS], 257, "256 calls and the request to move");
}
