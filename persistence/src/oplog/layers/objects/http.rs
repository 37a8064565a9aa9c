//! The HTTP client for S3: hyper over rustls with ring, as everywhere in this workspace.
//!
//! `object_store` signs requests, retries them and parses the answers. This module makes a single attempt with a
//! deadline, and turns S3's refusals into typed errors.

use super::MAX_CALLS;
use super::errors::{NoCredentials, Refusal, Slow};
use crate::tls;
use async_trait::async_trait;
use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::http::response::Parts;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use leasehold_credentials::File;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

/// How long an unused connection is kept. Servers close theirs after about a minute.
const IDLE: Duration = Duration::from_secs(20);

/// The most bytes of a refusal's body that are read.
const MAX_REFUSAL: usize = 64 << 10;

/// The setting that names the file of trusted certificates.
const CA_KEY: &str = "oplog.archive.ca_file";

/// Creates HTTP clients for `object_store`.
#[derive(Debug, Clone)]
pub(super) struct Connector {
    tls: tls::Connector,
    attempt: Duration,
    /// S3's own host. A request to any other host is a request for credentials.
    host: String,
}

impl Connector {
    /// For S3 at `host`. Certificates are read only if they are needed.
    ///
    /// # Errors
    /// What is wrong with the certificates.
    pub fn new(host: String, encrypted: bool, ca_file: Option<&Path>, attempt: Duration) -> Result<Self, String> {
        let ca_file = ca_file.map(|path| File::new(CA_KEY, path));
        Ok(Self { tls: tls::connector(encrypted, ca_file, attempt)?, attempt, host })
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE).pool_max_idle_per_host(MAX_CALLS);
        let client = client.build(self.tls.clone());
        Ok(HttpClient::new(Service { client, attempt: self.attempt, host: self.host.clone() }))
    }
}

#[derive(Debug)]
struct Service {
    client: Client<tls::Connector, HttpRequestBody>,
    attempt: Duration,
    host: String,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().host().unwrap_or_default().trim_matches(|c| "[]".contains(c)).to_owned();
        let attempt = timeout(self.attempt, self.exchange(request)).await;
        let outcome = attempt.unwrap_or_else(|_| Err(HttpError::new(HttpErrorKind::Timeout, Slow(self.attempt))));
        match outcome {
            Err(error) if host != self.host => {
                let message = format!("{host} was asked for some: {}", deepest(&error));
                Err(HttpError::new(error.kind(), NoCredentials(message)))
            }
            outcome => outcome,
        }
    }
}

/// The text of the root cause of `error`.
fn deepest(error: &HttpError) -> String {
    let first: &(dyn std::error::Error + 'static) = error;
    let last = std::iter::successors(Some(first), |error| (**error).source()).take(16).last();
    last.map(ToString::to_string).unwrap_or_default()
}

impl Service {
    /// Sends `request`, and returns once the answer's head has arrived. The body is read here only if it may be a
    /// refusal.
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.client.request(request).await.map_err(|error| {
            // `object_store` may retry either kind, which is safe because a path always has the same bytes.
            let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Request };
            match tls::lasting(&error, CA_KEY) {
                Some(why) => HttpError::new_boxed(kind, why.into()),
                None => HttpError::new(kind, error),
            }
        })?;

        let (parts, body) = response.into_parts();
        if !may_be_refusal(parts.status) {
            return Ok(HttpResponse::from_parts(parts, HttpResponseBody::new(body.map_err(interrupted))));
        }

        let body = Limited::new(body, MAX_REFUSAL).collect().await;
        let body = body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?.to_bytes();
        refusal(&parts, &String::from_utf8_lossy(&body))?;
        Ok(HttpResponse::from_parts(parts, HttpResponseBody::from(body)))
    }
}

fn interrupted(error: hyper::Error) -> HttpError {
    HttpError::new(HttpErrorKind::Interrupted, error)
}

/// Whether an answer's body must be read for S3's error code. That excludes the statuses that `object_store` retries or
/// interprets by itself.
fn may_be_refusal(status: StatusCode) -> bool {
    let left_to_object_store = [
        StatusCode::NOT_MODIFIED,
        StatusCode::REQUEST_TIMEOUT,
        StatusCode::CONFLICT,
        StatusCode::PRECONDITION_FAILED,
        StatusCode::TOO_MANY_REQUESTS,
    ];
    let is_failure = status.is_redirection() || status.is_client_error() || status == StatusCode::NOT_IMPLEMENTED;
    is_failure && !left_to_object_store.contains(&status)
}

/// Turns an error answer into a [`Refusal`], unless it only says that the object does not exist.
///
/// Only the code `NoSuchKey` counts as a missing object. The status 404 alone may also mean a wrong bucket, or a server
/// that is not S3.
fn refusal(parts: &Parts, body: &str) -> Result<(), HttpError> {
    let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>")).map_or("", |(code, _)| code);
    if parts.status == StatusCode::NOT_FOUND && code == "NoSuchKey" {
        return Ok(());
    }
    let code = code.chars().filter(char::is_ascii_alphanumeric).take(64).collect();
    Err(HttpError::new(HttpErrorKind::Unknown, Refusal { status: parts.status.as_u16(), code }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::error::Error as _;

    fn refused(status: u16, body: &str) -> Option<Refusal> {
        let status = StatusCode::from_u16(status).unwrap();
        if !may_be_refusal(status) {
            return None;
        }
        let (parts, ()) = hyper::Response::builder().status(status).body(()).unwrap().into_parts();
        let error = refusal(&parts, body).err()?;
        error.source().unwrap().downcast_ref::<Refusal>().cloned()
    }

    #[test]
    fn only_what_s3_itself_calls_an_absent_object_is_one() {
        let error =
            |code: &str| format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>x</Message></Error>");
        let refusal = |status, code: &str| Some(Refusal { status, code: code.into() });
        for (status, body, expected) in [
            (404, error("NoSuchKey"), None),
            (404, error("NoSuchBucket"), refusal(404, "NoSuchBucket")),
            (404, "<html>not here</html>".into(), refusal(404, "")),
            (403, error("Access\nDenied<"), refusal(403, "AccessDenied")),
            (301, String::new(), refusal(301, "")),
            (501, error("NotImplemented"), refusal(501, "NotImplemented")),
            (503, error("SlowDown"), None),
            (412, error("PreconditionFailed"), None),
            (200, String::new(), None),
        ] {
            assert_eq!(refused(status, &body), expected, "{status} {body}");
        }
    }
}
