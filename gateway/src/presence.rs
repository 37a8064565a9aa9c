//! `GET /v1/presence/NAME`: whether an executor has a tunnel. Gateways and managers both serve it.

use crate::http::unreadable;
use crate::problem::Problem;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use axum::http::{Uri, header};
use axum::routing::get;
use leasehold_model::membership::PresenceReport;
use leasehold_model::{CallError, ExecutorName};
use leasehold_rpc::api::ManagerApi;
use serde_json::json;
use std::time::Duration;

/// The route of a manager. One that does not lead answers `NOT_LEADER`.
pub(crate) fn at_manager(manager: impl ManagerApi + Clone) -> axum::Router {
    route(move |name| async move { Ok((manager.presence(name).await?, Duration::ZERO)) })
}

/// `find` also gives the age of the table that it answers from.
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
