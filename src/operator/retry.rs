//! Retries the work of one object, or that of a whole method or task.

use super::change::{self, Changed};
use super::namespace::{HttpsArgs, Namespace};
use crate::cli::manager::Asked;
use crate::cli::{Exit, Failure};
use leasehold_model::problem::ObjectName;
use leasehold_model::status::Detail;
use leasehold_objects_storage::{Error, Routine};
use leasehold_persistence::objects::tasks::METHOD_PREFIX;
use leasehold_rpc::manager::Manager;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(50);
const NOTHING_TO_RETRY: &str = "has nothing to retry; `shard-manager status` names what has";

/// Has every executor retry the messages of `method`, the tasks of `task`, or else the alarms of `kind`.
pub(super) async fn all(
    namespace: &Namespace,
    https: HttpsArgs,
    kind: &str,
    method: Option<&str>,
    task: Option<&str>,
) -> Result<Changed, Failure> {
    let stored = task.map(|task| format!("{METHOD_PREFIX}{task}")).or_else(|| method.map(str::to_owned));
    let routine = Routine { kind: kind.into(), method: stored.map(Into::into) };
    let what = task.map_or_else(|| routine.to_string(), |task| format!("the task {kind}.{task}"));

    let owners = namespace.reach_owners(https).await?;
    let ask = &namespace.ask;
    let table = ask.answer(ask.manager().routing()).await?.table;
    let found = owners.retry(&table, &routine, ask.timeout).await.map_err(|error| {
        // Other executors may have done their part.
        change::failure(&what, "retried in part", &Error::OutcomeUnknown(error.to_string()))
    })?;

    let text = match (found, method) {
        (true, _) => format!("{what} is retried"),
        (false, Some(_)) => format!("{what} {NOTHING_TO_RETRY}; for its rejected messages, add --kept"),
        (false, None) => format!("{what} {NOTHING_TO_RETRY}"),
    };
    Ok(Changed {
        is_done: found,
        report: json!({ "kind": kind, "method": method, "task": task, "found": found }),
        text,
    })
}

/// Retries the problems of one object. The leader only passes the request on, so this polls the status until the owner
/// has stopped reporting those problems.
pub async fn object(object: &ObjectName, ask: &Asked) -> Result<String, Failure> {
    let manager = ask.manager();
    let deadline = Instant::now() + ask.timeout;
    let leader = ask.answer(manager.status(Detail::Brief)).await?.manager;
    ask.answer(manager.retry_object(object.clone())).await.map_err(|mut failure| {
        if failure.exit == Exit::Usage {
            failure.message = format!("key: {object} {NOTHING_TO_RETRY}; for a message or a timer, give its sender; for a kept one, add --message; for a task that hangs, add --running");
        }
        failure
    })?;

    let why = loop {
        let status = ask.answer(manager.status(Detail::Brief)).await?;
        if status.manager != leader {
            break "the leader has changed".to_owned();
        }
        match status.problems.iter().find(|it| it.problem.can_retry && it.problem.object.as_ref() == Some(object)) {
            None => return Ok(format!("{object} is retried")),
            Some(it) if !it.retrying => break format!("{} reports it again", it.executor),
            Some(it) if Instant::now() >= deadline => break format!("{} has not confirmed it yet", it.executor),
            Some(_) => sleep(POLL).await,
        }
    };
    Err(Failure::new(Exit::TryAgain, format!("{object} may have been retried: {why}; see `shard-manager status`")))
}
