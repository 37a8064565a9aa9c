//! Calls a bridged application: one POST for each question, with a deadline and a limit on concurrent calls.

use super::{ANSWER_MOST, BridgeSettings, answer};
use crate::agent_type::{Admission, Decider, Decision, Question, Undecided};
use async_trait::async_trait;
use axum::body::Body;
use axum::http::{Method, Request, Response, StatusCode, Uri, header};
use futures::StreamExt;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::TokioExecutor;
use leasehold_credentials::File;
use leasehold_model::InvalidValue;
use leasehold_persistence::tls;
use serde_json::{Value, json};
use std::error::Error;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The most characters of an application's error text that are passed on.
const WORDS_MOST: usize = 1000;
/// The most bytes that are read of an answer whose status is not 200.
const REFUSAL_MOST: usize = 64 * 1024;

/// The client of one application.
pub(super) struct App(Arc<Inner>);

struct Inner {
    /// The application's URL, without a slash at its end.
    base: String,
    client: Client<tls::Connector, Body>,
    calls: Semaphore,
    settings: BridgeSettings,
    /// Whether the application was last logged as not answering.
    away: AtomicBool,
}

impl App {
    pub(super) fn new(url: &str, settings: BridgeSettings) -> Result<Self, InvalidValue> {
        let refused = || InvalidValue::new("url", url, "http://HOST:PORT or https://HOST:PORT, with a path if need be");
        let uri: Uri = url.parse().map_err(|_| refused())?;
        let encrypted = uri.scheme_str() == Some("https");
        let is_http = encrypted || uri.scheme_str() == Some("http");
        if !is_http || uri.host().is_none_or(str::is_empty) || uri.query().is_some() {
            return Err(refused());
        }

        let ca_file = settings.ca_file.as_ref().map(|path| File::new("bridge.ca_file", path));
        let connector = tls::connector(encrypted, ca_file.clone(), settings.timeout).map_err(|why| {
            let file = ca_file.map(|file| file.to_string()).unwrap_or_default();
            InvalidValue::new("ca_file", file, format!("certificates to trust, in PEM: {why}"))
        })?;
        let client = Client::builder(TokioExecutor::new()).build(connector);

        let base = url.trim_end_matches('/').to_owned();
        let calls = Semaphore::new(settings.calls.clamp(1, Semaphore::MAX_PERMITS));
        Ok(Self(Arc::new(Inner { base, client, calls, settings, away: AtomicBool::new(false) })))
    }
}

#[async_trait]
impl Decider for App {
    async fn decide(&self, question: Question, admission: Admission) -> Result<Decision, Undecided> {
        let inner = Arc::clone(&self.0);
        // The reserved quotas count as unused until the request is sent.
        admission.set_spent(false);

        // The call runs on the runtime's workers, not on the actors' thread. Dropping the set cancels it.
        let mut asking = JoinSet::new();
        asking.spawn(async move {
            let within = inner.settings.timeout;
            let mut request = inner.request(&question, &admission)?;
            let connection = capture_connection(&mut request);
            let decided = timeout(within, inner.ask(request, question.state, &admission)).await.unwrap_or_else(|_| {
                admission.set_spent(connection.connection_metadata().is_some());
                Err(Undecided::Away(format!("no answer within {}", humantime::format_duration(within))))
            });
            // If the admission has ended, the application may not have been asked at all. A failure then does not show
            // that it is down.
            if admission.stands() {
                inner.note(&decided);
            }
            decided
        });

        match asking.join_next().await {
            Some(Ok(decided)) => decided,
            Some(Err(error)) => Err(Undecided::Away(format!("asking it broke off: {error}"))),
            None => Err(Undecided::Away("asking it broke off".to_owned())),
        }
    }
}

impl Inner {
    /// Logs one line when the application stops answering, and one when it answers again.
    fn note(&self, decided: &Result<Decision, Undecided>) {
        let url = &self.base;
        match decided {
            Err(Undecided::Away(why)) if !self.away.swap(true, Ordering::Relaxed) => {
                tracing::warn!(url, why, "the application does not answer: calls of its agents wait, and fail with it");
            }
            Err(Undecided::Away(_)) => {}
            Ok(_) | Err(Undecided::Unusable(_)) => {
                if self.away.swap(false, Ordering::Relaxed) {
                    tracing::info!(url, "the application answers again");
                }
            }
        }
    }

