//! What holds for every request and answer, whatever the route.

use super::server::{SILENCE, Stop};
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, Version, header};
use axum::response::Response;
use futures::{StreamExt, stream};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;
use tokio::time::sleep;
use tower::ServiceExt;

/// Marks a request that came after the server began to stop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stopping;

/// Answers `request` from `routes`.
pub(super) async fn answer(routes: Router, mut request: Request, stop: Stop) -> Result<Response, Infallible> {
    if *stop.begun.borrow() {
        request.extensions_mut().insert(Stopping);
    }
    let is_http1 = request.version() < Version::HTTP_2;
    let unread = Arc::new(AtomicBool::new(!request.body().is_end_stream()));
    let request = request.map(|body| watched(body, stop.clone(), Arc::clone(&unread)));
    let mut response = routes.oneshot(request).await?;
    // The connection ends after an unread body. A client that is not told would send its next request there.
    if is_http1 && (*stop.begun.borrow() || unread.load(Ordering::Relaxed)) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    // hyper caches its own date, which stands still after the wall clock is set back.
    let date = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is ASCII");
    response.headers_mut().insert(header::DATE, date);
    Ok(response)
}

/// The same body. It fails when its sender is silent for too long, and clears `unread` at its end.
fn watched(body: Body, stop: Stop, unread: Arc<AtomicBool>) -> Body {
    if body.is_end_stream() {
        return body;
    }
    let parts = stream::unfold((body.into_data_stream(), stop, unread), |(mut parts, mut stop, unread)| async {
        let part = tokio::select! {
            biased;
            part = parts.next() => part,
            () = sleep(SILENCE) => Some(Err(axum::Error::new("the client fell silent"))),
            () = stop.lingered() => Some(Err(axum::Error::new("the client fell silent, and this server is stopping"))),
        };
        unread.store(part.is_some(), Ordering::Relaxed);
        Some((part?, (parts, stop, unread)))
    });
    Body::from_stream(parts.fuse())
}
