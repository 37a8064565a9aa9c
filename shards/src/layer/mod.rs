//! The tower layer that goes around a service's HTTP routes.
//!
//! A request passes three steps, each a method of [`ShardLayer`]:
//!
//! 1. `serve` answers probes, and refuses a request that is meant for another process or lacks a gateway's proof.
//! 2. `enter` reads the request's key, enters that key's shard, and calls the service.
//! 3. `check_refusal` checks the answer. A *refusal* ([`NotMine`]) promises that nothing has run, so callers repeat the
//!    request. If the request has already entered a shard, that promise may be false, so the caller gets a 500 instead.

mod admission;
mod answers;
mod download;
mod entered;
mod extract;
mod gateway_headers;
mod proof;
mod response_body;
mod upload;
mod websocket;

pub use response_body::ResponseBody;

use crate::scope::{CURRENT, Scope};
use crate::strays::Began;
use crate::{Error, Handler, NotMine, RequestBody, Shards};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body;
use leasehold_model::forwarding::KeySource;
use leasehold_model::{InvalidValue, ShardId};
use leasehold_rpc::middleware::{CALL_PATH, MEMBER, PROBE_PATH, PROOF, SHARD};
use leasehold_rpc::request_key::{EncodedKey, KEY};
use std::any::Any;
use std::fmt;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tower::{BoxError, Layer, Service, ServiceExt};

const DEFAULT_PATIENCE: Duration = Duration::from_secs(2);
/// The longest wait for a shard if the request came from a gateway, which retries by itself. The refusal must reach the
/// gateway before the request's deadline. It must also arrive before the gateway starts to send a long body, because
/// after that the body cannot be sent elsewhere.
const MAX_GATEWAY_PATIENCE: Duration = Duration::from_millis(500);

type Answer = Response<ResponseBody>;
/// Reads the key from one place in a request. `None` if the request has nothing there.
type KeyReader = Arc<dyn Fn(&Parts) -> Option<Result<String, InvalidValue>> + Send + Sync>;

/// Middleware for axum, hyper and any other tower service. [`Shards::layer`] makes it. Put it around all routes.
///
/// It refuses a request that a gateway meant for another process, and answers the gateway's probe. Once a request has
/// entered a shard, a [`NotMine`] becomes a logged 500, so that nobody repeats what has run.
///
/// Under `shard-manager up`, it serves only requests that have come through a gateway of the cluster, and those for an
/// [`open_path`](Self::open_path).
///
/// With [`key_from`](Self::key_from) or [`key`](Self::key), it also enters the key's shard until the answer has ended. An
/// axum handler takes the [`Entry`](crate::Entry) as an argument. Other services call [`Entry::of`](crate::Entry::of).
///
/// Inside `Router::nest`, it sees the path without the prefix. With plain hyper, serve
/// `TowerToHyperService::new(layer.layer(service))`.
///
/// | A request with a key | At a hand-over | At a loss |
/// | --- | --- | --- |
/// | WebSocket | closed with code 1012 | the same |
/// | event stream of a GET | ends cleanly | the same |
/// | stalled upload | cut after 1 s, at most a quarter of the grace | cut |
/// | any other | cut after three quarters of the grace | cut |
///
/// A cut drops the handler's future. The caller gets 504 `OUTCOME_UNKNOWN`, or a broken body if the answer has begun.
#[must_use]
pub struct ShardLayer<H: Handler> {
    shards: Shards<H>,
    keys: Vec<KeyReader>,
    open_paths: Vec<String>,
    patience: Duration,
}

impl<H: Handler> ShardLayer<H> {
    pub(crate) const fn new(shards: Shards<H>) -> Self {
        Self { shards, keys: Vec::new(), open_paths: Vec::new(), patience: DEFAULT_PATIENCE }
    }

    /// Adds a place in the request from which the key is read. `source` has the same syntax as the gateway's
    /// `route.key`, and the key is decoded in the same way: `path:/rooms/{key}`, `header:Leasehold-Key`, `query:room`
    /// or `cookie:sid`.
    ///
    /// The first place that has a value gives the key, and an empty value does not count. A request without a key
    /// enters no shard.
    /// A malformed key gets 400, as does a request that a gateway has routed by another key.
    ///
    /// Inside a nested router the layer sees the path without the prefix, so leave the prefix out of the pattern.
    ///
    /// # Errors
    /// `source` has none of these forms.
    pub fn key_from(mut self, source: &str) -> Result<Self, Error> {
        let source: KeySource = source.parse().map_err(Error::invalid)?;
        self.keys.push(Arc::new(move |head| EncodedKey::at(&source, &head.uri, &head.headers).map(EncodedKey::decode)));
        Ok(self)
    }

