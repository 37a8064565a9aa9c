//! The HTTP answers that the layer gives itself, in place of the service's.

use super::Answer;
use super::admission::Cut;
use super::proof::Unproven;
use http::{HeaderValue, Response, StatusCode, header};
use leasehold_model::InvalidValue;
use leasehold_model::error::Refusal;
use leasehold_rpc::middleware::{NONE, SHARD};
use leasehold_rpc::problem;
use leasehold_rpc::status::details;
use serde_json::json;

/// 204, for a gateway that checks whether it reaches this process.
pub(super) fn probe() -> Answer {
    let mut answer = Response::new(String::new().into());
    *answer.status_mut() = StatusCode::NO_CONTENT;
    answer
}

/// 421, for a request that a gateway addressed to another member. `id` is this process's registration.
pub(super) fn wrong_member(id: &str) -> Answer {
    let detail = format!("this is member {id}, and the request is meant for another");
    problem::response(StatusCode::MISDIRECTED_REQUEST, "WRONG_MEMBER", &detail, json!({})).map(Into::into)
}

/// 403, for a request without a gateway's proof. A gateway gets a refusal that makes it send the request again, since its
/// keys or its waiver may differ from this process's for a moment.
pub(super) fn unproven(why: Unproven) -> Answer {
    const DETAIL: &str = "this port serves only the cluster's gateways; send the request to a unit's public port, or \
        list its path with open_path";
    let refuse = |status| problem::response(status, "NOT_FROM_GATEWAY", DETAIL, json!({})).map(Into::into);
    match why {
        Unproven::Direct => refuse(StatusCode::FORBIDDEN),
        Unproven::Forwarded => {
            let mut answer = refuse(StatusCode::MISDIRECTED_REQUEST);
            answer.headers_mut().insert(SHARD, HeaderValue::from_static(NONE));
            answer
        }
    }
}

/// 400, for a request whose key cannot be used.
pub(super) fn invalid_key(invalid: InvalidValue) -> Answer {
    let refusal = Refusal::InvalidField(invalid);
    let fields = json!(details(&refusal));
    problem::response(StatusCode::BAD_REQUEST, refusal.reason(), &refusal.to_string(), fields).map(Into::into)
}

/// 500, for a request that was refused `shard` after it had already entered a shard. The usual refusal would tell the
/// caller that nothing has run, which may be false.
pub(super) fn refused_late(shard: &str) -> Answer {
    failure(&format!("the request had entered a shard when it was refused shard {shard}; a part of it may have run"))
}

/// An ordinary 500.
pub(super) fn failure(why: &str) -> Answer {
    let mut answer = Response::new(format!("{why}\n").into());
    *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    answer
}

/// 504 `OUTCOME_UNKNOWN`, for a request that was cut and may or may not have taken effect.
pub(super) fn unknown(why: Cut) -> Answer {
    problem::unknown(why).map(Into::into)
}
