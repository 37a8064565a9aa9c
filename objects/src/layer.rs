//! The tower layer that answers the calls of other processes. They arrive at a reserved path of the service's own
//! server.

use bytes::Bytes;
use futures::future::{self, BoxFuture, MapOk};
use futures::{FutureExt, TryFutureExt};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body;
use http_body_util::{BodyExt, Either, Full, LengthLimitError, Limited};
use leasehold_objects_calls::{CONTENT_TYPE, Calls, MAX_REQUEST_BYTES};
use leasehold_rpc::middleware::{CALL_PATH, PROOF};
use leasehold_rpc::problem;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tower::{BoxError, Layer, Service};

/// How long the body of a request may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

type Answer<B> = Response<Either<B, Full<Bytes>>>;

/// Middleware through which other processes call, read and send to the objects of this one. [`Store::layer`] makes it.
///
/// Put it around all routes, and directly inside the layer of the shards. It answers `POST
/// /.well-known/leasehold-call`, and refuses such a request unless it is signed with the namespace's secret. It passes
/// every other request on. Layers outside it must let that path through.
///
/// ```
/// # fn serve(store: &leasehold_objects::Store, shards: &leasehold_shards::Shards<()>, routes: axum::Router) {
/// let app = routes.layer(store.layer()).layer(shards.layer());
/// # }
/// ```
///
/// [`Store::layer`]: crate::Store::layer
#[derive(Clone)]
#[must_use]
pub struct CallLayer(pub(crate) Arc<Calls>);

impl<S> Layer<S> for CallLayer {
    type Service = CallService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        CallService { calls: Arc::clone(&self.0), inner }
    }
}

/// The service `S` behind a [`CallLayer`].
#[derive(Clone)]
pub struct CallService<S> {
    calls: Arc<Calls>,
    inner: S,
}

impl<S, In, Out> Service<Request<In>> for CallService<S>
where
    S: Service<Request<In>, Response = Response<Out>, Error: 'static>,
    In: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    Out: 'static,
{
    type Response = Answer<Out>;
    type Error = S::Error;
    type Future = future::Either<
        MapOk<S::Future, fn(Response<Out>) -> Answer<Out>>,
        BoxFuture<'static, Result<Answer<Out>, S::Error>>,
    >;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        if request.method() != Method::POST || !request.uri().path().ends_with(CALL_PATH) {
            let wrap: fn(_) -> _ = |response: Response<Out>| response.map(Either::Left);
            return future::Either::Left(self.inner.call(request).map_ok(wrap));
        }

        let proof = request.headers().get(PROOF).cloned();
        let body = request.into_body();
        let body = Limited::new(body, MAX_REQUEST_BYTES).boxed_unsync();
        let served = serve(Arc::clone(&self.calls), proof, body);
        future::Either::Right(served.map(|response| Ok(response.map(|text| Either::Right(text.into())))).boxed())
    }
}

/// Answers one request at the reserved path. `proof` shows that the sender knows the secret of calls.
async fn serve(
    calls: Arc<Calls>,
    proof: Option<HeaderValue>,
    body: http_body_util::combinators::UnsyncBoxBody<Bytes, BoxError>,
) -> Response<String> {
    let refuse = |status, reason, detail: &str| problem::response(status, reason, detail, serde_json::json!({}));
    let Some(proof) = proof.as_ref().and_then(|it| it.to_str().ok()) else {
        return refuse(StatusCode::FORBIDDEN, "BAD_SECRET", "this path is only for the processes of the service");
    };

    let body = match tokio::time::timeout(BODY_TIMEOUT, body.collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(why)) if why.is::<LengthLimitError>() => {
            return refuse(StatusCode::PAYLOAD_TOO_LARGE, "INVALID_FIELD", "body: the limit is 4 MiB");
        }
        Ok(Err(_)) | Err(_) => {
            return refuse(StatusCode::SERVICE_UNAVAILABLE, "UNREACHABLE", "the body broke off, or came too slowly");
        }
    };
    if str::from_utf8(&body).is_err() {
        return refuse(StatusCode::BAD_REQUEST, "INVALID_FIELD", "body: expected UTF-8");
    }

    let (status, text) = calls.serve(proof, &body).await;
    let response = Response::builder().status(status).header(header::CONTENT_TYPE, CONTENT_TYPE);
    response.body(text).expect("the header is ASCII")
}

impl fmt::Debug for CallLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallLayer").finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for CallService<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallService").finish_non_exhaustive()
    }
}
