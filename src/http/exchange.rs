//! What holds for every request and answer, whatever the route.

use super::Guarded;
use super::overflow::Admission;
use super::server::{SILENCE, Stop};
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use futures::{StreamExt, stream};
use leasehold_rpc::server::Peer;
use std::cell::RefCell;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::time::sleep;

/// Marks a request that came after the server began to stop.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stopping;

/// What the requests of one connection share.
pub(super) struct Client {
    pub(super) routes: Guarded,
    pub(super) peer: Peer,
    pub(super) stop: Stop,
    pub(super) admission: Admission,
    pub(super) had_request: AtomicBool,
}

/// Answers one request of `client`.
pub(super) async fn answer(client: Arc<Client>, mut request: Request) -> Result<Response, Infallible> {
    let Client { routes, peer, stop, admission, had_request } = &*client;
    had_request.store(true, Ordering::Relaxed);
    if *stop.begun.borrow() {
        request.extensions_mut().insert(Stopping);
    }
    let is_http1 = request.version() < Version::HTTP_2;
    let unread = (!request.body().is_end_stream()).then(|| Arc::new(AtomicBool::new(true)));
    if let Some(unread) = &unread {
        request = request.map(|body| watched(body, stop.clone(), Arc::clone(unread)));
    }
    let mut response = routes.answer(peer, admission, request).await;
    // The connection ends after an unread body. A client that is not told would send its next request there.
    let ends =
        *stop.begun.borrow() || !admission.has_place() || unread.is_some_and(|unread| unread.load(Ordering::Relaxed));
    if is_http1 && ends && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    // hyper caches its own date, which stands still after the wall clock is set back.
    response.headers_mut().insert(header::DATE, date());
    Ok(response)
}

fn date() -> HeaderValue {
    thread_local!(static LAST: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) });
    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    LAST.with_borrow_mut(|last| {
        last.take_if(|(written, _)| *written != second);
        let write = || (second, httpdate::fmt_http_date(now).try_into().expect("a date is ASCII"));
        last.get_or_insert_with(write).1.clone()
    })
}

/// The same body. It fails when its sender is silent for too long, and clears `unread` at its end.
fn watched(body: Body, stop: Stop, unread: Arc<AtomicBool>) -> Body {
    let parts = stream::unfold((body.into_data_stream(), stop, unread), |(mut parts, mut stop, unread)| async {
        let cuts_pauses = !stop.closing.waits_for_uploads;
        let part = tokio::select! {
            biased;
            part = parts.next() => part,
            () = sleep(SILENCE) => Some(Err(axum::Error::new("the client fell silent"))),
            () = stop.lingered(), if cuts_pauses => {
                Some(Err(axum::Error::new("the client fell silent, and this server is stopping")))
            }
        };
        // A reader that knows the length stops after the last byte, and never asks for the end.
        let has_ended = part.as_ref().is_none_or(|part| part.is_ok() && parts.is_end_stream());
        unread.store(!has_ended, Ordering::Relaxed);
        Some((part?, (parts, stop, unread)))
    });
    Body::from_stream(parts.fuse())
}