    /// Like [`key_from`](Self::key_from), with a function of your own.
    pub fn key(mut self, key: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> Self {
        self.keys.push(Arc::new(move |head| key(head).map(Ok)));
        self
    }

    /// Lets anybody who reaches this process's own port request exactly this path, such as `/metrics`.
    ///
    /// # Errors
    /// `path` does not begin with `/`, or has a `?` or a `*`.
    pub fn open_path(mut self, path: &str) -> Result<Self, Error> {
        if !path.starts_with('/') || path.contains(['?', '*']) {
            return Err(Error::invalid(InvalidValue::new("open_path", path, "one whole path, such as /metrics")));
        }
        self.open_paths.push(path.to_owned());
        Ok(self)
    }

    /// How long a request waits for a shard that is loading, moving or without an owner. The default is 2 s.
    /// A gateway's request waits half a second at most, and is then sent again.
    pub fn patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Serves a request, unless it names another member, and adds this member's id to the answer (F7).
    async fn serve<E, F>(
        self: Arc<Self>,
        mut request: Request<RequestBody>,
        call: impl FnOnce(Request<RequestBody>) -> F,
    ) -> Result<Answer, E>
    where
        F: Future<Output = Result<Answer, E>>,
    {
        let id = self.shards.id();
        let mut answer = if request.headers().get_all(MEMBER).iter().any(|meant| *meant != id) {
            answers::wrong_member(&id)
        } else if request.method() == Method::GET && request.uri().path() == PROBE_PATH {
            answers::probe()
        } else if let Err(unproven) = proof::check(&self.shards.host.member, &self.open_paths, &mut request) {
            answers::unproven(unproven)
        } else {
            // Nested layers share one scope.
            let scope =
                Scope::current(&Weak::new()).unwrap_or_else(|| Arc::new(Scope::new(gateway_headers::keyed(&request))));
            if request.headers().contains_key(MEMBER) && !request.headers().contains_key(KEY) {
                scope.record_unrouted();
            }

            let began = self.shards.host.member.strays.begin_request();
            let answer = CURRENT.scope(Some(Arc::clone(&scope)), self.enter(request, call)).await?;
            self.check_refusal(&scope, began, answer).map(|body| body.within(scope))
        };

        answer.headers_mut().insert(MEMBER, HeaderValue::try_from(id).expect("a UUID is printable ASCII"));
        Ok(answer)
    }

    /// Calls the service, within the shard of the request's key if it has one. A refused request's body is not read.
    async fn enter<E, F>(
        &self,
        request: Request<RequestBody>,
        call: impl FnOnce(Request<RequestBody>) -> F,
    ) -> Result<Answer, E>
    where
        F: Future<Output = Result<Answer, E>>,
    {
        let (mut head, body) = request.into_parts();
        let forwarded = gateway_headers::take(&mut head);

        // A request without a key may call `new_key`, which fails if this process serves no shard. If the request is a
        // long upload, refuse it now instead: a gateway can send the body elsewhere only if none of it has been read.
        let host = &self.shards.host;
        let is_keyless_upload = forwarded.is_some_and(|it| it.expects) && !head.headers.contains_key(KEY);
        if is_keyless_upload && host.entries().next().is_none() {
            return Ok(self.shards.noted(NotMine::no_shard(&host.member)).into());
        }

        let patience = if forwarded.is_some() { self.patience.min(MAX_GATEWAY_PATIENCE) } else { self.patience };
        let key = self.key_of(&head, forwarded.is_some());
        let request = Request::from_parts(head, body);
        match key {
            None => call(request).await,
            Some(Err(invalid)) => Ok(answers::invalid_key(invalid)),
            Some(Ok(key)) => match self.shards.enter_within(&key, patience).await {
                Ok(entry) => entered::serve(entry, request, call).await,
                Err(not_mine) => Ok(not_mine.into()),
            },
        }
    }

    /// The key of a request. `None` if the layer enters no shard for it.
    fn key_of(&self, head: &Parts, is_from_gateway: bool) -> Option<Result<String, InvalidValue>> {
        // A call of an object's method names its key in its body, so the layer leaves it alone.
        let is_call = head.method == Method::POST && head.uri.path() == CALL_PATH && head.headers.contains_key(PROOF);
        if is_call {
            return None;
        }

        match self.keys.iter().find_map(|read| read(head)) {
            Some(Ok(key)) if is_from_gateway => Some(gateway_headers::check_routed_by(key, head)),
            key => key,
        }
    }

    /// Replaces a refusal by a 500 if the request has entered a shard (F1). A refusal is recognized by its status and
    /// its shard header, so it does not matter which code has built it.
    fn check_refusal(&self, scope: &Scope, began: Began, answer: Answer) -> Answer {
        if !matches!(answer.status(), StatusCode::MISDIRECTED_REQUEST | StatusCode::SERVICE_UNAVAILABLE) {
            return answer;
        }
        let Some(shard) = answer.headers().get(SHARD) else { return answer };
        let shard = String::from_utf8_lossy(shard.as_bytes());

        // If this request's scope has recorded no refusal, the refusal may come from a task that all requests share. No
        // scope records which shards such a task enters. So assume that it has entered one for this request if any such
        // task has both entered and been refused since the request began.
        let may_have_entered = !scope.was_refused() && self.shards.host.member.strays.entered_and_refused_since(began);
        if scope.has_entered() || may_have_entered {
            tracing::error!(
                shard = shard.parse::<u32>().ok(),
                "a request was refused a shard after it had entered one; its caller gets 500"
            );
            answers::refused_late(&shard)
        } else if shard.parse().is_ok_and(|shard| scope.has_new_key(ShardId(shard))) {
            // This request made a key with `new_key`, and the key's shard has moved away since. A retry will make
            // another key, so there is no point in redirecting it to that shard's owner. Answer without naming a shard.
            NotMine::no_shard(&self.shards.host.member).into()
        } else {
            answer
        }
    }
}

impl<H: Handler, S> Layer<S> for ShardLayer<H> {
    type Service = ShardService<H, S>;

