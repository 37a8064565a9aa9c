//! Applies [`Access`] to every gRPC call, before its message is read.

use super::{Access, Peer};
use crate::wire::security_service_server::SecurityService;
use crate::{status, wire};
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};
use tower::Service;

/// Methods whose answers can outlast a token.
const STREAMS: [&str; 2] =
    ["/leasehold.v1.ManagerService/WatchRoutingTable", "/leasehold.v1.ManagerService/FollowShards"];

/// A service behind access control.
#[derive(Debug, Clone)]
pub(crate) struct Checked<S>(pub(crate) Access, pub(crate) S);

impl<S> Service<Request<Body>> for Checked<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Future: Send + 'static, Error: Send + 'static>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.1.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (access, peer, uri) = (self.0.clone(), Peer::of(request.extensions()), request.uri().clone());
        let Some(rule) = access.rule(uri.path()) else {
            return ready(Ok(Status::unimplemented("no such method").into_http())).boxed();
        };
        if let Err(denied) = access.check(uri.path(), rule, &peer, request.headers()) {
            return ready(Ok(status::denied(denied).into_http())).boxed();
        }
        let held = STREAMS.contains(&uri.path()).then(|| access.held_tokens(rule, request.headers()));
        let response = self.1.call(request);
        Box::pin(async move {
            let response = response.await?;
            // A refusal has its status in the headers.
            let code = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
            if code == Some(Code::PermissionDenied) {
                access.0.refusals.log(&peer, uri.path(), "BAD_LEASE_KEY");
            }
            Ok(match held.filter(|_| code.is_none()) {
                Some(held) => response.map(|body| held.guard_grpc(body)),
                None => response,
            })
        })
    }
}

#[tonic::async_trait]
impl SecurityService for Access {
    async fn get_security_status(
        &self,
        _: tonic::Request<wire::GetSecurityStatusRequest>,
    ) -> Result<tonic::Response<wire::GetSecurityStatusResponse>, Status> {
        Ok(tonic::Response::new(wire::GetSecurityStatusResponse {
            open: self.0.open.clone(),
            transition: self.0.security.settings().transition,
            insecure_callers: self.0.insecure_callers.list(),
        }))
    }
}
