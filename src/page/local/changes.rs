//! The routes by which the local page changes objects and drains executors. Each change does what a command would do,
//! and is logged.

use super::{Error, Local, Parameters, Shared, parameters};
use crate::cli::manager::Asked;
use crate::cli::{Exit, Failure};
use crate::operator::change::{Change, Changed};
use crate::operator::object_id;
use crate::page::drain;
use axum::Json;
use axum::http::StatusCode;
use leasehold_objects_calls::Operation;
use leasehold_rpc::manager::Manager;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Verb {
    Retry,
    Drop,
    Delete,
}

/// The arguments of `shard-manager objects VERB`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Arguments {
    verb: Verb,
    kind: String,
    key: Option<String>,
    /// The command's one flag, without its dashes.
    flag: Option<String>,
    value: Option<String>,
}

impl Arguments {
    fn change(self) -> Result<Change, Failure> {
        let Self { verb, kind, key, flag, value } = self;
        let message = |id: String| id.parse().map_err(|_| Failure::new(Exit::Usage, "value: expected a message's id"));
        Ok(match (verb, key.map(|key| object_id(&kind, &key)).transpose()?, flag.as_deref(), value) {
            (Verb::Delete, Some(id), None, None) => Change::Operate(id, Operation::Delete),
            (Verb::Drop, Some(id), Some("alarm"), None) => Change::Operate(id, Operation::DropAlarm),
            (Verb::Drop, Some(id), Some("message"), Some(it)) => {
                Change::Operate(id, Operation::DropMessage(message(it)?))
            }
            (Verb::Drop, None, Some("task"), Some(task)) => Change::drop_tasks(kind, task, None, false)?,
            (Verb::Retry, Some(id), None, None) => Change::RetryObject(id),
            (Verb::Retry, Some(id), Some("running"), None) => Change::Operate(id, Operation::RestartTasks),
            (Verb::Retry, Some(id), Some("message"), Some(it)) => {
                Change::Operate(id, Operation::RetryMessage(message(it)?))
            }
            (Verb::Retry, None, Some("method"), method @ Some(_)) => Change::retry_all(kind, method, None)?,
            (Verb::Retry, None, Some("task"), task @ Some(_)) => Change::retry_all(kind, None, task)?,
            _ => return Err(Failure::new(Exit::Usage, "flag: it does not fit this verb, key and value")),
        })
    }
}

pub(super) async fn of_objects(local: Shared, query: Parameters<Arguments>) -> Result<Json<Value>, Error> {
    let change = parameters(query)?.change()?;
    // The change runs in a task of its own, so that it finishes and is logged even if the browser disconnects.
    let ended = tokio::spawn(async move { apply(&local, &change).await }).await;
    let Changed { is_done, text, .. } = ended.map_err(|why| Failure::new(Exit::TryAgain, why.to_string()))??;
    if is_done { Ok(Json(json!({ "text": text }))) } else { Err(Error(StatusCode::CONFLICT, text)) }
}

async fn apply(local: &Local, change: &Change) -> Result<Changed, Failure> {
    let mut namespace = local.connections.namespace().await?;
    audit(&mut namespace.ask, None);
    let ended = change.apply(&namespace, local.options.https.clone()).await;

    let (outcome, detail) = match &ended {
        Ok(Changed { is_done: true, text, .. }) => ("applied", text),
        Err(Failure { exit: Exit::TryAgain, message }) => ("unknown", message),
        Ok(Changed { text: why, .. }) | Err(Failure { message: why, .. }) => ("refused", why),
    };
    // This is logged as a warning, because by default commands log only warnings and errors.
    tracing::warn!(target: "leasehold::audit", ?change, outcome, detail, user = user(), "change requested on the page");
    ended
}

/// Drains or undrains an executor. The leader logs this change.
pub(super) async fn drain(local: Shared, query: Parameters<drain::Change>) -> Result<Json<Value>, Error> {
    let change = parameters(query)?;
    let mut ask = local.connections.managers().await;
    audit(&mut ask, Some(change.reason()?));
    let drain::Change { executor, draining, .. } = change;
    ask.answer(ask.manager().set_draining(executor.clone(), draining, None)).await?;
    Ok(Json(json!({ "executor": executor, "draining": draining })))
}

/// Makes the calls of `ask` say who asks and why, for the leader's log.
fn audit(ask: &mut Asked, reason: Option<&str>) {
    ask.dialer = ask.dialer.clone().audited(Some(&user()), reason);
}

fn user() -> String {
    std::env::var("USER").map_or_else(|_| "the page".to_owned(), |user| format!("the page of {user}"))
}
