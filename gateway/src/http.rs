//! The gateway's HTTP side: `POST /v1/agents/{type}/{id}/{method}` with a JSON body, `DELETE /v1/agents/{type}/{id}`.
//!
//! | request | means |
//! | --- | --- |
//! | body | the argument as JSON, not compressed, at most 1 MiB; empty is `null` |
//! | `Idempotency-Key` | the call runs at most once under this key (1 to 128 bytes); one is made up if there is none, and given back with an error that is worth a retry |
//! | `Leasehold-Timeout: 5s` | how long to try, `1ms` to `1h` |
//!
//! The answer's body is the agent's JSON and a newline. The headers `Leasehold-Shard`, `-Epoch`, `-Executor` and
//! `-Replayed` say where it came from. Path segments are percent-decoded, so an id may contain `/` as `%2F`.
//! docs/reference/errors.md lists the errors.

use super::problem::{EPOCH, EXECUTOR, Problem, REPLAYED, SHARD, Whereabouts};
use crate::reservations::ReservationClient;
use crate::router::{KeyedOutcome, MayHaveRun, Router, RouterError, WITHIN_MOST};
use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{DefaultBodyLimit, FromRequest, Path, Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, post};
use leasehold_model::message::{Invocation, InvocationAnswer};
use leasehold_model::{AgentId, InvalidValue};
use leasehold_rpc::middleware::IDEMPOTENCY_KEY;
use leasehold_rpc::security::Denied;
use serde::de::IgnoredAny;
use std::sync::Arc;
use std::time::Duration;

/// The largest body that is read: 1 MiB.
pub(super) const BODY_MOST: usize = 1024 * 1024;

const TIMEOUT: HeaderName = HeaderName::from_static("leasehold-timeout");

/// The state that the gateway's HTTP handlers share.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(crate) router: Router,
    pub(crate) reservations: Arc<ReservationClient>,
    pub(crate) call_deadline: Duration,
}

/// All routes of the gateway, including the health and metrics routes in `operations`. A call whose caller sets no
/// time limit gets `call_deadline`.
pub fn routes(
    router: Router,
    reservations: ReservationClient,
    call_deadline: Duration,
    operations: axum::Router,
) -> axum::Router {
    axum::Router::new()
        .route("/v1/agents/{type}/{id}/{method}", post(invoke))
        .route("/v1/agents/{type}/{id}", delete(remove))
        .merge(crate::reservations::routes())
        .layer(DefaultBodyLimit::max(BODY_MOST))
        .with_state(Gateway { router: router.clone(), reservations: Arc::new(reservations), call_deadline })
        .merge(crate::presence::at_gateway(router.clone()))
        .merge(crate::lookup::at_gateway(router))
        .merge(operations)
        .fallback(|uri: Uri| async move {
            let detail = format!(
                "{} is not served here; to reach your service, send Leasehold-Key or set route.key or route.keyless; invoke with POST /v1/agents/{{type}}/{{id}}/{{method}}, delete with DELETE \
                     /v1/agents/{{type}}/{{id}}, find an owner with GET /v1/where/{{key}}, reserve with POST \
                     /v1/quotas/{{name}}/reservations",
                uri.path()
            );
            Problem::new(StatusCode::NOT_FOUND, "NO_SUCH_PATH", detail)
        })
        .method_not_allowed_fallback(|uri: Uri| async move {
            let detail = format!(
                "{} does not take this HTTP method; invocations and reservations are POST, extensions PATCH, deletions DELETE, the rest GET",
                uri.path()
            );
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED", detail)
        })
}

/// The answer to a request whose credentials are refused.
#[must_use]
pub fn unauthorized(denied: Denied) -> Response {
    let problem = Problem::new(StatusCode::UNAUTHORIZED, denied.reason(), denied.to_string());
    ([(header::WWW_AUTHENTICATE, "Bearer")], problem).into_response()
}

/// Handles `POST /v1/agents/{type}/{id}/{method}`.
async fn invoke(
    State(gateway): State<Gateway>,
    path: Result<Path<(String, String, String)>, PathRejection>,
    mut request: Request,
) -> Result<Response, Problem> {
    let path = path.map_err(|rejection| unreadable(request.uri(), &rejection))?;
    // The headers are moved out of the request, because axum's `HeaderMap` extractor would copy them.
    let headers = std::mem::take(request.headers_mut());
    let body = Bytes::from_request(request, &()).await;
    let invocation = invocation(path, &headers, body)?;
    let within = within(&headers)?.unwrap_or(gateway.call_deadline);

    let agent = invocation.agent.clone();
    let KeyedOutcome { key, outcome } = gateway.router.call_with_key(invocation, within, &MayHaveRun::default()).await;
    let answer = outcome.map_err(|error| failed(&gateway, &agent, &error).with_next_step(&error, Some(&key)))?;
    Ok(answered(answer))
}

