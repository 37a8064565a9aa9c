//! Quota reservations over HTTP, for programs that hold no shard. The gateway keeps nothing: any replica can close
//! what another one opened. docs/quotas.md is the contract.

use crate::http::{Gateway, failed, idempotency_key, read_body, unreadable, within};
use crate::problem::Problem;
use crate::router::{Doubt, Request};
use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use leasehold_model::message::Invocation;
use leasehold_model::quota::{MAX_AMOUNT, ResourceName};
use leasehold_model::reservation::{AGENT_TYPE, MAX_TTL, ReservationRequest, ReservationState};
use leasehold_model::{AgentId, CallError, InvalidValue};
use serde_json::{Map, Value, json};
use std::time::Duration;
use uuid::Uuid;

const DEFAULT_TTL: Duration = Duration::from_secs(60);

pub(crate) fn routes() -> axum::Router<Gateway> {
    axum::Router::new()
        .route("/v1/quotas/{name}/reservations", post(open))
        .route("/v1/quotas/{name}/reservations/{id}", post(close).delete(close))
}

async fn open(
    State(gateway): State<Gateway>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let Path(name) = path.map_err(|rejection| unreadable(&uri, &rejection))?;
    let fields = fields(&read_body(&headers, body)?, &["amount", "ttl"])?;
    let amount = fields.get("amount").map_or(Ok(1), |amount| number("amount", amount, 1))?;
    let ttl = fields.get("ttl").map_or(Ok(DEFAULT_TTL), ttl)?;
    match send(&gateway, &name, ReservationRequest::Open { amount, ttl }, &headers).await? {
        ReservationState::Open { id, ttl } => {
            let location = format!("/v1/quotas/{name}/reservations/{id}");
            let headers = [(header::CONTENT_TYPE, "application/json".to_owned()), (header::LOCATION, location)];
            let body = json!({"id": id.to_string(), "resource": name, "amount": amount, "ttl_ms": ttl.as_millis()});
            Ok((StatusCode::CREATED, headers, format!("{body}\n")).into_response())
        }
        ReservationState::Closed { .. } | ReservationState::Gone => {
            Err(gone("the reservation under this Idempotency-Key has ended; reserve with a new key"))
        }
    }
}

/// `POST` reports what was used. `DELETE` reports that nothing was.
async fn close(
    State(gateway): State<Gateway>,
    path: Result<Path<(String, String)>, PathRejection>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    body: Result<Bytes, BytesRejection>,
) -> Result<StatusCode, Problem> {
    let Path((name, id)) = path.map_err(|rejection| unreadable(&uri, &rejection))?;
    let used = match (method == Method::DELETE, fields(&read_body(&headers, body)?, &["used"])?.get("used")) {
        (true, None) => 0,
        (true, Some(used)) => return Err(InvalidValue::new("used", used, "only with POST; DELETE returns all").into()),
        (false, used) => number("used", used.unwrap_or(&Value::Null), 0)?,
    };
    match send(&gateway, &name, ReservationRequest::Close { id: id.parse()?, used }, &headers).await? {
        ReservationState::Closed { used: reported } if reported == used => Ok(StatusCode::NO_CONTENT),
        ReservationState::Closed { used } => {
            let detail = format!("the reservation was already closed with {used} used; that report stands");
            Err(Problem::new(StatusCode::CONFLICT, "RESERVATION_CLOSED", detail))
        }
        ReservationState::Gone => Err(gone(
            "the reservation has expired, was lost with its executor, or is unknown; it needs no closing, and a rate \
             or budget counts as used in full",
        )),
        ReservationState::Open { .. } => Err(CallError::Unknown("the executor left it open".to_owned()).into()),
    }
}

async fn send(
    gateway: &Gateway,
    name: &str,
    request: ReservationRequest,
    headers: &HeaderMap,
) -> Result<ReservationState, Problem> {
    let agent = AgentId::new(format!("{AGENT_TYPE}/{}", ResourceName::new(name)?))?;
    let within = within(headers)?.unwrap_or(gateway.call_deadline);
    let key = idempotency_key(headers)?.unwrap_or_else(|| Uuid::new_v4().to_string());
    let invocation = Invocation {
        agent: agent.clone(),
        method: "reservation".to_owned(),
        payload: serde_json::to_vec(&request).expect("numbers and ids are valid JSON"),
        idempotency_key: Some(key.clone()),
    };
    let request = match request {
        ReservationRequest::Open { .. } => Request::Invoke(invocation),
        ReservationRequest::Close { id, .. } => Request::InvokeAt(id.executor, invocation),
    };
    let answer = gateway.router.send(request, within, &Doubt::default()).await;
    let answer = answer.map_err(|error| failed(gateway, &agent, &error).with_next_step(&error, Some(&key)))?;
    serde_json::from_slice(&answer.payload).map_err(|error| {
        CallError::Unknown(format!("the answer of executor {} cannot be read: {error}", answer.executor)).into()
    })
}

fn gone(detail: &str) -> Problem {
    Problem::new(StatusCode::GONE, "RESERVATION_GONE", detail)
}

/// The fields of a JSON object, all of them among `known`. An empty body has none.
fn fields(body: &[u8], known: &[&str]) -> Result<Map<String, Value>, InvalidValue> {
    if body.is_empty() {
        return Ok(Map::new());
    }
    let fields: Map<String, Value> = serde_json::from_slice(body).map_err(|error| {
        InvalidValue::new("body", String::from_utf8_lossy(body), format!("a JSON object ({error})"))
    })?;
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(unknown) => Err(InvalidValue::new("body", unknown, format!("only the fields {}", known.join(", ")))),
        None => Ok(fields),
    }
}

fn number(field: &str, value: &Value, least: u64) -> Result<u64, InvalidValue> {
    let number = value.as_u64().filter(|number| (least..=MAX_AMOUNT).contains(number));
    number.ok_or_else(|| InvalidValue::new(field, value, format!("a whole number, {least} to {MAX_AMOUNT}")))
}

fn ttl(value: &Value) -> Result<Duration, InvalidValue> {
    let ttl = value.as_str().and_then(|text| humantime::parse_duration(text).ok());
    let ttl = ttl.filter(|ttl| (Duration::from_millis(1)..=MAX_TTL).contains(ttl));
    ttl.ok_or_else(|| InvalidValue::new("ttl", value, "a duration such as \"60s\", 1ms to 24h"))
}
