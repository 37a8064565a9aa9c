//! The *local page*, which `shard-manager page` and `dev` serve on loopback. Unlike the page at a manager's port, it
//! shows the contents of objects.
//!
//! It reads objects from the database itself, and gets the view of the cluster from the leader's page.

mod access;
mod changes;
mod cluster;
mod connections;
mod methods;
mod objects;

use super::{Parameters, assets, uncached};
use crate::certificates::random_token;
use crate::cli::config::ConfigOptions;
use crate::cli::manager::{Ask, Asked};
use crate::cli::{Exit, Failure, number};
use crate::http::{self, Closing, Guarded};
use crate::operator::namespace::HttpsArgs;
use crate::serve::bind;
use crate::serve::manager::ManagerProcess;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use connections::Connections;
use leasehold_model::Address;
use leasehold_rpc::server::Access;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;

const DEFAULT_PORT: u16 = 7469;
const MAX_CONNECTIONS: usize = 128;

/// How the page is served.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct Options {
    /// The port on 127.0.0.1 [default: 7469 if it is free]
    #[arg(long, value_parser = number::<u16>(0, u16::MAX))]
    port: Option<u16>,
    /// Offer no change, and refuse each
    #[arg(long)]
    read_only: bool,
    /// The namespace of the objects [default: --name, or the only one in the database, or the cluster's name]
    #[arg(long)]
    namespace: Option<String>,
    /// A manager's HTTP port [default: what the database has for the leader, or 7471 beside its 7470]
    #[arg(long, value_name = "HOST:PORT")]
    manager_http: Option<Address>,
    #[command(flatten)]
    https: HttpsArgs,
}

/// What the routes share.
struct Local {
    options: Options,
    login: String,
    connections: Connections,
    methods: Mutex<methods::Samples>,
}

type Shared = State<Arc<Local>>;

/// The page is served until this is dropped.
pub(crate) struct LocalPage {
    /// The page's address, with the secret that logs in.
    pub link: String,
    _tasks: JoinSet<()>,
}

impl LocalPage {
    /// Starts to serve. `search` says how to find the cluster again, since managers and tokens change over time.
    pub async fn start(options: Options, asked: Asked, search: Option<(Ask, ConfigOptions)>) -> Result<Self, Failure> {
        let listen = |port: u16| bind("--port", (Ipv4Addr::LOCALHOST, port).into());
        let (listener, address) = match listen(options.port.unwrap_or(DEFAULT_PORT)).await {
            Err(_) if options.port.is_none() => listen(0).await?,
            bound => bound?,
        };

        let login = random_token();
        let view = if asked.store().is_ok() { "objects&" } else { "" };
        let link = format!("http://{address}/#{view}login={login}");
        let connections = Connections::new(asked, search, options.namespace.clone());
        let local = Arc::new(Local { options, login, connections, methods: Mutex::default() });

        // The page checks its own login, so the cluster's access rules do not apply.
        let routes = Guarded::new(routes(&local), &Access::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(async {
            let places = http::Places::new(MAX_CONNECTIONS);
            let Ok(()) = http::serve(listener, routes, places, std::future::pending(), Closing::QUICK).await;
        });
        tasks.spawn(async move { local.connections.close_when_idle().await });
        Ok(Self { link, _tasks: tasks })
    }

    /// Starts the page for a `dev` whose application keeps its objects in `store`.
    pub async fn of_dev(manager: &ManagerProcess, store: String) -> Result<Self, Failure> {
        let options = Options { manager_http: Some(Address::new(manager.http.to_string())?), ..Options::default() };
        Self::start(options, Asked::of_dev(Address::new(manager.grpc.to_string())?, store), None).await
    }
}

/// Each layer covers the routes above it.
fn routes(local: &Arc<Local>) -> Router {
    Router::new()
        .route("/v1/objects/kinds", get(objects::kinds))
        .route("/v1/objects/keys", get(objects::keys))
        .route("/v1/objects/rooms", get(objects::rooms))
        .route("/v1/objects/object", get(objects::object))
        .route("/v1/objects/counts", get(objects::counts))
        .route("/v1/objects/failures", get(objects::failures))
        .route("/v1/objects/kept", get(objects::kept_messages))
        .route("/v1/objects/tasks", get(objects::tasks))
        .route("/v1/objects/methods", get(methods::figures))
        .route("/v1/objects/errors", get(methods::errors))
        .route("/v1/objects/problems", get(cluster::problems))
        .route("/v1/explain", get(cluster::call))
        .route("/v1/drain-plan", get(cluster::call))
        .route_layer(from_fn_with_state(Arc::clone(local), in_time))
        .route("/v1/flags", get(flags))
        .route("/v1/events", get(cluster::events))
        .route("/v1/objects/change", post(changes::of_objects))
        .route("/v1/drain", post(changes::drain))
        .route_layer(from_fn_with_state(Arc::clone(local), access::check_login))
        .route("/", get(root))
        .route("/page/{file}", get(assets::file))
        .layer(from_fn(access::check_site))
        .layer(map_response(uncached))
        .with_state(Arc::clone(local))
}

async fn root(local: Shared, request: Request) -> Response {
    if assets::wants_document(&request) {
        let mode = if local.options.read_only { "read-only" } else { "local" };
        return assets::document_for(mode, local.connections.first.cluster());
    }
    "This page needs a browser with JavaScript. In a terminal, use `shard-manager status` and `shard-manager objects`.\n"
        .into_response()
}

/// The flags with which a command that the page shows reaches this cluster, its namespace and its owners.
async fn flags(local: Shared) -> Json<Value> {
    let Options { namespace, https, .. } = &local.options;
    let namespace = Vec::from_iter(namespace.iter().map(|name| format!("--namespace={name}")));
    Json(json!({ "cluster": local.connections.first.flags, "namespace": namespace, "owners": https.flags() }))
}

/// Limits a request to three times `--timeout`. A request may make several queries, and each of them is limited to
/// `--timeout`.
async fn in_time(local: Shared, request: Request, next: Next) -> Result<Response, Error> {
    let within = local.connections.first.timeout.saturating_mul(3);
    let late = |_| Error(StatusCode::GATEWAY_TIMEOUT, format!("no answer within {within:?}"));
    timeout(within, next.run(request)).await.map_err(late)
}

fn parameters<T>(query: Parameters<T>) -> Result<T, Error> {
    query.map(|query| query.0).map_err(|error| Error(StatusCode::BAD_REQUEST, error.body_text()))
}

/// Why a request has failed.
struct Error(StatusCode, String);

impl<T: Into<Failure>> From<T> for Error {
    fn from(failure: T) -> Self {
        let Failure { exit, message } = failure.into();
        Self(if exit == Exit::Usage { StatusCode::BAD_REQUEST } else { StatusCode::SERVICE_UNAVAILABLE }, message)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "detail": self.1 }))).into_response()
    }
}
