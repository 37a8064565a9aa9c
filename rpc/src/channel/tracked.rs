//! Tracks whether a request may have left this process.
//!
//! A failed call that was never sent is `Unreachable`, and safe to repeat. One that may have been sent is `Unknown`.
//! tonic's errors do not say which, so the request's body notes when the transport first reads it.

use super::network::Lookups;
use crate::guard::guarded;
use crate::security::client::Identity;
use crate::status;
use crate::tunnel::Tunnel;
use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use leasehold_model::error::CallError;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::{Bytes, http};
use tonic::transport::channel::ResponseFuture;
use tower::Service;

/// A flag in a request's extensions. It is set once the transport has read the request's message,
/// or an answer has come.
///
/// A server runs nothing before it has the message. So while the flag is clear, the call has had no effect.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sent(Arc<Progress>);

#[derive(Debug, Default)]
struct Progress {
    is_sent: AtomicBool,
    lookups: OnceLock<Arc<Lookups>>,
}

impl Sent {
    pub(crate) fn get(&self) -> bool {
        self.0.is_sent.load(Ordering::Acquire)
    }

    fn set(&self) {
        self.0.is_sent.store(true, Ordering::Release);
    }

    /// The error of a request that was not sent in time.
    pub(crate) fn too_late(&self, within: Duration) -> CallError {
        let cause = self.0.lookups.get().and_then(|it| it.unresolved()).map(|why| format!(": {why}"));
        CallError::unreachable(format!("no connection within {within:?}{}", cause.unwrap_or_default()))
    }
}

/// A channel that adds tokens to requests, sets their [`Sent`] flags, and removes invalid error details from answers.
#[derive(Debug, Clone)]
pub(crate) enum Tracked {
    Dialled(tonic::transport::Channel, Arc<Identity>, Option<Arc<Lookups>>),
    Tunnel(Tunnel),
}

impl Service<http::Request<Body>> for Tracked {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = Answer;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match self {
            Self::Dialled(channel, ..) => channel.poll_ready(cx),
            Self::Tunnel(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let sent = request.extensions_mut().remove::<Sent>();
        let mut request = match sent.clone() {
            Some(sent) => {
                if let Self::Dialled(_, _, Some(lookups)) = self {
                    sent.0.lookups.get_or_init(|| Arc::clone(lookups));
                }
                request.map(|inner| Body::new(Message { inner, sent }))
            }
            None => request,
        };

        let response = match self {
            Self::Dialled(channel, identity, _) => {
                identity.present(&mut request);
                Either::Left(channel.call(request))
            }
            Self::Tunnel(tunnel) => {
                let tunnel = tunnel.clone();
                let failed = |error| status::status(&error).into_http();
                Either::Right(async move { Ok(tunnel.open(request, None).await.unwrap_or_else(failed)) }.boxed())
            }
        };
        Answer { response, sent }
    }
}

type Answered = Result<http::Response<Body>, tonic::transport::Error>;

/// The answer to a tracked request.
pub(crate) struct Answer {
    response: Either<ResponseFuture, BoxFuture<'static, Answered>>,
    sent: Option<Sent>,
}

impl Future for Answer {
    type Output = Answered;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Answered> {
        let response = ready!(self.response.poll_unpin(cx))?;
        // An answer counts as proof of sending, because a server may answer after the request's headers, before the
        // transport has read the message.
        //
        // A failure of the tunnel also arrives here as an answer, even if nothing was sent. Setting the flag is
        // harmless then, because that answer's status states the outcome itself.
        if let Some(sent) = &self.sent {
            sent.set();
        }
        Poll::Ready(Ok(guarded(response)))
    }
}

/// A request's body that sets [`Sent`] when it is first read.
struct Message {
    inner: Body,
    sent: Sent,
}

impl http_body::Body for Message {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, tonic::Status>>> {
        self.sent.set();
        Pin::new(&mut self.inner).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::send;
    use tonic::{Request, Response, Status};

    #[tokio::test]
    async fn a_server_that_answers_before_the_message_is_sent_was_reached() {
        let answer_at_once = async |request: Request<()>| {
            let response = Either::Right(async { Ok(Status::unimplemented("").into_http()) }.boxed());
            let answer = Answer { response, sent: request.extensions().get().cloned() }.await.unwrap();
            Err::<Response<()>, _>(Status::from_header_map(answer.headers()).unwrap())
        };
        let error = send((), Duration::from_secs(60), answer_at_once).await.unwrap_err();
        assert!(matches!(&error, CallError::Unknown(why) if why.contains("does not know this call")), "{error:?}");
    }
}
