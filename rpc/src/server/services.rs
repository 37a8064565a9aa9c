//! Dispatches each call to one of the services of a server.

use futures::future::Either;
use std::convert::Infallible;
use std::task::{Context, Poll, ready};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tower::Service;

/// A gRPC service as the transport needs it.
pub(super) trait GrpcService:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static> + Clone + Send + 'static
{
}

impl<S> GrpcService for S where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
        + Clone
        + Send
        + 'static
{
}

/// The services of one server. The main one is called directly, because tonic's router allocates
/// several times per call.
#[derive(Clone)]
pub(super) struct Services<S> {
    pub main_name: &'static str,
    pub main: S,
    pub others: Routes,
}

impl<S> Services<S> {
    /// Finishes the router, once every service is added.
    pub fn prepare(self) -> Self {
        Self { others: self.others.prepare(), ..self }
    }
}

impl<S: GrpcService> Service<Request<Body>> for Services<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, <Routes as Service<Request<Body>>>::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        ready!(self.main.poll_ready(cx))?;
        Service::<Request<Body>>::poll_ready(&mut self.others, cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if request.uri().path().split('/').nth(1) == Some(self.main_name) {
            Either::Left(self.main.call(request))
        } else {
            Either::Right(self.others.call(request))
        }
    }
}
