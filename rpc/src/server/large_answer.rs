//! Encodes a large answer off the threads that serve connections. tonic encodes a message when its body is polled, so
//! this module polls the body on a background thread.

use crate::blocking;
use futures::FutureExt;
use http_body_util::BodyExt;
use tonic::body::Body;
use tonic::codegen::http::Response;

/// The number of executors that an answer lists, as a measure of its size. A handler puts this into the extensions of
/// an answer that has a single message.
#[derive(Clone, Copy)]
pub(super) struct Lists(pub(super) usize);

/// The same answer, already encoded if it is large.
pub(super) async fn encoded(response: Response<Body>) -> Response<Body> {
    let Lists(executors) = response.extensions().get().copied().unwrap_or(Lists(0));
    if !blocking::is_large(executors) {
        return response;
    }
    let encode = |body: Body| body.collect().now_or_never().expect("the one message of an answer is ready");
    let (head, body) = response.into_parts();
    match blocking::if_large(executors, move || encode(body)).await {
        Ok(collected) => Response::from_parts(head, Body::new(collected)),
        Err(status) => status.into_http(),
    }
}
