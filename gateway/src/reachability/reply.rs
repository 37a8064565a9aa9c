//! The probe of a service, and what its answer means. Gateways and units both judge by this.
//!
//! Leasehold's middleware answers a probe, and *marks* the answer with its executor's id. Whatever stands in front of the
//! middleware may answer instead: a rate limiter, a server that is full, a proxy, or a *stranger*, which is another
//! process at the executor's address.

use http::{Request, Response, StatusCode, header};
use leasehold_model::{Address, ExecutorId};
use leasehold_rpc::http1::Connection;
use leasehold_rpc::middleware::{MEMBER, PROBE_PATH};
use leasehold_rpc::tunnel::Body;

/// How a probe was answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply {
    /// The middleware of the executor that was asked has answered.
    Member,
    /// The middleware of another executor has.
    OtherMember,
    /// 429 without a mark. A rate limiter has answered, so the service is there.
    Limited,
    /// 503 without a mark. A service that is full answers so, but so does a proxy that cannot reach it.
    Unavailable,
    /// 502 or 504 without a mark, from a proxy that cannot reach the service.
    BadGateway,
    /// Any other answer without a mark: from a service without the middleware, or from a stranger.
    Unmarked,
    /// The connection was closed without an answer.
    Closed,
}

impl Reply {
    /// Sends the probe for `executor` on a connection to `address`. It has no deadline.
    pub async fn ask(connection: &mut Connection, address: &Address, executor: ExecutorId) -> Self {
        match connection.send(request(address, executor)).await {
            Ok(answer) => Self::of(&answer, executor),
            Err(_) => Self::Closed,
        }
    }

    fn of(answer: &Response<Body>, executor: ExecutorId) -> Self {
        let mark = answer.headers().get(MEMBER);
        if mark.is_some_and(|mark| *mark != executor.to_string()) {
            return Self::OtherMember;
        }

        // The status is checked too, so that a server that echoes headers does not pass.
        match answer.status() {
            StatusCode::NO_CONTENT if mark.is_some() => Self::Member,
            StatusCode::TOO_MANY_REQUESTS => Self::Limited,
            StatusCode::SERVICE_UNAVAILABLE => Self::Unavailable,
            StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Self::BadGateway,
            _ => Self::Unmarked,
        }
    }
}

pub(super) fn request(address: &Address, executor: ExecutorId) -> Request<Body> {
    let probe = Request::get(PROBE_PATH).header(header::HOST, address.as_str()).header(MEMBER, executor.to_string());
    probe.body(Body::empty()).expect("an address and an id are ASCII")
}
