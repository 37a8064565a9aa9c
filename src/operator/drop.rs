//! Drops the tasks of one definition. It finds them in the database, page by page, and has their owners drop them.

use super::change::{self, Changed};
use super::namespace::{HttpsArgs, Namespace, unread};
use crate::cli::{Exit, Failure};
use futures::future::join_all;
use leasehold_objects_calls::{Client, Operation};
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_persistence::objects::inspect::{FoundTask, TaskCursor, TaskSelection};
use serde_json::json;

/// How many rows one statement searches for tasks.
const SEARCHED_AT_ONCE: u32 = 10_000;
/// How many tasks are dropped at a time.
const DROPPED_AT_ONCE: usize = 64;

pub(super) async fn tasks(
    namespace: &Namespace,
    https: HttpsArgs,
    selection: TaskSelection<'_>,
) -> Result<Changed, Failure> {
    let owners = namespace.reach_owners(https).await?;
    let TaskSelection { kind, task, key, only_failed } = selection;

    let mut dropped = 0;
    match find_and_drop(namespace, &owners, selection, &mut dropped).await {
        Err(failure) if dropped > 0 => {
            return Err(Failure::new(Exit::TryAgain, format!("stopped after {dropped} tasks: {failure}")));
        }
        ended => ended?,
    }

    let report = json!({ "kind": kind, "key": key, "task": task, "found": dropped > 0, "dropped": dropped });
    let text = match dropped {
        0 if only_failed => {
            format!("no failed task {kind}.{task} was found; check the name, or add --all for those that wait or run")
        }
        _ => format!("tasks {kind}.{task} dropped: {dropped}"),
    };
    Ok(Changed { is_done: dropped > 0, report, text })
}

/// Drops the tasks of `selection`, and counts them in `dropped`.
///
/// The search passes each row once, so it ends even while tasks are being started.
async fn find_and_drop(
    namespace: &Namespace,
    owners: &Client,
    selection: TaskSelection<'_>,
    dropped: &mut u64,
) -> Result<(), Failure> {
    let Namespace { name, inspector, .. } = namespace;

    // Running tasks are dropped last. Otherwise waiting tasks would start in the slots that they free.
    let mut all_running = Vec::new();
    let mut next = Some(TaskCursor::default());
    while let Some(cursor) = next {
        let page = inspector.tasks(name, selection, &cursor, SEARCHED_AT_ONCE).await.map_err(unread)?;
        let (running, others): (Vec<_>, Vec<_>) = page.tasks.into_iter().partition(FoundTask::is_running);
        all_running.extend(running);
        drop_each(namespace, owners, selection.kind, &others, dropped).await?;
        next = page.next;
    }
    drop_each(namespace, owners, selection.kind, &all_running, dropped).await
}

/// Has the owners drop `tasks`, and counts in `dropped` those that were still there.
async fn drop_each(
    namespace: &Namespace,
    owners: &Client,
    kind: &str,
    tasks: &[FoundTask],
    dropped: &mut u64,
) -> Result<(), Failure> {
    let drop_one = |FoundTask { id, key, .. }: &FoundTask| {
        let object = ObjectId { kind: kind.into(), key: key.as_str().into() };
        owners.operate(object, Operation::DropMessage(*id), namespace.ask.timeout)
    };

    for batch in tasks.chunks(DROPPED_AT_ONCE) {
        let answers = join_all(batch.iter().map(drop_one)).await;
        *dropped += answers.iter().filter(|it| matches!(it, Ok(true))).count() as u64;

        // An unknown outcome is reported before any other error.
        let errors = batch.iter().zip(answers).filter_map(|(task, answer)| Some((task.id, answer.err()?)));
        if let Some((id, error)) = errors.max_by_key(|(_, error)| matches!(error, Error::OutcomeUnknown(_))) {
            return Err(change::failure(&format!("task {id}"), "dropped", &error));
        }
    }
    Ok(())
}
