//! Serves the tunnel port, the one behind `tunnels.address`.
//!
//! Executors open HTTP/1.1 connections to this port and upgrade them. An upgraded connection becomes a tunnel, or is
//! passed through to a manager. Other gateways use the port to relay gRPC calls and HTTP requests to the tunnels that
//! this gateway holds.

use super::{Shared, Stage, address, session};
use crate::early_answer;
use crate::forward::Forwarder;
use crate::problem::Problem;
use axum::http::{HeaderMap, Request, Response, StatusCode, header};
use axum::response::IntoResponse;
use futures::{Stream, StreamExt};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use leasehold_model::error::CallError;
use leasehold_rpc::http1::MAX_HEADERS;
use leasehold_rpc::security::peer::is_from_peer;
use leasehold_rpc::security::rules::Rule;
use leasehold_rpc::server::{Accepted, Peer, RelayedCall};
use leasehold_rpc::status::status;
use leasehold_rpc::tunnel::{Body, CONNECTION_WINDOW, MANAGER_PATH, Rejection, STREAM_WINDOW, TUNNEL_PATH, headers};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use tracing::debug;

/// How long a client may take to send a request or to answer a ping.
const SILENCE: Duration = Duration::from_secs(10);
/// The most calls under way on one connection.
const STREAMS: u32 = 4096;

/// Accepts connections. At the limit of open connections, further ones wait in the socket's listen backlog.
///
/// The port closes at [`Stage::Leaving`], so that a load balancer's TCP check fails while the executors move.
pub(super) async fn accept<T>(shared: Arc<Shared>, incoming: impl Stream<Item = (T, Option<SocketAddr>)>)
where
    T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut incoming = pin!(incoming);
    let accepting = async {
        while let Ok(slot) = Arc::clone(&shared.connections).acquire_owned().await
            && let Some((io, from)) = incoming.next().await
        {
            shared.spawn(serve(Arc::clone(&shared), shared.access.accept(io, from), slot));
        }
    };

    tokio::select! {
        // Accept the waiting connections first, because closing the port resets them.
        biased;
        () = accepting => {}
        () = shared.reached(Stage::Leaving) => {}
    }
}

/// Serves a connection until it ends or is upgraded. Errors are ignored here, because the client sees them too and can
/// report them.
async fn serve(shared: Arc<Shared>, io: Accepted, _slot: OwnedSemaphorePermit) {
    let mut server = auto::Builder::new(TokioExecutor::new());
    server
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(SILENCE)
        .max_headers(MAX_HEADERS)
        .auto_date_header(false);
    server
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(SILENCE)
        .keep_alive_timeout(SILENCE)
        .max_concurrent_streams(STREAMS)
        .max_header_list_size(headers::RECEIVED_BY_GATEWAY)
        // Many calls can reach their deadline at once, which must not end the connection.
        .max_pending_accept_reset_streams(STREAMS as usize)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .auto_date_header(false);

    let peer = io.peer();
    let had_request = AtomicBool::new(false);
    let service = service_fn(|request: Request<Incoming>| {
        had_request.store(true, Ordering::Relaxed);
        let shared = Arc::clone(&shared);
        let peer = peer.clone();
        early_answer::guard(request, move |request| answer(shared, peer, request.map(Body::new)))
    });

    let mut connection = pin!(server.serve_connection_with_upgrades(TokioIo::new(io), service));
    let had_request_in_time = async {
        sleep(SILENCE).await;
        had_request.load(Ordering::Relaxed)
    };
    tokio::select! {
        biased;
        _ = &mut connection => return,
        false = had_request_in_time => return,
        () = shared.reached(Stage::Draining) => {}
    }

    connection.as_mut().graceful_shutdown();
    drop(connection.await);
}

/// Routes one request at the tunnel port.
async fn answer(shared: Arc<Shared>, peer: Peer, request: Request<Body>) -> Result<Response<Body>, Infallible> {
    if let Some(forwarder) = shared.forwarder.get()
        && Forwarder::wants_at_tunnel_port(&request)
    {
        return Ok(Box::pin(forwarder.answer_at_tunnel_port(&peer, request)).await);
    }

    let check = |route, headers: &HeaderMap| {
        shared.access.check(route, Rule::Member, &peer, headers).map_err(Rejection::Denied)
    };
    let content_type = request.headers().get(header::CONTENT_TYPE);
    let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));

    let answer = match request.uri().path() {
        TUNNEL_PATH => {
            let opened = match check(TUNNEL_PATH, request.headers()) {
                Ok(()) => Box::pin(session::open(&shared, request)).await,
                Err(denied) => Err(denied),
            };
            shared.metrics.requested(opened.as_ref().map_or_else(Rejection::reason, |_| "accepted"));
            opened
        }
        MANAGER_PATH => match check(MANAGER_PATH, request.headers()) {
            Ok(()) => Box::pin(carry(&shared, request)).await,
            Err(denied) => Err(denied),
        },
        _ if is_grpc => Ok(relay(&shared, &peer, request).await),
        _ => {
            let detail = "add the header Leasehold-Key to reach a service behind a tunnel; call agents at listen.http";
            let problem = Problem::new(StatusCode::NOT_FOUND, "NO_SUCH_PATH", detail);
            Ok(([(address::GATEWAY, shared.gateway.to_string())], problem).into_response().map(Body::new))
        }
    };

    Ok(answer.unwrap_or_else(|rejection| {
        debug!(%peer, %rejection, "an executor's request was rejected");
        rejection.into_response()
    }))
}

/// Carries an executor's own connection to a manager.
async fn carry(shared: &Shared, request: Request<Body>) -> Result<Response<Body>, Rejection> {
    shared.check_serving()?;
    let request = request.map(drop);
    let carried = shared.carrier.connect(request.headers()).await?;
    let response = carried.response();
    shared.spawn(async move {
        match hyper::upgrade::on(request).await {
            Ok(io) => carried.run(TokioIo::new(io)).await,
            Err(error) => debug!(%error, "an executor left before its connection to a manager began"),
        }
    });
    Ok(response)
}

/// Sends another gateway's gRPC call down a tunnel at this gateway. If the tunnel is not here the call fails, so no
/// call is relayed twice.
async fn relay(shared: &Shared, peer: &Peer, request: Request<Body>) -> Response<Body> {
    let from_gateway = is_from_peer(request.headers(), &shared.members());
    let call = match RelayedCall::admit(request, &shared.access, peer, from_gateway) {
        Ok(call) => call,
        Err(status) => {
            shared.metrics.relayed("refused");
            return status.into_http();
        }
    };

    let pass = async {
        let link = shared.registry.get(call.executor).ok_or_else(|| shared.registry.not_here())?;
        call.pass(link.grpc()?).await
    };
    let passed = pass.await;
    shared.metrics.relayed(match passed {
        Ok(_) => "answered",
        Err(CallError::Refused(_)) => "refused",
        Err(CallError::Unreachable(_)) => "not_here",
        Err(CallError::Unknown(_)) => "unknown",
    });
    passed.unwrap_or_else(|error| status(&error).into_http())
}
