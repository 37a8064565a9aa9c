//! The operator's page, and the HTTP routes of a manager that report on the cluster. See `docs/operate/operations.md`.
//!
//! Every manager serves the page. The leader has the data, so a standby passes the page's requests on to it. The page
//! gets most of its data from one event stream. `local` is a second server for the same page, which also shows objects.

mod assets;
mod drain;
mod feed;
mod forward;
pub(crate) mod local;
mod map;
mod parts;
mod source;

pub(crate) use assets::{document, wants_document};
pub use source::Source;

use crate::cli::status::render_status;
use axum::body::to_bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use leasehold_gateway::http::unauthorized;
use leasehold_gateway::problem::Problem;
use leasehold_model::routing::shard_of_key;
use leasehold_model::{Address, ExecutorName, InvalidValue, ShardId, history};
use leasehold_rpc::blocking;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::security::{Denied, Security};
use prometheus_client::registry::Registry;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::watch;

/// How many past moves of one shard are shown.
pub(crate) const MOVES_OF_A_SHARD: usize = 8;

struct Page {
    source: Source,
    security: Security,
    feed: feed::Feed,
}

/// The routes, for a listener that takes so many `connections`. Event streams end when `stopping` turns true.
pub fn routes(
    source: Source,
    security: &Security,
    connections: usize,
    stopping: watch::Receiver<bool>,
    registry: &mut Registry,
) -> Router {
    let feed = feed::Feed::new(connections, stopping, registry);
    let page = Arc::new(Page { source, security: security.clone(), feed });
    Router::new()
        .route("/v1/explain", get(explain))
        .route("/v1/drain-plan", get(drain::plan))
        .route("/v1/drain", post(drain::apply))
        .route_layer(from_fn_with_state(Arc::clone(&page), forward::call))
        .route("/", get(root))
        .route("/page/{file}", get(assets::file))
        .route("/v1/status", get(status))
        .route("/v1/may-restart", get(may_restart))
        .route("/v1/events", get(feed::events))
        .layer(map_response(uncached))
        .with_state(page)
}

async fn uncached(response: Response) -> impl IntoResponse {
    ([(header::CACHE_CONTROL, "no-store"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")], response)
}

/// The usual refusal of a request without a token, with a hint at the command that needs none.
pub(crate) async fn refusal(denied: Denied) -> Response {
    let (mut head, body) = unauthorized(denied).into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("it is in memory");
    let mut problem: Value = serde_json::from_slice(&body).expect("a problem is JSON");
    problem["hint"] = json!("under `up`, `shard-manager page` opens this page without a token");
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, problem.to_string().into())
}

/// Whether this is a request of the page that carries a proxy's Basic password. A browser forgets that password
/// whenever it gets a 401.
pub(crate) fn is_behind_basic_proxy(request: &Request) -> bool {
    let has_password =
        request.headers().get(header::AUTHORIZATION).is_some_and(|it| it.as_bytes().starts_with(b"Basic "));
    let routes_of_page = ["/v1/events", "/v1/explain", "/v1/drain-plan", "/v1/drain"];
    has_password && (wants_document(request) || routes_of_page.contains(&request.uri().path()))
}

type Parameters<T> = Result<Query<T>, QueryRejection>;

fn parameters<T>(query: Parameters<T>, accepted: &str) -> Result<T, Problem> {
    query.map(|query| query.0).map_err(|error| InvalidValue::new("query", error.body_text(), accepted).into())
}

#[derive(Deserialize)]
struct Format {
    format: Option<String>,
}

async fn root(page: State<Arc<Page>>, query: Parameters<Format>, request: Request) -> Result<Response, Problem> {
    Ok(match parameters(query, "format=text or format=json")?.format.as_deref() {
        None if wants_document(&request) => document(),
        None | Some("text") => match page.source.report().await {
            Ok(report) => {
                blocking::if_large(report.executors.len(), move || render_status(&report) + "\n").await.into_response()
            }
            Err(absent) => (StatusCode::SERVICE_UNAVAILABLE, format!("{absent}\n")).into_response(),
        },
        Some("json") => status(page).await,
        Some(other) => return Err(InvalidValue::new("format", other, "text or json").into()),
    })
}

async fn status(page: State<Arc<Page>>) -> Response {
    match page.source.report().await {
        Ok(report) => {
            let executors = report.executors.len();
            let render = move || {
                let mut status = json!(report);
                status["reason"] = json!(report.summary.map(|summary| summary.sentence));
                Json(status).into_response()
            };
            blocking::if_large(executors, render).await
        }
        Err(absent) => (StatusCode::SERVICE_UNAVAILABLE, Json(absent)).into_response(),
    }
}

#[derive(Deserialize)]
struct Restart {
    executor: Option<ExecutorName>,
    manager: Option<Address>,
}

/// `GET /v1/may-restart`: whether the cluster can spare another process.
///
/// `?executor=NAME` asks about one executor, and `?manager=HOST:PORT` about one manager. A standby can answer the
/// latter too. A witness can be spared if there are others, and all of them answer. A manager that has stopped cleanly
/// counts as missing only if it is a witness.
async fn may_restart(page: State<Arc<Page>>, query: Parameters<Restart>) -> Result<(StatusCode, String), Problem> {
    const ACCEPTED: &str = "executor=NAME or manager=HOST:PORT";
    let blocker = match parameters(query, ACCEPTED)? {
        Restart { executor: Some(_), manager: Some(_) } => {
            return Err(InvalidValue::new("query", "both", ACCEPTED).into());
        }
        Restart { manager: Some(manager), .. } => page.source.restart_blocker(&manager).await,
        Restart { executor, manager: None } => match page.source.report().await {
            Ok(report) => report.restart_blocker(executor.as_ref()),
            Err(absent) => Some(absent.to_string()),
        },
    };

    Ok(match blocker {
        None => (StatusCode::OK, "yes\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("no: {why}\n")),
    })
}

#[derive(Deserialize)]
struct Find {
    shard: Option<ShardId>,
    key: Option<String>,
}

async fn explain(page: State<Arc<Page>>, query: Parameters<Find>) -> Result<Json<Value>, Problem> {
    const ACCEPTED: &str = "shard=NUMBER or key=TEXT";
    let Find { shard, key } = parameters(query, ACCEPTED)?;
    let leader = page.source.leader()?;
    let shard = shard.or(key.map(|key| shard_of_key(&key, leader.published().state.shard_count)));
    let mut found = json!(leader.explain(shard.ok_or_else(|| InvalidValue::new("query", "", ACCEPTED))?).await?);

    let query = history::Query { shard, ..history::Query::default() };
    found["moves"] = json!(leader.shared_history().entries().map(|entries| {
        entries.iter().rev().filter_map(|entry| query.select(entry)).take(MOVES_OF_A_SHARD).collect::<Vec<_>>()
    }));
    Ok(Json(found))
}