    async fn ask(&self, request: Request<Body>, state: Value, admission: &Admission) -> Result<Decision, Undecided> {
        let _place = self.calls.acquire().await.map_err(|_| Undecided::Away("the executor ends".to_owned()))?;
        admission.set_spent(true);
        // The lease may have ended during the wait for a place, or while the machine slept.
        if !admission.stands() {
            admission.set_spent(false);
            return Err(Undecided::Away("its shard is not held any more".to_owned()));
        }

        let response = self.client.request(request).await.map_err(|error| {
            admission.set_spent(!error.is_connect());
            unreached(&error)
        })?;
        let response = response.map(Body::new);

        let status = response.status();
        if status == StatusCode::OK {
            let body = body(response, ANSWER_MOST).await.map_err(Undecided::Away)?;
            let body = body.ok_or_else(|| Undecided::Unusable(format!("the body is over {ANSWER_MOST} bytes")))?;
            return answer::decision(&body, state, admission).map_err(Undecided::Unusable);
        }

        let later = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_EARLY, StatusCode::TOO_MANY_REQUESTS];
        let said = words(response, admission).await;
        if status.is_server_error() || later.contains(&status) {
            Err(Undecided::Away(format!("status {status}{}", quoted(&said?))))
        } else if status.is_client_error() {
            let said = said?;
            Ok(Decision::Reject(if said.is_empty() { format!("status {status}") } else { said }))
        } else {
            Err(Undecided::Unusable(format!("status {status}: expected 200, 4xx or 5xx")))
        }
    }

    fn request(&self, question: &Question, admission: &Admission) -> Result<Request<Body>, Undecided> {
        let Question { agent, method, payload, state, idempotency_key, epoch } = question;
        let path = [agent.kind(), agent.key(), method].map(segment).join("/");
        let mut body = json!({
            "state": state, "payload": payload, "idempotency_key": idempotency_key, "epoch": epoch.get(),
        });
        let reserved = admission.reserved();
        if !reserved.is_empty() {
            body["reserved"] = json!(reserved);
        }

        Request::builder()
            .method(Method::POST)
            .uri(format!("{}/agents/{path}", self.base))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .body(Body::from(body.to_string()))
            .map_err(|error| Undecided::Unusable(format!("its address cannot be called: {error}")))
    }
}

/// Percent-encodes one segment of a path. A text of dots alone is encoded too, as `.` and `..` have a meaning in paths.
fn segment(text: &str) -> String {
    let dots = text.bytes().all(|byte| byte == b'.');
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_~".contains(&byte) || (byte == b'.' && !dots) {
            out.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

/// The whole body; `None` if it is longer than `most`.
async fn body(response: Response<Body>, most: usize) -> Result<Option<Vec<u8>>, String> {
    let mut stream = response.into_body().into_data_stream();
    let mut body = Vec::new();
    while let Some(part) = stream.next().await {
        body.extend_from_slice(&part.map_err(|error| format!("its answer broke off: {}", chain(&error)))?);
        if body.len() > most {
            return Ok(None);
        }
    }
    Ok(Some(body))
}

/// The shortened text of an answer whose status is not 200. The quotas that it has used are reported to `admission`.
async fn words(response: Response<Body>, admission: &Admission) -> Result<String, Undecided> {
    let body = body(response, REFUSAL_MOST).await.map_err(Undecided::Away)?.unwrap_or_default();
    answer::report_failed_use(&body, admission);
    Ok(String::from_utf8_lossy(&body).trim().chars().take(WORDS_MOST).collect())
}

fn quoted(said: &str) -> String {
    if said.is_empty() { String::new() } else { format!(": {said}") }
}

/// Why a question was not answered at all.
fn unreached(error: &(dyn Error + 'static)) -> Undecided {
    match tls::lasting(error, "bridge.ca_file") {
        Some(why) => Undecided::Unusable(why),
        None => Undecided::Away(chain(error)),
    }
}

/// The text of an error and of its sources, because "client error (Connect)" alone does not say why.
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    for _ in 0..8 {
        let Some(error) = source else { break };
        let said = error.to_string();
        if !text.contains(&said) {
            text = format!("{text}: {said}");
        }
        source = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tower::Service;

    #[test]
    fn segments_of_a_path_are_encoded() {
        for (text, encoded) in [("a-b_c.d~1", "a-b_c.d~1"), ("a/b c", "a%2Fb%20c"), ("..", "%2E%2E"), ("ü", "%C3%BC")]
        {
            assert_eq!(segment(text), encoded);
        }
    }

    #[tokio::test]
    async fn an_url_that_cannot_be_called_is_refused() {
        for url in ["a:1", "http://", "https://", "http://a:1?x=1", "ftp://a:1", "http://a b"] {
            assert!(App::new(url, BridgeSettings::default()).is_err_and(|error| error.field == "url"), "{url}");
        }
        assert!(App::new("http://127.0.0.1:9000/base/", BridgeSettings::default()).is_ok());
    }

    #[tokio::test]
    async fn a_handshake_that_is_not_answered_ends_in_time() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri: Uri = format!("https://{}", silent.local_addr().unwrap()).parse().unwrap();
        let mut connector = tls::connector(false, None, Duration::from_millis(50)).unwrap();
        let connecting = timeout(Duration::from_secs(20), connector.call(uri)).await.expect("it has ended");
        assert!(connecting.err().unwrap().is::<tokio::time::error::Elapsed>());
    }
}
