//! Adds `Content-Length` to a request whose body came without it. Django, for one, reads such a body as empty.
//!
//! The body is collected before the request is sent: in memory, or in a file with `route.buffer_uploads`.
//!
//! Collecting stops if the body comes too slowly, because the caller may be waiting for an answer before it sends more.
//! It also stops if the body is too large for memory and `route.buffer_uploads` is off. In both cases the request is
//! sent without a length: first the collected part, and then the rest as a stream.

use super::replay::KEPT;
use super::spool::{Spool, SpoolFile};
use crate::problem::Problem;
use crate::retry::Deadline;
use axum::BoxError;
use axum::body::Bytes;
use axum::http::{HeaderMap, header};
use futures::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use hyper::body::{Body as _, Frame};
use leasehold_model::InvalidValue;
use leasehold_rpc::http1::UPGRADE;
use leasehold_rpc::tunnel::Body;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the whole body may take without `route.buffer_uploads`.
const PATIENCE: Duration = Duration::from_millis(500);
/// With `route.buffer_uploads`, how long each [`PROGRESS`] bytes may take.
const SPOOLING_PATIENCE: Duration = Duration::from_secs(5);
/// With `route.buffer_uploads`, the wait for the body restarts each time that this many more bytes have arrived.
const PROGRESS: usize = 16 * 1024;

/// Whether a request has a body without a length. The stream of a WebSocket does not count as a body.
pub(super) fn is_missing(headers: &HeaderMap, body: &Body) -> bool {
    !body.is_end_stream() && !headers.contains_key(header::CONTENT_LENGTH) && !headers.contains_key(UPGRADE)
}

/// Returns the same body, and sets `Content-Length` if all of it has come. `given` is the caller's own deadline.
pub(super) async fn add(
    headers: &mut HeaderMap,
    mut body: Body,
    spool: Option<&Spool>,
    given: Option<&Deadline>,
) -> Result<Body, Problem> {
    let patience = if spool.is_some() { SPOOLING_PATIENCE } else { PATIENCE };
    // Wait for at most half of the caller's remaining time, because the service needs some too.
    let next_limit = || Instant::now() + given.map_or(patience, |it| patience.min(it.remaining() / 2));

    let mut collected = Collected::default();
    let mut limit = next_limit();
    let mut progress = 0;
    while let Ok(frame) = timeout_at(limit, body.frame()).await {
        let broken = |error: BoxError| InvalidValue::new("body", format!("broken off ({error})"), "a whole body");
        let Some(frame) = frame.transpose().map_err(|error| broken(error.into()))? else {
            headers.insert(header::CONTENT_LENGTH, collected.length().into());
            return Ok(collected.followed_by(None));
        };
        let data = match frame.into_data() {
            Ok(data) => data,
            // These are trailers. Only a body without a length can carry them, so none is added.
            Err(trailers) => {
                let rest = stream::iter([Ok(trailers)]).chain(BodyStream::new(body));
                return Ok(collected.followed_by(Some(Body::new(StreamBody::new(rest)))));
            }
        };

        collected.tail.extend_from_slice(&data);
        if collected.tail.len() > KEPT {
            let Some(spool) = spool else { break };
            collected.write_tail(spool).await?;
        }

        progress += data.len();
        if spool.is_some() && progress >= PROGRESS {
            limit = next_limit();
            progress = 0;
        }
    }
    Ok(collected.followed_by(Some(body)))
}

/// The part of a body that has come so far.
#[derive(Default)]
struct Collected {
    file: Option<SpoolFile>,
    /// What has come after the content of the file.
    tail: Vec<u8>,
}

impl Collected {
    fn length(&self) -> u64 {
        self.file.as_ref().map_or(0, SpoolFile::length) + self.tail.len() as u64
    }

    async fn write_tail(&mut self, spool: &Spool) -> Result<(), Problem> {
        self.file = Some(spool.append(self.file.take(), std::mem::take(&mut self.tail)).await?);
        Ok(())
    }

    /// A body of the collected bytes, and then of `rest`.
    fn followed_by(self, rest: Option<Body>) -> Body {
        let file = self.file;
        let tail = Bytes::from(self.tail);
        if file.is_none() && rest.is_none() {
            return Body::new(Full::new(tail));
        }

        let file = stream::iter(file).flat_map(SpoolFile::read).map_err(BoxError::from);
        let collected = file.chain(stream::iter((!tail.is_empty()).then_some(Ok(tail)))).map_ok(Frame::data);
        let rest = BodyStream::new(rest.unwrap_or_default()).err_into();
        Body::new(StreamBody::new(collected.chain(rest)))
    }
}
