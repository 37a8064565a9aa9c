//! Lets `shard-manager dev kill` and `dev start` send requests to a `dev` that runs in another terminal.
//!
//! The running `dev` listens for HTTP on loopback. It writes its address and a secret to a file that only its user can
//! read (see `running`), and each request must carry that secret.

use super::running::{Registered, Running, choose, folder, list};
use super::{Cluster, Killed};
use crate::cli::{Exit, Failure};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::routing::post;
use axum::{Json, Router};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use leasehold_model::unit::JoinOptions;
use leasehold_model::{Address, ExecutorName};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;
use uuid::Uuid;

/// What can be asked of a running `dev`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Kill this executor.
    Kill(ExecutorName),
    /// Start it again.
    Start(ExecutorName),
}

/// What a running `dev` answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// The executor was killed, and its shards are served elsewhere.
    Killed(Killed),
    /// The executor was started. It now registers and takes its share of the shards.
    Started,
    /// The request has failed, with this exit code and message.
    Failed(u8, String),
}

/// The longest that a request may take. A kill waits for a lease to lapse, and for the shards to be assigned again.
const REQUEST_WITHIN: Duration = Duration::from_secs(40);

/// The header that carries the secret.
const SECRET: &str = "leasehold-dev-secret";

/// The control port of a running `dev`. Other commands can find it until this is dropped.
pub struct Control {
    _registered: Registered,
}

impl Control {
    /// Listens for requests about `cluster`, and writes the file by which other commands find it. The file also names
    /// the address of the `manager` and the number of `executors`.
    ///
    /// # Errors
    /// The port cannot be bound, or the file cannot be written.
    pub async fn listen(
        cluster: Arc<Mutex<Option<Cluster>>>,
        manager: SocketAddr,
        executors: usize,
    ) -> Result<Self, Failure> {
        let failed = |error: std::io::Error| Failure::new(Exit::Failed, format!("dev's control port: {error}"));
        let listener = crate::http::bind("dev's control port", ([127, 0, 0, 1], 0).into()).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;

        let worker =
            cluster.lock().await.as_ref().and_then(|cluster| cluster.worker.as_ref().map(serde_json::to_string));
        let worker = worker.transpose().map_err(|error| failed(error.into()))?;
        let running = Running { pid: std::process::id(), manager, executors, address, secret: Uuid::new_v4(), worker };
        let registered = Registered::new(&folder(), &running).map_err(failed)?;

        let routes = Router::new().route("/", post(answer)).with_state(Shared { secret: running.secret, cluster });
        tokio::spawn(async move {
            if let Err(error) = axum::serve(listener, routes).await {
                tracing::error!(%error, "dev's control port is not served any more");
            }
        });
        Ok(Self { _registered: registered })
    }
}

#[derive(Clone)]
struct Shared {
    secret: Uuid,
    /// `None` once `dev` is stopping.
    cluster: Arc<Mutex<Option<Cluster>>>,
}

async fn answer(State(shared): State<Shared>, headers: HeaderMap, Json(request): Json<Request>) -> Json<Reply> {
    let presented = headers.get(SECRET).and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok());
    if presented != Some(shared.secret) {
        return Json(Reply::Failed(Exit::NotPermitted.code(), "the secret is not this dev's".to_owned()));
    }

    let mut cluster = shared.cluster.lock().await;
    let Some(cluster) = cluster.as_mut() else {
        return Json(Reply::Failed(Exit::TryAgain.code(), "dev is stopping".to_owned()));
    };
    let done = match request {
        Request::Kill(name) => cluster.kill(&name).await.map(Reply::Killed),
        Request::Start(name) => cluster.start_executor(&name).map(|()| Reply::Started),
    };
    Json(done.unwrap_or_else(|failure| Reply::Failed(failure.exit.code(), failure.message)))
}

/// The options with which a worker joins the running `dev`. If several run, `manager` says which one is meant.
pub(crate) fn worker_options(manager: Option<&Address>) -> Result<JoinOptions, Failure> {
    let dev = choose(&list(&folder()), manager)?;
    let absent =
        || Failure::new(Exit::Usage, format!("the `shard-manager dev` at {} runs no application", dev.manager));
    dev.worker.as_ref().and_then(|options| serde_json::from_str(options).ok()).ok_or_else(absent)
}

/// Sends `request` to the running `dev`. If several run, `manager` says which one is meant.
///
/// # Errors
/// Exit code 69 when none runs there or it does not answer, 64 when one of several has to be named.
pub async fn ask(request: &Request, manager: Option<&Address>) -> Result<Reply, Failure> {
    let dev = choose(&list(&folder()), manager)?;
    let silent = || {
        let told = format!("the `shard-manager dev` at {} (pid {}) does not answer", dev.manager, dev.pid);
        Failure::new(Exit::NobodyAnswers, told)
    };

    let body = serde_json::to_vec(request).expect("plain values");
    let call = axum::http::Request::post(format!("http://{}/", dev.address))
        .header("content-type", "application/json")
        .header(SECRET, dev.secret.to_string())
        .body(axum::body::Body::from(body))
        .expect("a request of plain parts");

    let client = Client::builder(TokioExecutor::new()).build_http::<axum::body::Body>();
    let answer = timeout(REQUEST_WITHIN, client.request(call)).await.map_err(|_| silent())?.map_err(|_| silent())?;
    let body = axum::body::Body::new(answer.into_body());
    let body = axum::body::to_bytes(body, 64 * 1024).await.map_err(|_| silent())?;
    serde_json::from_slice(&body).map_err(|_| silent())
}
