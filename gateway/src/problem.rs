//! Turns the gateway's errors into HTTP responses.
//!
//! A *problem* is an `application/problem+json` body (RFC 9457) with its status and headers. docs/reference/errors.md
//! is the contract for its fields.

pub(super) use crate::direct::hop::EXECUTOR;
use crate::router::{Attempts, RouterError, gateway_refused};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::Owner;
use leasehold_model::{InvalidValue, ShardEpoch, ShardId};
pub(super) use leasehold_rpc::middleware::SHARD;
use leasehold_rpc::problem::PROBLEM_TYPE;
use leasehold_rpc::status::{details, http_status, http_status_of, retry_after_secs};
use leasehold_rpc::tunnel::headers;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The epoch under which the shard is owned.
pub(super) const EPOCH: HeaderName = HeaderName::from_static("leasehold-epoch");
/// The shard's owner, as the routing table or the refusal names it.
pub(super) const OWNER: HeaderName = HeaderName::from_static("leasehold-owner");
/// Whether the answer was read from the oplog instead of running the call again.
pub(super) const REPLAYED: HeaderName = HeaderName::from_static("leasehold-replayed");

/// The shard of a failed call, and its owner according to the routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Whereabouts {
    pub(super) shard: ShardId,
    pub(super) owner: Option<(Owner, ShardEpoch)>,
}

/// An error as the caller gets it.
#[derive(Debug, Clone, PartialEq)]
pub struct Problem {
    status: StatusCode,
    reason: &'static str,
    detail: String,
    retry_after: Option<Duration>,
    details: Map<String, Value>,
    /// Boxed to keep `Problem` small, because many functions return it.
    headers: Box<HeaderMap>,
}

impl From<CallError> for Problem {
    fn from(error: CallError) -> Self {
        Self::failed(&error)
    }
}

impl From<InvalidValue> for Problem {
    fn from(error: InvalidValue) -> Self {
        Self::invalid(error)
    }
}

impl Problem {
    pub(super) fn new(status: StatusCode, reason: &'static str, detail: impl Into<String>) -> Self {
        Self { status, reason, detail: detail.into(), retry_after: None, details: Map::new(), headers: Box::default() }
    }

    /// The problem for a request with an invalid value.
    pub(super) fn invalid(error: InvalidValue) -> Self {
        Self::refused(&Refusal::InvalidField(error))
    }

    /// The problem for a body that has a `Content-Encoding`.
    pub(super) fn compressed() -> Self {
        let detail = "bodies are taken uncompressed; send plain JSON without Content-Encoding";
        let mut problem = Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_ENCODING", detail);
        problem.headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        problem
    }

    pub(super) fn refused(refusal: &Refusal) -> Self {
        let status = StatusCode::from_u16(http_status(refusal)).expect("the contract names HTTP statuses");
        let mut problem = Self::new(status, refusal.reason(), refusal.to_string());
        problem.details = details(refusal).into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect();

        // RFC 9457 reserves the field `type`, so the agent's type gets another name.
        if let Some(kind) = problem.details.remove("type") {
            problem.details.insert("agent_type".into(), kind);
        }

        // `into_response` adds this field again, as a number, if waiting helps.
        problem.details.remove("retry_after_ms");
        problem.retry_after = refusal.retry_after();

        if let Refusal::WrongOwner { shard, owner, .. } = refusal {
            problem.locate(*shard, owner.as_ref(), None);
        }
        problem
    }

    /// The problem for a call that failed outside the router, and so has no list of attempts.
    pub(super) fn failed(error: &CallError) -> Self {
        let why = match error {
            CallError::Refused(refusal @ Refusal::InvalidField(invalid)) if invalid.field == headers::FIELD => {
                return Self { status: StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, ..Self::refused(refusal) };
            }
            CallError::Refused(Refusal::BadCredential(_)) => return Self::failed(&gateway_refused()),
            CallError::Refused(refusal) => return Self::refused(refusal),
            CallError::Unreachable(why) => why.to_string(),
            CallError::Unknown(why) => why.clone(),
        };

        let status = StatusCode::from_u16(http_status_of(error)).expect("the contract names HTTP statuses");
        let mut problem = Self::new(status, error.reason(), error.to_string());
        problem.details.insert("why".into(), why.into());
        problem.retry_after = retry_after_secs(error).map(Duration::from_secs);
        problem
    }

