//! Sends one HTTP request to an owner's reserved path, and works out what the answer proves.
//!
//! The request passes through the user's own server, and perhaps a proxy, and either may answer in the owner's place.
//! So each request, or *part*, of the body ends in one of three ways: with the owner's [`Response`], as certainly not
//! run ([`Outcome::Unreachable`]), or as perhaps run ([`Outcome::Unknown`]).

use super::{Posted, Shared, TestNetwork};
use crate::secret::Secret;
use crate::wire::{CONTENT_TYPE, MAX_RESPONSE_BYTES, Request, Response};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use leasehold_gateway::direct::{Chosen, Reuse};
use leasehold_gateway::router::policy::Outcome;
use leasehold_objects_storage::Error;
use leasehold_rpc::middleware::{CALL_PATH, PROOF};
use leasehold_rpc::tunnel::Body;
use ring::hmac::Key;
use std::sync::{Arc, OnceLock};

#[derive(Clone)]
pub(super) enum Destination {
    Executor(Chosen),
    /// The owner of this key in a test.
    Test(Arc<dyn TestNetwork>, Arc<str>),
}

/// One attempt of a request, encoded as a part of an HTTP body.
pub(super) struct Part {
    id: Arc<str>,
    pub json: Vec<u8>,
    /// Whether the part is sent. It can be set only once: to `true` when the body is built, or to `false` if the
    /// attempt ends before that. So a part that was reported as not sent is never sent later.
    pub is_sent: OnceLock<bool>,
}

impl Part {
    pub fn of(request: &Request) -> Arc<Self> {
        let json = serde_json::to_vec(request).expect("it has no map, and nothing that can fail");
        Arc::new(Self { id: request.id.clone(), json, is_sent: OnceLock::new() })
    }

    /// Decides that the part is sent, unless its attempt has ended first. Returns the decision.
    fn goes_out(&self) -> bool {
        *self.is_sent.get_or_init(|| true)
    }
}

fn given_up() -> Outcome {
    Outcome::unreachable("the attempt ended before it was sent")
}

fn body_of(parts: &[&Part]) -> Result<Bytes, Outcome> {
    let sent = Vec::from_iter(parts.iter().filter(|it| it.goes_out()).map(|it| &it.json[..]));
    match &sent[..] {
        [] => Err(given_up()),
        [only] => Ok(Bytes::copy_from_slice(only)),
        several => Ok([b"[", &several.join(&b',')[..], b"]"].concat().into()),
    }
}

impl Shared {
    /// Posts `parts` in one body, and returns how each has ended. The future has no deadline of its own.
    pub(super) fn post<'a>(
        &'a self,
        to: &'a Destination,
        key: &'a Key,
        reuse: Reuse<'a>,
        parts: &'a [&Part],
    ) -> BoxFuture<'a, Vec<Result<Response, Outcome>>> {
        Box::pin(async move {
            let exchange = async {
                let response = self.send(to, key, reuse, parts).await?;
                read(response, &Vec::from_iter(parts.iter().filter(|it| it.goes_out()).map(|it| &*it.id))).await
            };
            let mut responses = match exchange.await {
                Ok(responses) => responses.into_iter(),
                Err(outcome) => return vec![Err(outcome); parts.len()],
            };

            // Only the parts that were sent have responses.
            let mut ends = Vec::with_capacity(parts.len());
            for part in parts {
                let response = if part.goes_out() { responses.next() } else { None };
                ends.push(response.ok_or_else(given_up));
            }
            ends
        })
    }

    async fn send(
        &self,
        to: &Destination,
        key: &Key,
        reuse: Reuse<'_>,
        parts: &[&Part],
    ) -> Result<http::Response<Body>, Outcome> {
        let request = || {
            let body = body_of(parts)?;
            let request = http::Request::post(CALL_PATH)
                .header(header::CONTENT_TYPE, CONTENT_TYPE)
                .header(header::CONTENT_LENGTH, body.len())
                .header(PROOF, Secret::proof(key, &body));
            Ok(request.body(Body::new(Full::new(body))).expect("the path and the headers are ASCII"))
        };

        match to {
            Destination::Executor(chosen) => {
                self.direct().expect("it has chosen the executor").send(chosen, reuse, request).await
            }
            Destination::Test(network, object) => {
                let body = body_of(parts)?;
                test_response(network.post(object, Secret::proof(key, &body), body).await)
            }
        }
    }
}

fn test_response(posted: Posted) -> Result<http::Response<Body>, Outcome> {
    match posted {
        Posted::Answered(status, body) => {
            let response = http::Response::builder().status(status).header(header::CONTENT_TYPE, CONTENT_TYPE);
            Ok(response.body(Body::new(Full::new(Bytes::from(body)))).expect("the header is ASCII"))
        }
        Posted::NotSent => Err(Outcome::unreachable("the test has not sent the request")),
        Posted::Unanswered => Err(Outcome::Unknown("the test has lost the answer".to_owned())),
    }
}

/// Reads the responses to the requests `ids`. Only a response that names its request counts as the owner's answer,
/// because the server may have a catch-all route (M1).
async fn read(response: http::Response<Body>, ids: &[&str]) -> Result<Vec<Response>, Outcome> {
    let status = response.status();
    let unserved = || Ok(vec![Response::new(None, Err(not_served(status))); ids.len()]);

    // Without our content type, the answer comes from a server or a proxy, and not from Leasehold.
    if response.headers().get(header::CONTENT_TYPE).is_none_or(|it| !it.as_bytes().starts_with(CONTENT_TYPE.as_bytes()))
    {
        return match status {
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS | StatusCode::MISDIRECTED_REQUEST => {
                Err(Outcome::unreachable(format!("the owner's server answered {status}")))
            }
            StatusCode::NOT_IMPLEMENTED => unserved(),
            // A proxy or outer middleware may return such a status after it has passed the request on, so the request
            // may have run.
            _ if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT => {
                Err(Outcome::Unknown(format!("the owner's server answered {status}")))
            }
            _ => unserved(),
        };
    }

    let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
    let body = body.map_err(|why| Outcome::Unknown(format!("the answer broke off: {why}")))?.to_bytes();
    let responses = match body.first() {
        Some(b'[') => serde_json::from_slice::<Vec<Response>>(&body),
        // A single response answers a single request, or refuses a whole bundle that the owner has not read.
        Some(_) | None => serde_json::from_slice(&body).map(|only| vec![only; ids.len()]),
    };

    // A response must name its request. Only a refusal may name none.
    let fits = |(it, id): (&Response, &&str)| it.answers.as_deref().map_or(it.with.is_err(), |named| named == *id);
    match responses {
        Ok(responses) if responses.len() == ids.len() && responses.iter().zip(ids).all(fits) => Ok(responses),
        // A catch-all route has sent the request back.
        _ if serde_json::from_slice::<Request>(&body).is_ok() => unserved(),
        _ if status == StatusCode::SERVICE_UNAVAILABLE => Err(Outcome::unreachable("the owner has no holder")),
        _ if status.is_client_error() => unserved(),
        Ok(_) | Err(_) => Err(Outcome::Unknown(format!("the owner answered {status}, and did not name the call"))),
    }
}

fn not_served(status: StatusCode) -> Error {
    Error::UnknownMethod(format!(
        "the owner serves no calls, and answered {status}: it needs the middleware of Leasehold, \
         and POST {CALL_PATH} must reach that"
    ))
}