/// Handles `DELETE /v1/agents/{type}/{id}`.
async fn remove(
    State(gateway): State<Gateway>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Path((kind, id)) = path.map_err(|rejection| unreadable(&uri, &rejection))?;
    let agent = agent(kind, &id)?;
    let within = within(&headers)?.unwrap_or(gateway.call_deadline);

    let answer = gateway.router.delete(agent.clone(), within).await;
    let answer = answer.map_err(|error| failed(&gateway, &agent, &error).with_next_step(&error, None))?;

    let headers =
        [(SHARD, answer.shard.to_string()), (EPOCH, answer.epoch.to_string()), (EXECUTOR, answer.executor.to_string())];
    Ok((StatusCode::NO_CONTENT, headers).into_response())
}

/// Logs a failed call, and builds its error response. That includes the agent's shard and owner according to the
/// current routing table.
pub(crate) fn failed(gateway: &Gateway, agent: &AgentId, error: &RouterError) -> Problem {
    tracing::debug!(%agent, %error, "a call failed");
    let located = gateway.router.route(agent);
    Problem::routed(error, located.map(|located| Whereabouts { shard: located.shard, owner: located.owner }))
}

/// The problem for a path that cannot be decoded.
pub(crate) fn unreadable(uri: &Uri, rejection: &PathRejection) -> Problem {
    let accepted = format!("percent-encoded UTF-8 ({})", rejection.body_text());
    Problem::invalid(InvalidValue::new("path", uri.path(), accepted))
}

fn agent(kind: String, id: &str) -> Result<AgentId, Problem> {
    if kind.contains('/') {
        // `a%2Fb` would otherwise move the border between type and id.
        return Err(Problem::invalid(InvalidValue::new("type", kind, "1 to 128 of letters, digits, '.', '_', '-'")));
    }
    AgentId::new(format!("{kind}/{id}")).map_err(Problem::invalid)
}

/// The HTTP response that carries an agent's answer.
fn answered(mut answer: InvocationAnswer) -> Response {
    // The newline is for terminals. JSON allows it.
    answer.payload.push(b'\n');
    let mut response = Response::new(answer.payload.into());

    // Room for these five headers, and for the two that the HTTP server adds.
    response.headers_mut().reserve(7);
    response.headers_mut().extend([
        (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
        (SHARD, answer.shard.0.into()),
        (EPOCH, answer.epoch.get().into()),
        (EXECUTOR, answer.executor.as_str().try_into().expect("a name is visible ASCII")),
        (REPLAYED, HeaderValue::from_static(if answer.replayed { "true" } else { "false" })),
    ]);
    response
}

/// Reads an invocation from the parts of a request, and checks that its body is JSON.
fn invocation(
    Path((kind, id, method)): Path<(String, String, String)>,
    headers: &HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<Invocation, Problem> {
    let agent = agent(kind, &id)?;
    let body = read_body(headers, body)?;
    if !body.is_empty() {
        serde_json::from_slice::<IgnoredAny>(&body).map_err(|error| {
            let given = String::from_utf8_lossy(&body);
            Problem::invalid(InvalidValue::new("payload", given, format!("one JSON value, or nothing ({error})")))
        })?;
    }
    Ok(Invocation { agent, method, payload: body.to_vec(), idempotency_key: idempotency_key(headers)? })
}

/// Returns the body, unless it is compressed, too large or incomplete.
pub(crate) fn read_body(headers: &HeaderMap, body: Result<Bytes, BytesRejection>) -> Result<Bytes, Problem> {
    let mut encodings = headers.get_all(header::CONTENT_ENCODING).iter();
    if encodings.any(|encoding| !encoding.is_empty() && !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        return Err(Problem::compressed());
    }

    body.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "BODY_TOO_LARGE", format!("the body is over {BODY_MOST} bytes"))
        }
        _ => {
            let accepted = format!("a whole body ({})", rejection.body_text());
            Problem::invalid(InvalidValue::new("body", "incomplete", accepted))
        }
    })
}

pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    text(headers, &IDEMPOTENCY_KEY, "1 to 128 visible ASCII characters", |key| {
        if (1..=128).contains(&key.len()) { Some(key.to_owned()) } else { None }
    })
}

/// The time limit that the caller has set with `Leasehold-Timeout`, if any.
pub(crate) fn within(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let range = Duration::from_millis(1)..=WITHIN_MOST;
    text(headers, &TIMEOUT, "a duration such as 5s or 250ms, 1ms to 1h", |text| {
        humantime::parse_duration(text).ok().filter(|within| range.contains(within))
    })
}

/// Parses the header `name`, if the request has it. A repeated header is refused. `accepted` describes the valid values
/// in the error.
pub(crate) fn text<T>(
    headers: &HeaderMap,
    name: &HeaderName,
    accepted: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Problem> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let count = headers.get_all(name).iter().count();
    let name = name.as_str();
    if count > 1 {
        return Err(Problem::invalid(InvalidValue::new(name, format!("{count} headers"), "one header of this name")));
    }

    match value.to_str().ok().and_then(parse) {
        Some(parsed) => Ok(Some(parsed)),
        None => {
            let given = String::from_utf8_lossy(value.as_bytes());
            Err(Problem::invalid(InvalidValue::new(name, given, accepted)))
        }
    }
}