    pub(super) const fn reason(&self) -> &'static str {
        self.reason
    }

    pub(super) const fn status(&self) -> StatusCode {
        self.status
    }

    pub(super) fn detail(&self) -> &str {
        &self.detail
    }

    /// Sets the field `may_have_run`: whether any attempt may have been carried out.
    pub(super) fn may_have_run(mut self, may_have_run: bool) -> Self {
        self.details.insert("may_have_run".into(), may_have_run.into());
        self
    }

    /// Appends advice for the caller to the problem's text.
    pub(super) fn with_advice(mut self, advice: &str) -> Self {
        self.detail = format!("{}; {advice}", self.detail);
        self
    }

    /// The problem for a call that failed in the router. `whereabouts` is what the table now says about its shard.
    pub(super) fn routed(error: &RouterError, whereabouts: Option<Whereabouts>) -> Self {
        let detail = error.to_string();
        let mut problem = match error {
            RouterError::Refused { refusal: Refusal::BadCredential(_), .. } => Self::failed(&gateway_refused()),
            RouterError::Refused { refusal, .. } => Self { detail, ..Self::refused(refusal) },
            RouterError::DeadlineExceeded { attempts, .. } => Self { detail, ..Self::late(error, attempts) },
        };

        if let Some(Whereabouts { shard, owner }) = whereabouts {
            let epoch = owner.as_ref().map(|(_, epoch)| *epoch);
            problem.locate(shard, owner.as_ref().map(|(owner, _)| owner), epoch);
        }
        problem.details.insert("may_have_run".into(), error.attempts().may_have_run.into());
        problem.details.insert("tried".into(), json!(error.attempts().tried));
        problem
    }

    /// Adds advice on how to repeat a call that ran out of time or may have run. `key` is the invocation's idempotency
    /// key. A deletion has none.
    pub(super) fn with_next_step(mut self, error: &RouterError, key: Option<&str>) -> Self {
        let app_failed = matches!(error.attempts().last_refusal, Some(Refusal::AppUnavailable { .. }));
        let next = match (error, error.attempts().may_have_run, key) {
            (RouterError::Refused { .. }, false, _) => return self,
            (RouterError::DeadlineExceeded { .. }, false, Some(key)) if app_failed => format!(
                "Nothing was stored, but the application may have been called. Repeat it with `Idempotency-Key: {key}`"
            ),
            (RouterError::DeadlineExceeded { .. }, false, _) => "Nothing was stored: try again".to_owned(),
            (_, true, Some(key)) => format!("Repeat it with `Idempotency-Key: {key}`: then it runs at most once"),
            (_, true, None) => "Repeat the deletion: it also succeeds if the agent is gone".to_owned(),
        };

        self.detail = format!("{}. {next}", self.detail);
        if let Some(key) = key { self.with_key(key) } else { self }
    }

    /// Adds the advice to repeat the request with the idempotency key `key`. This is for a request that may have been
    /// carried out, and that did not go through the router.
    pub(super) fn repeatable_with(mut self, key: &str) -> Self {
        self.detail = format!("{}. Repeat it with `Idempotency-Key: {key}`: then it counts once", self.detail);
        self.with_key(key)
    }

    fn with_key(mut self, key: &str) -> Self {
        self.details.insert("idempotency_key".into(), key.into());
        self.headers
            .insert("idempotency-key", HeaderValue::from_str(key).expect("a key is a header's value or a UUID"));
        self
    }

    /// The problem for a call that ran out of time. Its status is normally 504. If the call has surely not run, its
    /// last refusal can change that: overload or an exhausted quota gives 429, and an unavailable application gives
    /// 503.
    fn late(error: &RouterError, attempts: &Attempts) -> Self {
        let cause = match &attempts.last_refusal {
            Some(
                refusal @ (Refusal::Overloaded { .. } | Refusal::QuotaExhausted(_) | Refusal::AppUnavailable { .. }),
            ) if !attempts.may_have_run => Some(refusal),
            Some(_) | None => None,
        };
        let mut problem = Self::new(StatusCode::GATEWAY_TIMEOUT, error.reason(), String::new());
        if let Some(refusal) = cause {
            problem = Self::refused(refusal);
        }

        // Advise a wait of at least a second, unless an exhausted quota says that waiting does not help.
        if problem.retry_after.is_some() || !matches!(cause, Some(Refusal::QuotaExhausted(_))) {
            problem.retry_after = problem.retry_after.max(Some(Duration::from_secs(1)));
        }

        let last = attempts.last_refusal.as_ref().map(Refusal::reason);
        problem.details.insert("last_refusal".into(), last.into());
        problem
    }

    /// Puts shard, owner and epoch into the headers. A header that is set already keeps its value.
    fn locate(&mut self, shard: ShardId, owner: Option<&Owner>, epoch: Option<ShardEpoch>) {
        let mut put = |name: HeaderName, value: String| {
            if !self.headers.contains_key(&name)
                && let Ok(value) = HeaderValue::from_str(&value)
            {
                self.headers.insert(name, value);
            }
        };

        put(SHARD, shard.to_string());
        if let Some(owner) = owner {
            put(OWNER, format!("{} {}", owner.name, owner.address));
        }
        if let Some(epoch) = epoch {
            put(EPOCH, epoch.to_string());
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut body = self.details;
        body.insert("type".into(), format!("{PROBLEM_TYPE}{}", self.reason.to_lowercase()).into());
        body.insert("title".into(), self.reason.replace('_', " ").to_lowercase().into());
        body.insert("status".into(), self.status.as_u16().into());
        body.insert("detail".into(), self.detail.into());
        body.insert("reason".into(), self.reason.into());
        if let Some(wait) = self.retry_after {
            body.insert("retry_after_ms".into(), u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).into());
        }

        let mut response = (self.status, *self.headers, format!("{}\n", Value::Object(body))).into_response();
        let kind = HeaderValue::from_static("application/problem+json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);

        if matches!(self.status.as_u16(), 429 | 503 | 504)
            && let Some(wait) = self.retry_after
        {
            // `Retry-After` counts whole seconds. Round up, because zero would mean "at once".
            let seconds = wait.as_millis().div_ceil(1000).max(1);
            if let Ok(seconds) = HeaderValue::from_str(&seconds.to_string()) {
                response.headers_mut().insert(header::RETRY_AFTER, seconds);
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_model::AgentId;

    #[test]
    fn a_call_whose_application_failed_is_not_told_that_nothing_was_done() {
        let last_refusal = Some(Refusal::AppUnavailable { kind: "job".into(), why: "status 500".into() });
        let (agent, attempts) = (AgentId::new("job/a").unwrap(), Attempts { last_refusal, ..Attempts::default() });
        let error = RouterError::DeadlineExceeded { agent, shard: None, within: Duration::from_secs(1), attempts };
        let detail = Problem::routed(&error, None).with_next_step(&error, Some("k")).detail;
        assert!(
            detail.ends_with("the application may have been called. Repeat it with `Idempotency-Key: k`"),
            "{detail}"
        );
    }
}
