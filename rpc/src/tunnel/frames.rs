//! Sends and receives bodies as HTTP/2 frames, for both ends of a tunnel.
//!
//! Tunnels use `h2` without `hyper` on top, which would add a queue and a task to each idle connection.

use super::{Body, headers};
use h2::{Reason, RecvStream, SendStream};
use http_body::{Body as _, Frame};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::codegen::Bytes;
use tonic::codegen::http::HeaderMap;
use tonic::codegen::http::header::{CONNECTION, Entry, HeaderName, TE};

/// Removes the headers that concern one HTTP/1.1 connection. HTTP/2 forbids them.
pub fn remove_connection_headers(headers: &mut HeaderMap) {
    let is_of_connection = |name: &&HeaderName| {
        matches!(name.as_str(), "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade")
    };
    // One pass over a few headers costs less than a look-up of each name.
    while let Some(name) = headers.keys().find(is_of_connection).cloned() {
        let Entry::Occupied(entry) = headers.entry(&name) else { break };

        // `Connection` may list the names of further headers that concern only this connection.
        let (_, values) = entry.remove_entry_mult();
        let lists: Vec<_> = values.filter(|it| name == CONNECTION && it != "keep-alive").collect();
        for listed in lists.iter().filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(',')) {
            headers.remove(listed.trim());
        }
    }

    if headers.get_all(TE).iter().any(|value| value != "trailers") {
        headers.remove(TE);
    }
}

/// Sends `body` as fast as the peer reads it. A failure resets the stream, which tells both ends.
pub(super) async fn send_body(body: Body, mut stream: SendStream<Bytes>) {
    if let Err(error) = copy(body, &mut stream).await {
        tracing::debug!(%error, "a body was not sent to its end");
        stream.send_reset(Reason::CANCEL);
    }
}

async fn copy(mut body: Body, stream: &mut SendStream<Bytes>) -> Result<(), tower::BoxError> {
    loop {
        let frame = tokio::select! {
            biased;
            frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)) => frame.transpose()?,
            reset = poll_fn(|cx| stream.poll_reset(cx)) => return Err(h2::Error::from(reset?).into()),
        };

        match frame.map(Frame::into_data) {
            Some(Ok(data)) if body.is_end_stream() && !data.is_empty() => return send_data(stream, data, true).await,
            Some(Ok(data)) => send_data(stream, data, false).await?,
            Some(Err(frame)) => {
                let trailers = frame.into_trailers().unwrap_or_default();
                headers::check(&trailers, headers::MAX)?;
                return Ok(stream.send_trailers(trailers)?);
            }
            None => return Ok(stream.send_data(Bytes::new(), true)?),
        }
    }
}

/// Sends `data`, but gives `h2` only what fits the flow-control window. Giving it more can leak a stream. Suppose that
/// we drop a stream whose data still waits for the window, and the peer then resets it. `h2` counts that stream as open
/// for ever, so the tunnel can carry one call less.
async fn send_data(stream: &mut SendStream<Bytes>, mut data: Bytes, is_last: bool) -> Result<(), tower::BoxError> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        while stream.capacity() == 0 {
            poll_fn(|cx| stream.poll_capacity(cx)).await.ok_or("the stream was reset")??;
        }
        let part = data.split_to(stream.capacity().min(data.len()));
        stream.send_data(part, is_last && data.is_empty())?;
    }
    Ok(())
}

/// The body that arrives on `stream`. It keeps `guard` until it is dropped.
pub(super) fn receive_body(stream: RecvStream, guard: impl Send + Unpin + 'static) -> Body {
    Body::new(Received { stream, _guard: guard })
}

struct Received<G> {
    stream: RecvStream,
    _guard: G,
}

impl<G: Unpin> http_body::Body for Received<G> {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(cx)?) else {
            return Poll::Ready(ready!(self.stream.poll_trailers(cx))?.map(Frame::trailers).map(Ok));
        };
        self.stream.flow_control().release_capacity(data.len())?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }
}
