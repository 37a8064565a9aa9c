//! `GET /v1/presence/NAME`: whether an executor has a tunnel. Gateways and managers both serve it.
//!
//! The answer's `table_age_ms` is the age of the routing table from which it was read. After a change of leader,
//! `for_ms` is off by the difference between the two managers' clocks. An ended tunnel is forgotten once its executor
//! has left the cluster and, by default, 5 minutes have passed since its end.

use crate::http::unreadable;
use crate::problem::Problem;
use crate::router::Router;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{Uri, header};
use axum::routing::get;
use leasehold_model::ExecutorName;
use leasehold_model::error::CallError;
use leasehold_model::membership::PresenceReport;
use leasehold_rpc::manager::Manager;
use serde_json::json;
use std::time::Duration;

/// A gateway asks for the table again when its copy is older than this. The leader pushes only changes, so in a quiet
/// cluster even a correct copy grows old.
const FRESH: Duration = Duration::from_secs(1);
/// How long a gateway waits for a fresh table before it answers from the old one.
const PATIENCE: Duration = Duration::from_millis(250);

/// A manager's route for presence. A manager that does not lead answers `NOT_LEADER`.
pub(crate) fn at_manager(manager: impl Manager + Clone) -> axum::Router {
    route(move |name| async move { Ok((manager.presence(name).await?, Duration::ZERO)) })
}

/// A gateway's route for presence. It answers from the router's table, so it also works while no manager runs (G8).
pub(crate) fn at_gateway(router: Router) -> axum::Router {
    route(move |name| async move {
        if router.routing().is_none_or(|(_, age)| age > FRESH) {
            // A time-out is no error: the answer includes the table's age, so the caller can see that it is old.
            tokio::time::timeout(PATIENCE, router.refreshed()).await.ok();
        }

        let missing = || CallError::unreachable(router.not_ready().unwrap_or("no routing table yet"));
        let (routing, age) = router.routing().ok_or_else(missing)?;
        Ok((routing.presence(name, age), age))
    })
}

/// Builds the route. `find` returns an executor's presence, and the age of the table from which that was read.
fn route<F>(find: impl FnOnce(ExecutorName) -> F + Clone + Send + Sync + 'static) -> axum::Router
where
    F: Future<Output = Result<(PresenceReport, Duration), CallError>> + Send + 'static,
{
    let answer = move |name: Result<Path<String>, PathRejection>, uri: Uri| async move {
        let Path(name) = name.map_err(|rejection| unreadable(&uri, &rejection))?;
        let name = ExecutorName::new(name).map_err(Problem::invalid)?;
        let (report, age) = find(name).await.map_err(|error| Problem::failed(&error))?;

        let mut body = json!(report);
        body["table_age_ms"] = u64::try_from(age.as_millis()).unwrap_or(u64::MAX).into();
        let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
        Ok::<_, Problem>((headers, format!("{body}\n")))
    };
    axum::Router::new().route("/v1/presence/{name}", get(answer))
}
