//! The access log: one line for each forwarded request.
//!
//! A line leaves out the query, the key and the headers, because they may be secrets. From the headers it takes only
//! the caller's address and the request's id.

use super::head;
use super::key::Sources;
use axum::http::request::Parts;
use axum::http::{HeaderName, Method, StatusCode};
use leasehold_model::ShardId;
use leasehold_model::forwarding::Settings;
use leasehold_model::message::Owner;
use leasehold_rpc::server::Peer;
use std::net::IpAddr;
use tokio::time::Instant;

/// The status of a request whose connection closed before its answer, as nginx logs it.
const CLOSED: u16 = 499;
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The most bytes of a request's id that are logged.
const MAX_ID: usize = 200;

/// What a log line says to identify a request.
pub(super) struct Description {
    pub(super) caller: Option<IpAddr>,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) id: Option<String>,
}

impl Description {
    pub(super) fn of(settings: &Settings, peer: &Peer, head: &Parts) -> Self {
        let id = head.headers.get(REQUEST_ID).map(|id| &id.as_bytes()[..id.len().min(MAX_ID)]);
        Self {
            caller: peer.host().map(|host| head::caller_behind(host, &head.headers, settings)),
            method: head.method.clone(),
            path: Sources::of(settings).path_without_key(&head.uri, &head.headers),
            id: id.map(|id| String::from_utf8_lossy(id).into_owned()),
        }
    }
}

/// The record of one forwarded request, for the logs. With `route.access_log`, dropping it writes the log line.
#[derive(Default)]
pub(super) struct Visit {
    pub(super) shard: Option<ShardId>,
    /// The executor that the last attempt was for.
    pub(super) owner: Option<Owner>,
    /// The full error of the last attempt. It is set if the caller gets a shorter text, without names and addresses.
    pub(super) cause: Option<String>,
    /// `None` unless `route.access_log` is on.
    line: Option<Box<Line>>,
}

struct Line {
    began: Instant,
    request: Description,
    attempts: u32,
    status: u16,
    bytes: u64,
    error: Option<&'static str>,
}

impl Visit {
    pub(super) fn begin(settings: &Settings, peer: &Peer, head: &Parts) -> Self {
        let mut visit = Self::default();
        if settings.access_log {
            let request = Description::of(settings, peer, head);
            let line = Line { began: Instant::now(), request, attempts: 0, status: CLOSED, bytes: 0, error: None };
            visit.line = Some(Box::new(line));
        }
        visit
    }

    pub(super) fn attempted(&mut self, owner: &Owner) {
        self.owner = Some(owner.clone());
        self.cause = None;
        self.note(|line| line.attempts += 1);
    }

    pub(super) fn answered(&mut self, status: StatusCode) {
        self.note(|line| line.status = status.as_u16());
    }

    pub(super) fn passed_on(&mut self, bytes: usize) {
        self.note(|line| line.bytes += bytes as u64);
    }

    /// Records why the request failed. Only the first reason is kept.
    pub(super) fn failed(&mut self, reason: &'static str) {
        self.note(|line| line.error = line.error.or(Some(reason)));
    }

    fn note(&mut self, change: impl FnOnce(&mut Line)) {
        if let Some(line) = &mut self.line {
            change(line);
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let Some(line) = &self.line else { return };
        tracing::info!(
            target: "leasehold::access",
            caller = line.request.caller.map(display),
            method = %line.request.method,
            path = line.request.path,
            status = line.status,
            bytes = line.bytes,
            shard = self.shard.map(|shard| shard.0),
            owner = self.owner.as_ref().map(|owner| display(&owner.name)),
            attempts = line.attempts,
            elapsed_ms = line.began.elapsed().as_micros() as f64 / 1000.0,
            error = line.error,
            request_id = line.request.id,
            "request"
        );
    }
}
