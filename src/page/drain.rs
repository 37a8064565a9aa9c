//! The routes by which the page drains an executor: one previews which shards would move, and one starts the drain.

use super::{Page, Parameters, forward, parameters};
use axum::Json;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use leasehold_gateway::http::unauthorized;
use leasehold_gateway::problem::Problem;
use leasehold_model::plan::Question;
use leasehold_model::{ExecutorName, InvalidValue};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::security::{Denied, TokenKind};
use leasehold_rpc::server::{Peer, Requester};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const ACCEPTED: &str = "executor=NAME&draining=true|false";

#[derive(Deserialize)]
pub(super) struct Change {
    pub executor: ExecutorName,
    pub draining: bool,
    #[serde(default)]
    reason: String,
}

impl Change {
    pub fn reason(&self) -> Result<&str, InvalidValue> {
        let reason = Some(self.reason.trim()).filter(|it| (1..=256).contains(&it.chars().count()));
        reason.ok_or_else(|| InvalidValue::new("reason", &self.reason, "1 to 256 characters"))
    }
}

/// The shards that would leave an executor that is drained, or go to one that is undrained.
pub(super) async fn plan(page: State<Arc<Page>>, query: Parameters<Change>) -> Result<Json<Value>, Problem> {
    let Change { executor, draining, .. } = parameters(query, ACCEPTED)?;
    let question = Question { by: None, draining: Some((executor.clone(), draining)) };
    let preview = page.source.leader()?.preview(question).await?;
    // The preview also has moves between other executors, which would happen anyway.
    let moves = preview.moves.iter().filter(|it| it.to == executor || it.from.as_ref() == Some(&executor));
    let shards: BTreeSet<_> = moves.flat_map(|it| &it.shards).collect();
    Ok(Json(json!({ "shards": shards })))
}

pub(super) async fn apply(
    page: State<Arc<Page>>,
    query: Parameters<Change>,
    request: Request,
) -> Result<Response, Problem> {
    // Require the admin token even if the route's access rule would not. Otherwise any web site could make a visitor's
    // browser start a drain.
    let admin = TokenKind::Admin;
    let has_token = admin
        .find(request.headers())
        .is_some_and(|token| page.security.has(admin) && page.security.accepts(admin, token));
    if !has_token {
        return Ok(unauthorized(Denied::Token(admin)));
    }

    let change = parameters(query, ACCEPTED)?;
    let user = forward::origin(request.headers())
        .map_or_else(|| "the page".to_owned(), |origin| format!("the page at {origin} through a standby"));
    let requester = Requester::new(Peer::of(request.extensions()), &user, change.reason()?);

    let Change { executor, draining, .. } = change;
    requester.set_draining(&page.source.leader()?, executor.clone(), draining).await?;
    Ok(Json(json!({ "executor": executor, "draining": draining })).into_response())
}
