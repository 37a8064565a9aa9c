//! `shard-manager objects retry`.

use super::namespace::{HttpsArgs, Namespace};
use super::{change, object_id, usage};
use crate::cli::config::ConfigOptions;
use crate::cli::manager::{Asked, Change};
use crate::cli::{Exit, Failure, show};
use leasehold_model::problem::ObjectName;
use leasehold_model::status::Detail;
use leasehold_objects_calls::Operation;
use leasehold_objects_storage::{Error, Routine, limits};
use leasehold_persistence::objects::tasks::METHOD_PREFIX;
use leasehold_rpc::manager::Manager;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(50);
const NOTHING_TO_RETRY: &str = "has nothing to retry; `shard-manager status` names what has";

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("retried").required(true))]
pub(in crate::cli::manager) struct RetryArgs {
    /// The object's kind
    kind: String,
    /// The object's key
    #[arg(group = "retried")]
    key: Option<String>,
    /// With a key: interrupt its running tasks, and begin them again
    #[arg(long, conflicts_with_all = ["method", "task", "alarms"])]
    running: bool,
    /// All messages and timers for this method of the kind
    #[arg(long, value_name = "NAME", group = "retried")]
    method: Option<String>,
    /// All held, failing and failed tasks of this definition
    #[arg(long, value_name = "NAME", group = "retried")]
    task: Option<String>,
    /// The held alarms of the kind
    #[arg(long, group = "retried")]
    alarms: bool,
    /// Without a key, or with --running: the namespace of the objects [default: --name, or the only one in the database]
    #[arg(long)]
    namespace: Option<String>,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    ask: Change,
}

pub(super) async fn run(args: RetryArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let RetryArgs { kind, key, running, method, task, alarms: _, namespace, https, ask } = args;
    if let Some(key) = key {
        let id = object_id(&kind, &key)?;
        if running {
            let namespace = Namespace::open(ask.find(options).await?, namespace).await?;
            return change::operate(&namespace, https, id, Operation::RestartTasks).await;
        }
        if namespace.is_some() {
            return Err(Failure::new(Exit::Usage, "--namespace: with a key, it needs --running"));
        }
        return retry_object(&ObjectName { kind, key }, &ask.find(options).await?).await.map(|()| Exit::Fine);
    }
    limits::check_name("kind", &kind).map_err(usage)?;
    method.iter().try_for_each(|method| limits::check_name("--method", method)).map_err(usage)?;
    task.iter().try_for_each(|task| limits::check_name("--task", task)).map_err(usage)?;
    let stored = task.as_ref().map(|task| format!("{METHOD_PREFIX}{task}")).or_else(|| method.clone());
    let routine = Routine { kind: kind.as_str().into(), method: stored.map(Into::into) };
    let what = task.as_ref().map_or_else(|| routine.to_string(), |task| format!("the task {kind}.{task}"));
    let namespace = Namespace::open(ask.find(options).await?, namespace).await?;
    let (owners, ask) = (change::reach_owners(&namespace, https).await?, &namespace.ask);
    let table = ask.answer(ask.manager().routing()).await?.table;
    let found = owners.retry(&table, &routine, ask.timeout).await.map_err(|error| {
        // Other executors may have done their part.
        change::failure(&what, "retried in part", &Error::OutcomeUnknown(error.to_string()))
    })?;
    show(&json!({ "kind": kind, "method": method, "task": task, "found": found }), ask.json, || match found {
        true => format!("{what} is retried"),
        false => format!("{what} {NOTHING_TO_RETRY}"),
    })?;
    Ok(if found { Exit::Fine } else { Exit::Failed })
}

/// The leader only passes the request on, so this waits until the owner has withdrawn the problem.
async fn retry_object(object: &ObjectName, ask: &Asked) -> Result<(), Failure> {
    let (manager, deadline) = (ask.manager(), Instant::now() + ask.timeout);
    let leader = ask.answer(manager.status(Detail::Brief)).await?.manager;
    ask.answer(manager.retry_object(object.clone())).await.map_err(|mut failure| {
        if failure.exit == Exit::Usage {
            failure.message = format!("key: {object} {NOTHING_TO_RETRY}; for a message or a timer, give its sender; for a task that hangs, add --running");
        }
        failure
    })?;
    let why = loop {
        let status = ask.answer(manager.status(Detail::Brief)).await?;
        match status.problems.iter().find(|it| it.problem.can_retry && it.problem.object.as_ref() == Some(object)) {
            _ if status.manager != leader => break "the leader has changed".to_owned(),
            None => return show(object, ask.json, || format!("{object} is retried")),
            Some(it) if !it.retrying => break format!("{} reports it again", it.executor),
            Some(it) if Instant::now() >= deadline => break format!("{} has not confirmed it yet", it.executor),
            Some(_) => sleep(POLL).await,
        }
    };
    Err(Failure::new(Exit::TryAgain, format!("{object} may have been retried: {why}; see `shard-manager status`")))
}
