//! `shard-manager objects drop`.

use super::namespace::{HttpsArgs, Namespace, NamespaceArgs, unread};
use super::{ObjectArgs, change, object_id, usage};
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, number, show};
use futures::future::join_all;
use leasehold_objects_calls::{Client, Operation};
use leasehold_objects_storage::{Error, ObjectId, limits};
use leasehold_persistence::objects::inspect::{FoundTask, TaskSelection};
use serde_json::json;

/// How many tasks are read, and dropped, at a time.
const PAGE: u32 = 64;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("dropped").required(true))]
pub(in crate::cli::manager) struct DropArgs {
    /// The object's kind
    kind: String,
    /// The object's key
    #[arg(required_unless_present = "task")]
    key: Option<String>,
    /// The message, timer or task with this id, as `status` and `objects show` give it
    #[arg(long, value_name = "ID", group = "dropped", value_parser = number(1_i64, i64::MAX))]
    message: Option<i64>,
    /// The alarm
    #[arg(long, group = "dropped")]
    alarm: bool,
    /// The object's tasks of this definition. Without a key, those of the whole kind that have no try left
    #[arg(long, value_name = "NAME", group = "dropped")]
    task: Option<String>,
    /// With --task and no key: also those that wait or run
    #[arg(long, conflicts_with_all = ["key", "message", "alarm"])]
    all: bool,
    #[command(flatten)]
    https: HttpsArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

pub(super) async fn run(args: DropArgs, options: &ConfigOptions) -> Result<Exit, Failure> {
    let DropArgs { kind, key, message, alarm: _, task, all, https, namespace } = args;
    let Some(task) = task else {
        let object = ObjectArgs { kind, key: key.unwrap_or_default(), https, namespace };
        return change::run(object, message.map_or(Operation::DropAlarm, Operation::DropMessage), options).await;
    };
    limits::check_name("kind", &kind).and(limits::check_name("--task", &task)).map_err(usage)?;
    key.as_ref().map(|key| object_id(&kind, key)).transpose()?;
    let namespace = namespace.open(options).await?;
    let owners = change::reach_owners(&namespace, https).await?;
    let selection = TaskSelection { kind: &kind, task: &task, key: key.as_deref(), only_failed: key.is_none() && !all };
    let mut dropped = 0;
    // Those that run go last, or waiting ones would begin in their slots.
    let drop_all = async {
        drop_tasks(&namespace, &owners, (selection, |it| !it.is_running()), &mut dropped).await?;
        drop_tasks(&namespace, &owners, (selection, |_| true), &mut dropped).await
    };
    match drop_all.await {
        Err(failure) if dropped > 0 => {
            return Err(Failure::new(Exit::TryAgain, format!("stopped after {dropped} tasks: {failure}")));
        }
        ended => ended?,
    }
    let report = json!({ "kind": kind, "key": key, "task": task, "found": dropped > 0, "dropped": dropped });
    show(&report, namespace.ask.json, || match dropped {
        0 if selection.only_failed => format!("no task {kind}.{task} has failed; --all drops those that wait or run"),
        _ => format!("tasks {kind}.{task} dropped: {dropped}"),
    })?;
    Ok(if dropped > 0 { Exit::Fine } else { Exit::Failed })
}

/// Ids are random, so this ends even while new tasks are started.
async fn drop_tasks(
    Namespace { name, inspector, ask, .. }: &Namespace,
    owners: &Client,
    (selection, is_meant): (TaskSelection<'_>, fn(&FoundTask) -> bool),
    dropped: &mut u64,
) -> Result<(), Failure> {
    let drop_one = |FoundTask { id, key, .. }: &FoundTask| {
        let object = ObjectId { kind: selection.kind.into(), key: key.as_str().into() };
        owners.operate(object, Operation::DropMessage(*id), ask.timeout)
    };
    let mut after = 0;
    loop {
        let mut page = inspector.tasks(name, selection, after, PAGE).await.map_err(unread)?;
        let next = page.get(PAGE as usize - 1).map(|last| last.id);
        page.retain(is_meant);
        let answers = join_all(page.iter().map(drop_one)).await;
        *dropped += answers.iter().filter(|it| matches!(it, Ok(true))).count() as u64;
        let errors = page.iter().zip(answers).filter_map(|(task, answer)| Some((task.id, answer.err()?)));
        if let Some((id, error)) = errors.max_by_key(|(_, error)| matches!(error, Error::OutcomeUnknown(_))) {
            return Err(change::failure(&format!("task {id}"), "dropped", &error));
        }
        let Some(next) = next else { return Ok(()) };
        after = next;
    }
}
