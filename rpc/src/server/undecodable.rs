//! Turns tonic's errors for an unreadable request into the refusal `INVALID_FIELD`.
//!
//! Before any handler runs, tonic answers OUT_OF_RANGE for a message that is too large, RESOURCE_EXHAUSTED for one that
//! unpacks to too much, and INTERNAL for bytes that it cannot decode. A client would treat these as an unknown outcome,
//! although nothing ran. They can be recognized because they lack the details that our handlers always add.
//!
//! Only the answer's headers are examined. A failure while an answer is written comes in the
//! trailers, and is left as it is.

use crate::bounds::MAX_MESSAGE;
use crate::status;
use futures::TryFutureExt;
use futures::future::MapOk;
use leasehold_model::InvalidValue;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};
use tower::Service;

/// A service whose unreadable requests are refused with `INVALID_FIELD`.
#[derive(Debug, Clone)]
pub(super) struct Undecodable<S>(pub(super) S);

impl<S> Service<Request<Body>> for Undecodable<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = MapOk<S::Future, fn(Response<Body>) -> Response<Body>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(refuse_if_unreadable)
    }
}

fn refuse_if_unreadable(response: Response<Body>) -> Response<Body> {
    if !response.headers().contains_key(Status::GRPC_STATUS) {
        return response;
    }
    match Status::from_header_map(response.headers()) {
        Some(found)
            if found.details().is_empty()
                && matches!(found.code(), Code::OutOfRange | Code::ResourceExhausted | Code::Internal) =>
        {
            let accepted = format!("a readable message of at most {MAX_MESSAGE} bytes");
            status::invalid(InvalidValue::new("message", found.message(), accepted)).into_http()
        }
        _ => response,
    }
}
