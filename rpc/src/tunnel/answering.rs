//! Gives a service behind a tunnel the two features of HTTP/1.1 that the tunnel's HTTP/2 server lacks: `100 Continue`,
//! and upgrades to WebSockets.

use super::Body;
use super::service::TunnelService;
use crate::http1::{Connection, Continue, MAX_HEADERS};
use futures::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use tonic::codegen::http::{Request, Response, StatusCode};

/// The most bytes that are buffered between the tunnel and a WebSocket's handler, in each direction.
const PIPE_BYTES: usize = 64 * 1024;

/// The same body, which gives the signal `proceed` when the service begins to read it.
pub(super) fn continuing(mut body: Body, proceed: Continue) -> Body {
    let frames = futures::stream::poll_fn(move |cx| {
        proceed.give();
        body.frame().poll_unpin(cx)
    });
    Body::new(http_body_util::StreamBody::new(frames))
}

/// Passes a WebSocket request to the service over an in-memory HTTP/1.1 connection. That detour is needed because web
/// frameworks can upgrade only a connection that hyper serves.
pub(super) async fn upgrade(service: TunnelService, request: Request<Body>) -> Response<Body> {
    let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
    let answer = move |request: Request<Incoming>| (service.answer)(request.map(Body::new)).map(Ok::<_, Infallible>);
    let mut server = http1::Builder::new();
    // The limit is higher than the gateway's, because the gateway has added headers of its own.
    server.max_headers(2 * MAX_HEADERS);
    tokio::spawn(server.serve_connection(TokioIo::new(theirs), service_fn(answer)).with_upgrades());

    let (mut head, body) = request.into_parts();
    head.uri = head.uri.path_and_query().cloned().map_or_else(Default::default, Into::into);
    head.version = Default::default();
    let sent = async {
        let mut connection = Connection::start(ours).await?;
        let response = connection.send(Request::from_parts(head, body)).await?;
        Ok::<_, tower::BoxError>(response)
    };
    sent.await.unwrap_or_else(|error| {
        let mut response = Response::new(Body::new(format!("the service did not answer the upgrade: {error}\n")));
        *response.status_mut() = StatusCode::BAD_GATEWAY;
        response
    })
}