    fn layer(&self, inner: S) -> Self::Service {
        ShardService { layer: Arc::new(self.clone()), inner }
    }
}

impl<H: Handler> Clone for ShardLayer<H> {
    fn clone(&self) -> Self {
        Self {
            shards: self.shards.clone(),
            keys: self.keys.clone(),
            open_paths: self.open_paths.clone(),
            patience: self.patience,
        }
    }
}

impl<H: Handler> fmt::Debug for ShardLayer<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardLayer").field("shards", &self.shards).finish_non_exhaustive()
    }
}

/// The service `S` behind a [`ShardLayer`]. If `S` fails with a [`NotMine`], boxed or not, that becomes its response.
pub struct ShardService<H: Handler, S> {
    layer: Arc<ShardLayer<H>>,
    inner: S,
}

impl<H, S, In, Out> Service<Request<In>> for ShardService<H, S>
where
    H: Handler,
    S: Service<Request<RequestBody>, Response = Response<Out>, Error: Send, Future: Send> + Clone + Send + 'static,
    In: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    Out: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    type Response = Response<ResponseBody>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    /// Always ready. Each request waits by itself until the inner service is ready, so probes and refusals need not
    /// wait for that.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        let inner = self.inner.clone();
        let call = |request| async move {
            match inner.oneshot(request).await {
                Ok(answer) => Ok(answer.map(ResponseBody::new)),
                Err(error) => match as_not_mine(&error).cloned() {
                    Some(not_mine) => Ok(not_mine.into()),
                    None => Err(error),
                },
            }
        };
        Box::pin(Arc::clone(&self.layer).serve(request.map(RequestBody::new), call))
    }
}

/// The [`NotMine`] that `error` is, boxed or not.
fn as_not_mine(error: &dyn Any) -> Option<&NotMine> {
    error.downcast_ref().or_else(|| error.downcast_ref::<BoxError>()?.downcast_ref())
}

impl<H: Handler, S: Clone> Clone for ShardService<H, S> {
    fn clone(&self) -> Self {
        Self { layer: Arc::clone(&self.layer), inner: self.inner.clone() }
    }
}

impl<H: Handler, S> fmt::Debug for ShardService<H, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardService").field("layer", &self.layer).finish_non_exhaustive()
    }
}
