//! The HTTP/1.1 request that opens a tunnel, and the gateway's answers.

use super::Body;
use crate::bounds::MEANT;
use crate::security::Denied;
use leasehold_model::membership::{Secret, TunnelNumber};
use leasehold_model::message::LeaseKey;
use leasehold_model::{ExecutorId, InvalidValue};
use std::fmt::Display;
use std::io;
use tonic::codegen::http::header::{CONNECTION, UPGRADE};
use tonic::codegen::http::{HeaderMap, HeaderValue, Response, StatusCode};

/// The route that opens a tunnel.
pub const TUNNEL_PATH: &str = "/v1/tunnel";
/// The route that opens a connection to a manager.
pub const MANAGER_PATH: &str = "/v1/tunnel/manager";

const PROTOCOL: &str = "leasehold-tunnel/1";
const NUMBER: &str = "leasehold-tunnel-number";
const SECRET: &str = "leasehold-tunnel-secret";
const SERVES: &str = "leasehold-tunnel-serves";
const REASON: &str = "leasehold-reason";

/// What an executor serves on its tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Serves {
    /// The gRPC services of `shard-executor`.
    Agents,
    /// The HTTP routes of a service that uses the library.
    Http,
}

impl Serves {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Agents => "agents",
            Self::Http => "http",
        }
    }
}

/// What an executor says when it opens a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// The executor's current id.
    pub executor: ExecutorId,
    /// The tunnel's number. It is higher than that of each earlier attempt under this id.
    pub number: TunnelNumber,
    /// The secret whose hash it registered.
    pub secret: Secret,
    /// What it will serve.
    pub serves: Serves,
}

impl Hello {
    /// Reads the headers of a request for [`TUNNEL_PATH`].
    ///
    /// # Errors
    /// Names the header that is missing or wrong.
    pub fn parse(headers: &HeaderMap) -> Result<Self, Rejection> {
        check_upgrade(headers)?;
        let number = |text: &str| TunnelNumber::new(text.parse().ok().filter(|number| *number > 0)?).ok();
        let serves = |text: &str| [Serves::Agents, Serves::Http].into_iter().find(|it| it.as_str() == text);
        Ok(Self {
            executor: field(headers, MEANT, "an executor's id", |text| text.parse().ok())?,
            number: field(headers, NUMBER, "1 to 9223372036854775807", number)?,
            secret: field(headers, SECRET, "64 hexadecimal digits", parse_secret)?,
            serves: field(headers, SERVES, "agents or http", serves)?,
        })
    }

    /// The headers of the request for [`TUNNEL_PATH`].
    #[must_use]
    pub fn headers(&self) -> HeaderMap {
        let mut secret = value(self.secret.0.map(|byte| format!("{byte:02x}")).concat());
        secret.set_sensitive(true);
        let mut headers = upgrade_headers();
        headers.insert(MEANT, value(self.executor));
        headers.insert(NUMBER, self.number.0.into());
        headers.insert(SECRET, secret);
        headers.insert(SERVES, value(self.serves.as_str()));
        headers
    }
}

fn parse_secret(text: &str) -> Option<Secret> {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let bytes: Option<Vec<u8>> = (0..64).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok()).collect();
    bytes?.try_into().ok().map(LeaseKey)
}

/// Reads one header. The error never quotes a secret.
pub(super) fn field<T>(
    headers: &HeaderMap,
    name: &str,
    accepted: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Result<T, Rejection> {
    let text = headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let shown = if name == SECRET { "(hidden)" } else { text };
    parse(text).ok_or_else(|| Rejection::Invalid(InvalidValue::new(name, shown, accepted)))
}

pub(super) fn value(text: impl Display) -> HeaderValue {
    text.to_string().try_into().expect("ids, addresses and reasons are printable ASCII")
}

pub(super) fn upgrade_headers() -> HeaderMap {
    HeaderMap::from_iter([(CONNECTION, value("upgrade")), (UPGRADE, value(PROTOCOL))])
}

pub(super) fn check_upgrade(headers: &HeaderMap) -> Result<(), Rejection> {
    field(headers, UPGRADE.as_str(), PROTOCOL, |text| text.eq_ignore_ascii_case(PROTOCOL).then_some(()))
}

/// The answer that accepts a tunnel.
#[must_use]
pub fn accepted() -> Response<Body> {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = upgrade_headers();
    response
}

/// Why a gateway refuses to upgrade a connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// TLS, a certificate or the join token is missing.
    #[error(transparent)]
    Denied(Denied),
    /// The executor is unknown, or its secret is wrong. The answer does not say which.
    #[error("the gateway knows no executor with this secret; check that it reaches this cluster's managers")]
    NotAccepted,
    /// The gateway is stopping.
    #[error("the gateway is stopping")]
    Leaving,
    /// The gateway holds as many connections as it may.
    #[error("the gateway is full; add another gateway")]
    Full,
    /// The gateway cannot connect to any manager.
    #[error("the gateway reaches no manager; check its route.managers")]
    NoManager,
    /// A header is missing or wrong.
    #[error(transparent)]
    Invalid(InvalidValue),
}

impl Rejection {
    /// The machine-readable reason.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Denied(denied) => denied.reason(),
            Self::NotAccepted => "BAD_TUNNEL_SECRET",
            Self::Leaving => "DRAINING",
            Self::Full => "OVERLOADED",
            Self::NoManager => "UNREACHABLE",
            Self::Invalid(_) => "INVALID_FIELD",
        }
    }

    /// The HTTP answer for this rejection. It closes the connection.
    #[must_use]
    pub fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::new(format!("{self}\n")));
        *response.status_mut() = match self {
            Self::Denied(_) => StatusCode::UNAUTHORIZED,
            Self::NotAccepted => StatusCode::FORBIDDEN,
            Self::Full => StatusCode::TOO_MANY_REQUESTS,
            Self::Leaving | Self::NoManager => StatusCode::SERVICE_UNAVAILABLE,
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
        };
        response.headers_mut().insert(REASON, value(self.reason()));
        response.headers_mut().insert(CONNECTION, value("close"));
        response
    }
}

/// Checks the gateway's answer. The error wraps the [`Rejection`], if the answer is one.
pub(super) fn check_answer<B>(answer: &Response<B>) -> io::Result<()> {
    let status = answer.status();
    let headers = answer.headers();
    if status == StatusCode::SWITCHING_PROTOCOLS && check_upgrade(headers).is_ok() {
        return Ok(());
    }

    let others = [Rejection::NotAccepted, Rejection::Leaving, Rejection::Full, Rejection::NoManager];
    let mut known = Denied::ALL.into_iter().map(Rejection::Denied).chain(others);
    Err(match known.find(|known| headers.get(REASON).is_some_and(|reason| reason == known.reason())) {
        Some(rejection) => io::Error::other(rejection),
        None => io::Error::other(format!("it answered {status}; check that this is a gateway's tunnels.address")),
    })
}
