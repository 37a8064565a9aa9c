//! Distinguishes a service's own answers from the answers of its Leasehold middleware.
//!
//! The middleware refuses a request with the status 421 or 503. It answers 504 in place of the service if the lease
//! ended while the request ran. A service may use these statuses too, so the middleware adds headers of its own. Such
//! an answer is meant for the gateway, which may repeat the request.

use super::hop::Destination;
use crate::router::policy::Outcome;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use leasehold_model::ShardId;
use leasehold_model::error::Refusal;
use leasehold_rpc::middleware::{MEMBER, NONE, OUTCOME, SHARD, UNKNOWN};
use leasehold_rpc::tunnel::Body;
use serde::Deserialize;
use std::time::Duration;
use tokio::time::timeout;

/// How long the body of a refusal is awaited. The body only explains the refusal, so the gateway can do without it.
const BODY_PATIENCE: Duration = Duration::from_millis(100);
/// The most bytes of a refusal's body that are read.
const MAX_BODY: usize = 4096;

/// What an answer of the middleware means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Another executor listens at the owner's address. It ran nothing.
    Stranger,
    /// The request's own shard was refused before anything ran.
    Refused(ShardId),
    /// The request has no key, and its handler may need to create one. The host serves no shard for a new key to belong
    /// to, so it ran nothing.
    NoShard,
    /// The handler entered a shard other than the request's, and was refused. It may already have changed the data of
    /// the request's own key.
    RefusedAnotherShard,
    /// The middleware does not know whether the request took effect. Either the lease ended while it ran, or the
    /// handler has not learnt the outcome of a call or a commit.
    Unknown,
}

/// The meaning of `response`, or `None` if it is the service's own answer. `shard` is the shard of the request's key.
pub(crate) fn of(response: &Response<Body>, to: &Destination, shard: Option<ShardId>) -> Option<Verdict> {
    let headers = response.headers();
    match response.status() {
        StatusCode::GATEWAY_TIMEOUT => (headers.get(OUTCOME)? == UNKNOWN).then_some(Verdict::Unknown),
        StatusCode::MISDIRECTED_REQUEST if !headers.contains_key(SHARD) => {
            (headers.get(MEMBER)? != to.host.member).then_some(Verdict::Stranger)
        }
        StatusCode::MISDIRECTED_REQUEST | StatusCode::SERVICE_UNAVAILABLE => Some(match (headers.get(SHARD)?, shard) {
            (refused, _) if refused == NONE => Verdict::NoShard,
            (refused, Some(shard)) if *refused == shard.to_string() => Verdict::Refused(shard),
            _ => Verdict::RefusedAnotherShard,
        }),
        _ => None,
    }
}

impl Verdict {
    /// The outcome of the attempt, with its cause. The text names no executor, because the
    /// gateway's caller may read it.
    pub(crate) async fn explain(self, response: Response<Body>, shard: Option<ShardId>) -> Outcome {
        match self {
            Self::Stranger => Outcome::unreachable("another process answers at the executor's address"),
            Self::Refused(shard) => Outcome::Refused(refusal(response.into_body(), shard).await),
            Self::NoShard => Outcome::unreachable("the executor serves no shard for a new key"),
            Self::Unknown => Outcome::Unknown(
                "the executor lost the shard while the request ran, or a call or commit of its handler has an unknown \
                 outcome; see the executor's log"
                    .to_owned(),
            ),
            Self::RefusedAnotherShard => {
                let refused = String::from_utf8_lossy(response.headers()[SHARD].as_bytes());
                Outcome::Unknown(match shard {
                    Some(shard) => format!(
                        "the executor refused shard {refused}, but the request has a key on shard {shard}: its handler \
                         enters another key. Check route.key, and reach other keys through the gateway"
                    ),
                    None => format!(
                        "the executor refused shard {refused}, but the request has no key, so it did not go to that \
                         shard's owner. Say where the key is with --key or route.key, such as path:/rooms/{{key}}"
                    ),
                })
            }
        }
    }
}

/// The fields of the middleware's refusal (`NotMine`) that name its cause.
#[derive(Default, Deserialize)]
struct Cause {
    reason: String,
    why: Option<String>,
}

/// Reads the cause of a refusal from its body. If the body does not say, a hand-over is assumed.
async fn refusal(body: Body, shard: ShardId) -> Refusal {
    let body = timeout(BODY_PATIENCE, Limited::new(body, MAX_BODY).collect()).await.ok().and_then(Result::ok);
    let Cause { reason, why } = body.and_then(|it| serde_json::from_slice(&it.to_bytes()).ok()).unwrap_or_default();

    let why = why.map_or_else(|| "its owner does not serve it now".to_owned(), |why| format!("its owner says: {why}"));
    match reason.as_str() {
        "SHARDING_NOT_READY" => Refusal::ShardingNotReady { executor: "(not shown)".to_owned() },
        "SHARD_UNASSIGNED" => Refusal::ShardUnassigned { shard, why },
        _ => Refusal::HandoffInProgress { shard, why },
    }
}
