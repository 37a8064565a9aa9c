//! A process that serves shard 0 of 2, and ways to call it.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use axum::{Router, routing::any};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use leasehold_shards::testkit::TestShards;
use leasehold_shards::{Entry, Handler, Lease, Lost, Over, Refusal, Shards};
use std::sync::Mutex;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_secs(60);

/// Keeps what `on_revoked` has flushed.
#[derive(Default)]
pub struct Notes(pub Mutex<Vec<String>>);

pub type Page = Entry<Mutex<Vec<String>>>;
pub type Handle = axum::extract::State<Shards<Notes>>;

impl Handler for Notes {
    type State = Mutex<Vec<String>>;

    async fn on_assigned(&self, _: &Lease) -> Result<Self::State, Refusal> {
        Ok(Mutex::default())
    }

    async fn on_revoked(&self, _: &Lease, page: Self::State) {
        self.0.lock().unwrap().extend(page.into_inner().unwrap());
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

pub struct App {
    pub test: TestShards<Notes>,
    pub routes: Router,
}

impl App {
    /// Shard 1 belongs to another process. The grace is 10 s.
    pub async fn new<T: 'static>(handler: impl axum::handler::Handler<T, Shards<Notes>>) -> Self {
        let test = TestShards::new(Notes::default(), 2);
        test.assign(0).await.unwrap();
        test.assign(1).await.unwrap();
        test.revoke(1).await;
        let layer = test.shards().layer().key_from("query:key").unwrap();
        Self { routes: Router::new().route("/", any(handler)).layer(layer).with_state(test.shards()), test }
    }

    /// A path with a key of `shard`.
    pub fn path(&self, shard: u32) -> String {
        format!("/?key={}", (0..).find(|key: &u32| self.test.shards().shard_of(&key.to_string()) == shard).unwrap())
    }

    /// Starts a request, and lets it run until it waits.
    pub async fn begin(&self, request: Request) -> JoinHandle<Response> {
        let answer = timeout(10 * MINUTE, self.routes.clone().oneshot(request));
        let task = tokio::spawn(async { answer.await.unwrap().unwrap() });
        sleep(Duration::from_millis(1)).await;
        task
    }

    pub async fn call(&self, request: Request) -> Response {
        self.begin(request).await.await.unwrap()
    }

    /// A connection that hyper serves.
    pub fn connect(&self) -> DuplexStream {
        let ((ours, theirs), service) = (tokio::io::duplex(1024), TowerToHyperService::new(self.routes.clone()));
        let mut server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
        server.http2().enable_connect_protocol();
        tokio::spawn(server.serve_connection_with_upgrades(TokioIo::new(theirs), service).into_owned());
        ours
    }

    /// Hands shard 0 over with its flush, and returns how many milliseconds that took.
    pub async fn hand_over(&self) -> u128 {
        let began = Instant::now();
        assert_eq!(self.test.revoke(0).await, Over::HandedOver);
        began.elapsed().as_millis()
    }

    pub fn flushed(&self) -> Vec<String> {
        self.test.shards().handler().0.lock().unwrap().clone()
    }
}

pub fn get(path: &str) -> Request {
    Request::get(path).body(Body::empty()).unwrap()
}

pub fn post(path: &str, body: impl Into<Body>) -> Request {
    Request::post(path).body(body.into()).unwrap()
}

/// The body, or `None` if it broke.
pub async fn text(answer: Response) -> Option<String> {
    let bytes = timeout(10 * MINUTE, axum::body::to_bytes(answer.into_body(), usize::MAX)).await.unwrap().ok()?;
    Some(String::from_utf8(bytes.into()).unwrap())
}

pub async fn problem(answer: Response) -> serde_json::Value {
    assert_eq!(answer.headers()["content-type"], "application/problem+json");
    serde_json::from_str(&text(answer).await.unwrap()).unwrap()
}

/// The status, and the shard that was refused.
pub fn verdict<B>(answer: &Response<B>) -> (u16, Option<&str>) {
    (answer.status().into(), answer.headers().get("leasehold-shard").map(|it| it.to_str().unwrap()))
}
