//! Serves one request whose shard the layer has entered.
//!
//! The service's future, the request's body and the answer's body must all stop when the shard is handed over or lost.
//! This module ties them to one [`Admission`]. A streamed body or a WebSocket goes on after the answer's headers are
//! sent, so it takes over the request's entry.

use super::admission::Admission;
use super::download::{Download, Kind};
use super::extract::Offered;
use super::upload::Upload;
use super::websocket::Relay;
use super::{Answer, ResponseBody, answers};
use crate::{Entry, RequestBody};
use http::{Method, Request, StatusCode, header};
use http_body::Body;
use std::sync::Arc;

/// Calls the service. The answer's body, or its WebSocket, keeps `entry` until it has ended.
pub(super) async fn serve<S, E, F>(
    entry: Entry<S>,
    request: Request<RequestBody>,
    call: impl FnOnce(Request<RequestBody>) -> F,
) -> Result<Answer, E>
where
    S: Send + Sync + 'static,
    F: Future<Output = Result<Answer, E>>,
{
    let admission = Arc::new(Admission::new(entry.lease().clone()));
    let entry = Arc::new(entry);

    let (mut head, body) = request.into_parts();
    head.extensions.insert(Offered(Arc::downgrade(&entry)));
    let method = head.method.clone();
    let relay = Relay::intercept(&mut head).await;
    let body = RequestBody::new(Upload { body, admission: Arc::clone(&admission) });

    let answer = match admission.run(call(Request::from_parts(head, body))).await {
        Ok(answer) => answer?,
        Err(why) => return Ok(answers::unknown(why)),
    };

    let status = answer.status();
    if let Err(why) = admission.check() {
        // The request was cut, so it must not report success. An error response is passed on: it acknowledges no write,
        // and may be more specific than `OUTCOME_UNKNOWN`, for example if storage refused the write.
        let is_error = status.is_client_error() || status.is_server_error();
        return Ok(if is_error { answer } else { answers::unknown(why) });
    }

    // HTTP/1 accepts a WebSocket with 101, and HTTP/2 with a successful CONNECT.
    let upgrades = status == StatusCode::SWITCHING_PROTOCOLS || (method == Method::CONNECT && status.is_success());
    if upgrades && let Some(relay) = relay {
        relay.spawn(entry);
        return Ok(answer);
    }

    if answer.body().is_end_stream() {
        return Ok(answer);
    }
    let kind = if method == Method::GET && is_event_stream(&answer) { Kind::Subscription } else { Kind::Result };
    Ok(answer.map(|body| ResponseBody::new(Download::new(body, entry, admission, kind))))
}

fn is_event_stream(answer: &Answer) -> bool {
    let media_type = answer.headers().get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()?.split(';').next());
    media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case("text/event-stream"))
}
