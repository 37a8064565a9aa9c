//! One log line for each forwarded request. It has no header, query or key, because those may be secrets.

use super::key::Sources;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use leasehold_model::forwarding::Settings;
use leasehold_model::message::Owner;
use leasehold_model::{ExecutorName, ShardId};
use leasehold_rpc::server::Peer;
use std::net::IpAddr;
use tokio::time::Instant;

/// The status of a request whose connection closed before its answer, as nginx logs it.
const CLOSED: u16 = 499;

/// What became of one request. It is logged when this is dropped. Empty unless `route.access_log` is on.
pub(super) struct Visit(Option<Box<Line>>);

struct Line {
    began: Instant,
    caller: Option<IpAddr>,
    method: Method,
    path: String,
    shard: Option<ShardId>,
    owner: Option<ExecutorName>,
    attempts: u32,
    status: u16,
    bytes: u64,
    error: Option<&'static str>,
}

impl Visit {
    pub(super) fn begin(settings: &Settings, peer: &Peer, head: &Parts) -> Self {
        Self(settings.access_log.then(|| {
            Box::new(Line {
                began: Instant::now(),
                caller: peer.host(),
                method: head.method.clone(),
                path: Sources::of(settings).path_without_key(&head.uri, &head.headers),
                shard: None,
                owner: None,
                attempts: 0,
                status: CLOSED,
                bytes: 0,
                error: None,
            })
        }))
    }

    pub(super) fn located(&mut self, shard: Option<ShardId>) {
        self.note(|line| line.shard = shard);
    }

    pub(super) fn attempted(&mut self, owner: &Owner) {
        self.note(|line| (line.owner, line.attempts) = (Some(owner.name.clone()), line.attempts + 1));
    }

    pub(super) fn answered(&mut self, status: StatusCode) {
        self.note(|line| line.status = status.as_u16());
    }

    pub(super) fn passed_on(&mut self, bytes: usize) {
        self.note(|line| line.bytes += bytes as u64);
    }

    /// The first reason counts.
    pub(super) fn failed(&mut self, reason: &'static str) {
        self.note(|line| line.error = line.error.or(Some(reason)));
    }

    fn note(&mut self, change: impl FnOnce(&mut Line)) {
        if let Some(line) = &mut self.0 {
            change(line);
        }
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        tracing::info!(
            target: "leasehold::access",
            caller = self.caller.map(display),
            method = %self.method,
            path = self.path,
            status = self.status,
            bytes = self.bytes,
            shard = self.shard.map(|shard| shard.0),
            owner = self.owner.as_ref().map(display),
            attempts = self.attempts,
            elapsed_ms = self.began.elapsed().as_micros() as f64 / 1000.0,
            error = self.error,
            "request"
        );
    }
}
