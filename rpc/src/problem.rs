//! A service's error responses, in `application/problem+json`.

use crate::middleware::{OUTCOME, UNKNOWN};
use hyper::header::{self, HeaderValue};
use hyper::{Response, StatusCode};
use leasehold_model::refusal::OUTCOME_UNKNOWN;
use serde_json::{Value, json};

/// The start of a problem's `type`. It is an identifier, not a link.
pub const PROBLEM_TYPE: &str = "https://github.com/leasehold/leasehold/blob/main/docs/reference/errors.md#";

/// A response whose body has the standard fields and those of the object `fields`.
pub fn response(status: StatusCode, reason: &str, detail: &str, mut fields: Value) -> Response<String> {
    let name = reason.to_lowercase();
    fields["type"] = json!(format!("{PROBLEM_TYPE}{name}"));
    fields["title"] = json!(name.replace('_', " "));
    fields["status"] = json!(status.as_u16());
    fields["detail"] = json!(detail);
    fields["reason"] = json!(reason);

    let mut response = Response::new(format!("{fields}\n"));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    response
}

/// The response to a request that was broken off.
pub fn unknown(why: impl std::fmt::Display) -> Response<String> {
    let detail = format!("{why}; the request may have run");
    let fields = json!({ "may_have_run": true });
    let mut answer = response(StatusCode::GATEWAY_TIMEOUT, OUTCOME_UNKNOWN, &detail, fields);
    answer.headers_mut().insert(OUTCOME, HeaderValue::from_static(UNKNOWN));
    answer
}
