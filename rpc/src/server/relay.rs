//! Relays gRPC calls: a gateway passes them down a tunnel without decoding their messages.

use super::agent::{caller_waits, meant};
use super::{Access, Peer};
use crate::bounds::{MAX_MESSAGE, MEANT};
use crate::status;
use crate::tunnel::Tunnel;
use http_body::Body as _;
use http_body_util::{BodyExt, Limited};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::{ExecutorId, InvalidValue};
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::metadata::MetadataMap;

/// The methods that are relayed. `AssignShards` is never relayed. It carries the hash of the lease key as proof that a
/// manager sent it, and a gateway could replay that hash.
const METHODS: [&str; 4] = [
    "/leasehold.v1.AgentService/Invoke",
    "/leasehold.v1.AgentService/Delete",
    "/leasehold.v1.ExecutorService/Inspect",
    "/leasehold.v1.ExecutorService/ListAgents",
];
/// The headers that are passed on. Credentials are not among them.
const HEADERS: [&str; 6] = ["content-type", "te", "grpc-timeout", "grpc-encoding", "grpc-accept-encoding", MEANT];
/// How long a call may take if its caller names no timeout.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);
/// Bytes of gRPC framing before a message.
const FRAME_HEADER: usize = 5;

/// An admitted call for an executor behind a tunnel.
#[derive(Debug)]
pub struct RelayedCall {
    /// The id of the executor that the call is for.
    pub executor: ExecutorId,
    within: Duration,
    request: Request<Body>,
}

impl RelayedCall {
    /// Checks a request. `from_gateway` says that it shows a valid peer credential, which replaces the caller token.
    ///
    /// # Errors
    /// The status to answer with. It does not depend on which executors exist.
    pub fn admit(mut request: Request<Body>, access: &Access, peer: &Peer, from_gateway: bool) -> Result<Self, Status> {
        let path = request.uri().path();
        let rule = match access.rule(path) {
            Some(rule) if METHODS.contains(&path) => rule,
            Some(_) | None => {
                return Err(status::refused(&Refusal::UnknownMethod { what: format!("{path} through a tunnel") }));
            }
        };
        let rule = access.at_tunnel_port(rule, from_gateway);
        access.check(path, rule, peer, request.headers()).map_err(status::denied)?;

        let mut headers = std::mem::take(request.headers_mut());
        let mut passed = HeaderMap::new();
        for name in HEADERS {
            if let Some(value) = headers.remove(name) {
                passed.insert(name, value);
            }
        }

        let metadata = MetadataMap::from_headers(passed);
        let within = caller_waits(&metadata).map_err(status::invalid)?.unwrap_or(DEFAULT_DEADLINE);
        let unnamed = || InvalidValue::new(MEANT, "", "an executor's id; other calls go to the gateway's listen.grpc");
        let executor = meant(&metadata).and_then(|meant| meant.ok_or_else(unnamed)).map_err(status::invalid)?;
        *request.headers_mut() = metadata.into_headers();
        Ok(Self { executor, within, request })
    }

    /// Sends the call once, and buffers the whole answer. Otherwise a caller that does not read its answer would keep
    /// using one of the tunnel's limited number of calls.
    ///
    /// # Errors
    /// The tunnel is full or closed, or the outcome is unknown.
    pub async fn pass(self, tunnel: &Tunnel) -> Result<Response<Body>, CallError> {
        let Self { executor, within, request } = self;
        let answer = async {
            let (head, body) = tunnel.send(request).await?.into_parts();
            if body.is_end_stream() {
                return Ok(Response::from_parts(head, Body::empty()));
            }
            match Limited::new(body, FRAME_HEADER + MAX_MESSAGE).collect().await {
                Ok(whole) => Ok(Response::from_parts(head, Body::new(whole))),
                Err(error) => Err(CallError::Unknown(format!("the answer of executor {executor} broke off: {error}"))),
            }
        };
        let late = |_| CallError::Unknown(format!("no answer from executor {executor} within {within:?}"));
        tokio::time::timeout(within, answer).await.map_err(late)?
    }
}
