//! The HTTP side of every process. This file has the routes for health and metrics, and [`server`] handles connections.

mod access;
mod exchange;
mod families;
mod metrics;
mod places;
mod server;
mod socket;
mod targets;
mod tcp;
#[cfg(test)]
mod tests;

pub(crate) use access::Guarded;
pub(crate) use metrics::{Metrics, UnitMetrics};
pub(crate) use places::Places;
pub(crate) use server::{Closing, bind, reserve, serve};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use leasehold_actors::manager::LeaderStatus;
use std::sync::Arc;
use tokio::sync::watch;

/// The sources from which `/readyz` and `/metrics` answer.
pub(crate) struct Operations {
    /// Why the process cannot serve at the moment; `None` when it can.
    pub(crate) not_ready: Box<dyn Fn() -> Option<String> + Send + Sync>,
    pub(crate) metrics: Metrics,
}

/// `/livez`, `/readyz` and `/metrics`.
pub(crate) fn operations(operations: Operations) -> Router {
    Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/metrics", get(scrape))
        .with_state(Arc::new(operations))
}

/// `/leaderz`: 200 on the leader; elsewhere 503, with the leader's address if it is known.
pub(crate) fn leaderz(status: watch::Receiver<LeaderStatus>, own: leasehold_model::Address) -> Router {
    let answer = move || {
        let status = status.borrow();
        // The last leader that this process saw may be the process itself, from before it lost the leadership. Do not
        // name that one.
        let answer = match (status.leadership(), status.leader().filter(|leader| **leader != own)) {
            (Some(_), _) => (StatusCode::OK, "this process leads\n".to_owned()),
            (None, Some(leader)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{leader} leads\n")),
            (None, None) => (StatusCode::SERVICE_UNAVAILABLE, "no leader is known\n".to_owned()),
        };
        std::future::ready(answer)
    };
    Router::new().route("/leaderz", get(answer))
}

/// Adds a fallback to `routes` that answers 404 and lists `paths`, the paths that are served.
pub(crate) fn only(routes: Router, paths: &'static str) -> Router {
    routes.fallback(move |uri: Uri| {
        std::future::ready((StatusCode::NOT_FOUND, format!("{} is not served here; there are {paths}\n", uri.path())))
    })
}

async fn readyz(State(operations): State<Arc<Operations>>, request: Request) -> Response {
    let stopping = request.extensions().get::<exchange::Stopping>().map(|_| "stopping".to_owned());
    readiness((operations.not_ready)().or(stopping))
}

/// One path that answers as `/readyz` does, and a 404 for any other.
pub(crate) fn only_health(
    path: String,
    not_ready: impl Fn() -> Option<String> + Clone + Send + Sync + 'static,
) -> Router {
    Router::new().fallback(move |uri: Uri| {
        std::future::ready(if uri.path() == path {
            readiness(not_ready())
        } else {
            StatusCode::NOT_FOUND.into_response()
        })
    })
}

fn readiness(not_ready: Option<String>) -> Response {
    match not_ready {
        None => "ready\n".into_response(),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {why}\n")).into_response(),
    }
}

async fn scrape(State(operations): State<Arc<Operations>>, uri: Uri, headers: HeaderMap) -> Response {
    operations.metrics.respond(&uri, &headers).await
}

/// The weight (`q`) that the `Accept` header gives to `media_type`, or 0 if it does not name it. Wildcards do not
/// count.
pub(crate) fn quality(headers: &HeaderMap, media_type: &str) -> f32 {
    let lists = headers.get_all(header::ACCEPT).iter().filter_map(|list| list.to_str().ok());
    let weights = lists.flat_map(|list| list.split(',')).filter_map(|entry| {
        let mut parts = entry.split(';').map(str::trim);
        if !parts.next()?.eq_ignore_ascii_case(media_type) {
            return None;
        }
        Some(parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0))
    });
    weights.fold(0.0, f32::max)
}
