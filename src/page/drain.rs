//! Changes from the page (O6): what a drain would move, and the drain itself.

use super::{Page, Parameters, parameters};
use axum::Json;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use leasehold_gateway::http::unauthorized;
use leasehold_gateway::problem::Problem;
use leasehold_model::command::{Command, Draft, Outcome};
use leasehold_model::error::CallError;
use leasehold_model::plan::{self, Limits};
use leasehold_model::{ExecutorName, InvalidValue};
use leasehold_rpc::security::{Denied, TokenKind};
use leasehold_rpc::server::{Peer, Requester};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const ACCEPTED: &str = "executor=NAME&draining=true|false";

#[derive(Deserialize)]
pub(super) struct Change {
    executor: ExecutorName,
    draining: bool,
    #[serde(default)]
    reason: String,
}

/// The shards that the planner would move if every executor were well.
pub(super) async fn plan(page: State<Arc<Page>>, query: Parameters<Change>) -> Result<Json<Value>, Problem> {
    let Change { executor, draining, .. } = parameters(query, ACCEPTED)?;
    let mut draft = Draft::on(&page.source.leader()?.published().state);
    let _: Outcome = draft.apply(&Command::SetDraining(executor, draining)).map_err(CallError::from)?;
    let plan = plan::plan(draft.state(), &Limits::none());
    let shards: BTreeSet<_> = plan.releases.iter().chain(&plan.grants).map(|(shard, _)| shard).collect();
    Ok(Json(json!({ "shards": shards })))
}

pub(super) async fn apply(
    page: State<Arc<Page>>,
    query: Parameters<Change>,
    request: Request,
) -> Result<Response, Problem> {
    // Stricter than the route's rule: without a token, any web site could make a visitor's browser send this.
    let admin = TokenKind::Admin;
    if !admin
        .find(request.headers())
        .is_some_and(|token| page.security.has(admin) && page.security.accepts(admin, token))
    {
        return Ok(unauthorized(Denied::Token(admin)));
    }
    let Change { executor, draining, reason } = parameters(query, ACCEPTED)?;
    if !(1..=256).contains(&reason.trim().chars().count()) {
        return Err(InvalidValue::new("reason", reason, "1 to 256 characters").into());
    }
    let requester = Requester::new(Peer::of(request.extensions()), "the page", reason.trim());
    requester.set_draining(&page.source.leader()?, executor.clone(), draining).await?;
    Ok(Json(json!({ "executor": executor, "draining": draining })).into_response())
}
