//! Quota reservations over HTTP, for programs that hold no shard. `docs/ownership/quotas.md` is the contract.
//!
//! The leader stores the reservations and the gateway keeps nothing, so any gateway can close what another one opened.
//!
//! Reserving gets 201 with `Location`, extending gets 200, and closing gets 204. `amount`, `ttl` or `used` in the query
//! gets 400. A new leader gives each open reservation its full `ttl` again.

mod client;
mod fields;

pub use client::ReservationClient;

use crate::http::{Gateway, idempotency_key, unreadable, within};
use crate::problem::Problem;
use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use client::Failure;
use fields::Fields;
use leasehold_model::InvalidValue;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::quota::{
    NewReservation, ReservationAction, ReservationId, ReservationKey, ReservationRequest, ReservationState,
    ResourceName,
};
use leasehold_model::refusal::Class;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

const DEFAULT_TTL: Duration = Duration::from_secs(60);

pub(crate) fn routes() -> axum::Router<Gateway> {
    axum::Router::new()
        .route("/v1/quotas/{name}/reservations", post(open))
        .route("/v1/quotas/{name}/reservations/{id}", post(close).delete(close).patch(extend))
}

/// What all requests about a reservation have in common.
struct Call {
    gateway: Gateway,
    name: ResourceName,
    /// The caller's idempotency key, or a new one.
    key: String,
    deadline: Instant,
}

impl Call {
    fn new(gateway: Gateway, name: &str, headers: &HeaderMap) -> Result<Self, Problem> {
        let deadline = Instant::now() + within(headers)?.unwrap_or(gateway.call_deadline);
        let key = idempotency_key(headers)?.unwrap_or_else(|| Uuid::new_v4().to_string());
        Ok(Self { gateway, name: ResourceName::new(name)?, key, deadline })
    }

    async fn ask_leader(&self, action: ReservationAction) -> Result<ReservationState, Problem> {
        let began = Instant::now();
        let request = ReservationRequest { resource: self.name.clone(), action };
        let answer = self.gateway.reservations.send(request, self.deadline).await;

        self.gateway.router.metrics().ended(ended_as(&answer), began.elapsed().as_secs_f64());
        answer.map_err(|failure| self.problem(failure))
    }

    /// The error for the caller. If the request may have run, it names the idempotency key that makes a repeat safe.
    fn problem(&self, Failure { error, may_have_run }: Failure) -> Problem {
        if !may_have_run {
            return Problem::failed(&error).may_have_run(false);
        }
        let why = if let CallError::Unknown(why) = error { why } else { error.to_string() };
        Problem::failed(&CallError::Unknown(why)).may_have_run(true).repeatable_with(&self.key)
    }

    fn describe(&self, id: ReservationId, amount: u64, ttl: Duration) -> impl IntoResponse + use<> {
        let body = json!({"id": id.to_string(), "resource": self.name, "amount": amount, "ttl_ms": ttl.as_millis()});
        ([(header::CONTENT_TYPE, "application/json")], format!("{body}\n"))
    }
}

/// The label under which the router's metric counts a call that ended with `answer`.
fn ended_as(answer: &Result<ReservationState, Failure>) -> &'static str {
    match answer.as_ref().map_err(|failure| &failure.error) {
        Ok(_) => "answered",
        Err(CallError::Refused(Refusal::QuotaExhausted(_))) => "quota_exhausted",
        Err(CallError::Refused(refusal)) if refusal.class() == Class::Rejected => "rejected",
        Err(CallError::Refused(_)) => "refused",
        Err(CallError::Unreachable(_) | CallError::Unknown(_)) => "deadline",
    }
}

async fn open(
    State(gateway): State<Gateway>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let Path(name) = path.map_err(|rejection| unreadable(&uri, &rejection))?;
    let fields = Fields::read(&uri, &headers, body, &["amount", "ttl"])?;
    let amount = fields.number("amount", 1)?.unwrap_or(1);
    let ttl = fields.ttl()?.unwrap_or(DEFAULT_TTL);

    let call = Call::new(gateway, &name, &headers)?;
    let wanted = NewReservation { key: ReservationKey::of(&call.key), amount, ttl };
    match call.ask_leader(ReservationAction::Open { wanted, waited: Duration::ZERO, patience: Duration::ZERO }).await? {
        ReservationState::Open { id, amount, ttl } => {
            let location = [(header::LOCATION, format!("/v1/quotas/{name}/reservations/{id}"))];
            Ok((StatusCode::CREATED, location, call.describe(id, amount, ttl)).into_response())
        }
        ReservationState::Closed { .. } | ReservationState::Gone => {
            Err(gone("the reservation under this Idempotency-Key has ended; reserve with a new key"))
        }
    }
}

async fn extend(
    State(gateway): State<Gateway>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let Path((name, id)) = path.map_err(|rejection| unreadable(&uri, &rejection))?;
    let ttl = Fields::read(&uri, &headers, body, &["ttl"])?.ttl()?;
    let ttl = ttl.ok_or_else(|| InvalidValue::new("ttl", "absent", "a duration such as \"60s\""))?;

    let call = Call::new(gateway, &name, &headers)?;
    match call.ask_leader(ReservationAction::Extend(id.parse()?, ttl)).await? {
        ReservationState::Open { id, amount, ttl } => Ok(call.describe(id, amount, ttl).into_response()),
        ReservationState::Closed { .. } | ReservationState::Gone => {
            Err(gone("the reservation has ended or is unknown; stop its work"))
        }
    }
}

/// `POST` reports what was used. `DELETE` reports that nothing was.
async fn close(
    State(gateway): State<Gateway>,
    path: Result<Path<(String, String)>, PathRejection>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<StatusCode, Problem> {
    let Path((name, id)) = path.map_err(|rejection| unreadable(&uri, &rejection))?;
    let given = Fields::read(&uri, &headers, body, &["used"])?.number("used", 0)?;
    let used = match (method == Method::DELETE, given) {
        (true, None) => 0,
        (true, Some(used)) => return Err(InvalidValue::new("used", used, "only with POST; DELETE returns all").into()),
        (false, used) => used.ok_or_else(|| InvalidValue::new("used", "absent", "a whole number"))?,
    };

    let call = Call::new(gateway, &name, &headers)?;
    match call.ask_leader(ReservationAction::Close(id.parse()?, used)).await? {
        ReservationState::Closed { used: reported } if reported == used => Ok(StatusCode::NO_CONTENT),
        ReservationState::Closed { used } => {
            let detail = format!("the reservation was already closed with {used} used; that report stands");
            Err(Problem::new(StatusCode::CONFLICT, "RESERVATION_CLOSED", detail))
        }
        ReservationState::Gone => Err(gone(
            "the reservation has expired or is unknown to this quota; once expired, a rate or budget counts as used in full",
        )),
        ReservationState::Open { .. } => Err(CallError::Unknown("the reservation was left open".to_owned()).into()),
    }
}

fn gone(detail: &str) -> Problem {
    Problem::new(StatusCode::GONE, "RESERVATION_GONE", detail)
}
