//! Applies [`Access`] to every gRPC call, before its message is read.

use super::{Access, Peer};
use crate::security::HeldTokens;
use crate::wire::security_service_server::SecurityService;
use crate::{status, wire};
use futures::future::{self, Either, Ready};
use pin_project_lite::pin_project;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response, Uri};
use tonic::{Code, Status};
use tower::Service;

/// The methods that stream their answers. Such a stream must end when its token is removed.
const STREAMS: [&str; 2] =
    ["/leasehold.v1.ManagerService/WatchRoutingTable", "/leasehold.v1.ManagerService/FollowShards"];

/// A service behind access control.
#[derive(Debug, Clone)]
pub(crate) struct Checked<S>(pub(crate) Access, pub(crate) S);

impl<S: Service<Request<Body>, Response = Response<Body>>> Service<Request<Body>> for Checked<S> {
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<Admitted<S::Future>, Ready<Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.1.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let access = self.0.clone();
        let peer = Peer::of(request.extensions());
        let uri = request.uri().clone();

        let refuse = |status: Status| Either::Right(future::ready(Ok(status.into_http())));
        let Some(rule) = access.rule(uri.path()) else { return refuse(Status::unimplemented("no such method")) };
        if let Err(denied) = access.check(uri.path(), rule, &peer, request.headers()) {
            return refuse(status::denied(denied));
        }

        let held = STREAMS.contains(&uri.path()).then(|| access.held_tokens(rule, request.headers()));
        Either::Left(Admitted { response: self.1.call(request), access, peer, uri, held })
    }
}

pin_project! {
    /// The answer to an admitted call. It is a named future so that a call needs no box.
    pub(crate) struct Admitted<F> {
        #[pin]
        response: F,
        access: Access,
        peer: Peer,
        uri: Uri,
        held: Option<HeldTokens>,
    }
}

impl<F: Future<Output = Result<Response<Body>, E>>, E> Future for Admitted<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let call = self.project();
        let response = ready!(call.response.poll(cx))?;

        // A refusal has its gRPC status in the headers, while a successful answer has it in the trailers.
        //
        // PERMISSION_DENIED always means a wrong lease key. The handler checks that key, so the access layer learns of
        // the refusal only here, and logs it now.
        let code = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
        if code == Some(Code::PermissionDenied) {
            call.access.shared.refusals.log(call.peer, call.uri.path(), "BAD_LEASE_KEY");
        }

        let response = match call.held.take() {
            Some(held) if code.is_none() => response.map(|body| held.guard_grpc(body)),
            Some(_) | None => response,
        };
        Poll::Ready(Ok(response))
    }
}

#[tonic::async_trait]
impl SecurityService for Access {
    async fn get_security_status(
        &self,
        _: tonic::Request<wire::GetSecurityStatusRequest>,
    ) -> Result<tonic::Response<wire::GetSecurityStatusResponse>, Status> {
        Ok(tonic::Response::new(wire::GetSecurityStatusResponse {
            open: self.shared.open.clone(),
            transition: self.shared.security.settings().transition,
            insecure_callers: self.shared.insecure_callers.list(),
        }))
    }
}
