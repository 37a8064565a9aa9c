//! A standby passes the page's requests on to the leader's HTTP port, because a browser may reach only the standby.
//!
//! A request is forwarded at most once. It carries the caller's tokens, never the standby's own, and both the standby
//! and the leader check those tokens.

use super::Page;
use super::parts::event;
use super::source::NoReport;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::request::{Builder, Parts};
use axum::http::{HeaderMap, HeaderName, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use leasehold_gateway::problem::Problem;
use leasehold_model::Address;
use leasehold_model::error::CallError;
use leasehold_rpc::channel::Dialer;
use leasehold_rpc::security::TokenKind;
use leasehold_rpc::server::Peer;
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// The header in which a standby tells the leader the address of the original caller.
const ORIGIN: HeaderName = HeaderName::from_static("leasehold-forwarded-for");
/// The header in which a standby tells the caller its own address, on an answer that it passes on.
const STANDBY: HeaderName = HeaderName::from_static("leasehold-standby");
/// How long a whole call to the leader may take. It is less than the 10 s for which the page waits.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(8);
/// How long the leader's event stream may take to start. It is less than the 5 s for which the page waits.
pub(super) const STREAM_DEADLINE: Duration = Duration::from_secs(3);
/// A leader's stream that is silent for this long is cut.
const SILENCE: Duration = Duration::from_secs(5);
const MAX_ANSWER_BYTES: usize = 4 << 20;

/// The original caller of a request that a standby passed on, as the sender states it. `None` if it came directly.
pub(super) fn origin(headers: &HeaderMap) -> Option<String> {
    let address = headers.get(ORIGIN)?.to_str().ok().and_then(|text| text.parse::<SocketAddr>().ok());
    Some(address.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string()))
}

/// The middleware that passes a call on to the leader, if that is another process.
pub(super) async fn call(State(page): State<Arc<Page>>, request: Request, next: Next) -> Response {
    let Some(leader) = page.source.other_leader() else { return next.run(request).await };
    let is_passed_on = origin(request.headers()).is_some();
    if is_passed_on {
        return next.run(request).await;
    }

    let request = request.into_parts().0;
    let deadline = Instant::now() + CALL_DEADLINE;
    let answer = async {
        let address = locate(&page, &leader, deadline).await?;
        let (head, body) = send(&page, &address, &request, deadline).await?.into_parts();
        let body = timeout_at(deadline, to_bytes(body, MAX_ANSWER_BYTES)).await.map_err(|_| late(&address))?;
        let body = body.map_err(|error| CallError::Unknown(format!("the answer of {address} broke off: {error}")))?;
        Ok::<_, CallError>(Response::from_parts(head, Body::from(body)))
    };
    answer.await.map_err(Problem::from).into_response()
}

/// The leader's event stream, or one event that says why it cannot be had.
pub(super) async fn events(page: &Page, leader: &Address, request: &Parts) -> Response {
    let deadline = Instant::now() + STREAM_DEADLINE;
    let mut leader_http = None;
    let answer = async {
        let address = leader_http.insert(locate(page, leader, deadline).await?);
        send(page, address, request, deadline).await
    };

    let why = match answer.await {
        Ok(answer) => return answer.map(cut_when_silent),
        Err(CallError::Unreachable(why)) => why.to_string(),
        Err(CallError::Unknown(why)) => why,
        Err(CallError::Refused(refusal)) => refusal.to_string(),
    };
    let reason = format!("This manager is a standby, and has no answer from the leader {leader}: {why}.");
    absent(&NoReport { reason, leader_http })
}

/// An event stream with one event, which says why there is no report.
pub(super) fn absent(why: &NoReport) -> Response {
    Response::new(event("head", &json!({ "absent": why })).into())
}

pub(super) fn cut_when_silent(body: Body) -> Body {
    Body::from_stream(stream::try_unfold(body.into_data_stream(), |mut parts| async {
        let part = timeout(SILENCE, parts.next()).await.map_err(axum::Error::new)?.transpose()?;
        Ok::<_, axum::Error>(part.map(|part| (part, parts)))
    }))
}

async fn locate(page: &Page, leader: &Address, deadline: Instant) -> Result<Address, CallError> {
    let address = timeout_at(deadline, page.source.http_address(leader)).await.ok().flatten();
    address.ok_or_else(|| CallError::unreachable("the store did not name the leader's HTTP port"))
}

fn late(address: &Address) -> CallError {
    CallError::Unknown(format!("{address} did not answer in time"))
}

async fn send(page: &Page, address: &Address, request: &Parts, deadline: Instant) -> Result<Response, CallError> {
    let dialer = Dialer::tcp().secured(&page.security);
    let answer = exchange(&dialer, address, onward(page, address, request), deadline).await?;
    Ok(([(STANDBY, page.source.address())], answer).into_response())
}

/// Sends a request to a manager's HTTP port, and returns what a browser may see of the answer.
pub(super) async fn exchange(
    dialer: &Dialer,
    address: &Address,
    onward: Builder,
    deadline: Instant,
) -> Result<Response, CallError> {
    let invalid = |error| CallError::unreachable(format!("the request cannot be passed on: {error}"));
    let onward = onward.body(()).map_err(invalid)?;
    let answer = timeout_at(deadline, dialer.send_http1(address, onward)).await.map_err(|_| late(address))??;

    let mut passed = Response::builder().status(answer.status());
    for name in [header::CONTENT_TYPE, header::WWW_AUTHENTICATE, header::RETRY_AFTER] {
        if let Some(value) = answer.headers().get(&name) {
            passed = passed.header(name, value);
        }
    }
    passed.body(Body::new(answer.into_body())).map_err(|error| CallError::Unknown(error.to_string()))
}

/// Copies `request` for `address`. Of its headers only the join token is copied, so a proxy's credentials stay here.
pub(super) fn readdressed(address: &Address, request: &Parts) -> Builder {
    let path = request.uri.path_and_query().map_or("/", |path| path.as_str());
    let mut onward = Request::builder().method(&request.method).uri(path).header(header::HOST, address.as_str());
    if let Some(token) = TokenKind::Join.find(&request.headers) {
        onward = onward.header("leasehold-join-token", token);
    }
    onward
}

/// The request that a standby sends to the leader. It carries the caller's admin token only if the standby accepts it.
fn onward(page: &Page, address: &Address, request: &Parts) -> Builder {
    let mut onward = readdressed(address, request);
    let admin = TokenKind::Admin;
    if let Some(token) = admin.find(&request.headers).filter(|token| page.security.accepts(admin, token)) {
        // Every leader reads the token from this header, whichever one the caller has used.
        onward = onward.header(header::AUTHORIZATION, [b"Bearer ", token].concat());
    }
    onward.header(ORIGIN, Peer::of(&request.extensions).to_string())
}
