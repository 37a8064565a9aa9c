//! Drops the tasks of one definition. It finds them in the database, page by page, and has their owners drop them.

use super::change::{self, Changed};
use super::namespace::{HttpsArgs, Namespace, unread};
use crate::cli::{Exit, Failure};
use futures::future::join_all;
use leasehold_objects_calls::{Client, Operation};
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_persistence::objects::inspect::{FoundTask, TaskSelection};
use serde_json::json;

/// How many tasks are read, and dropped, at a time.
const PAGE: u32 = 64;

pub(super) async fn tasks(
    namespace: &Namespace,
    https: HttpsArgs,
    selection: TaskSelection<'_>,
) -> Result<Changed, Failure> {
    let owners = namespace.reach_owners(https).await?;
    let TaskSelection { kind, task, key, only_failed } = selection;

    let mut dropped = 0;
    // Running tasks are dropped last. Otherwise waiting tasks would start in the slots that they free.
    let drop_all = async {
        drop_tasks(namespace, &owners, selection, |it| !it.is_running(), &mut dropped).await?;
        drop_tasks(namespace, &owners, selection, |_| true, &mut dropped).await
    };
    match drop_all.await {
        Err(failure) if dropped > 0 => {
            return Err(Failure::new(Exit::TryAgain, format!("stopped after {dropped} tasks: {failure}")));
        }
        ended => ended?,
    }

    let report = json!({ "kind": kind, "key": key, "task": task, "found": dropped > 0, "dropped": dropped });
    let text = match dropped {
        0 if only_failed => format!("no task {kind}.{task} has failed; --all drops those that wait or run"),
        _ => format!("tasks {kind}.{task} dropped: {dropped}"),
    };
    Ok(Changed { is_done: dropped > 0, report, text })
}

/// Drops the tasks of `selection` for which `is_meant` holds, and counts them in `dropped`.
///
/// Pages are read in the order of the task ids. Those are random, so new tasks do not all sort after the current page,
/// and the loop ends even while tasks are being started.
async fn drop_tasks(
    namespace: &Namespace,
    owners: &Client,
    selection: TaskSelection<'_>,
    is_meant: fn(&FoundTask) -> bool,
    dropped: &mut u64,
) -> Result<(), Failure> {
    let Namespace { name, inspector, ask, .. } = namespace;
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

        // An unknown outcome is reported before any other error.
        let errors = page.iter().zip(answers).filter_map(|(task, answer)| Some((task.id, answer.err()?)));
        if let Some((id, error)) = errors.max_by_key(|(_, error)| matches!(error, Error::OutcomeUnknown(_))) {
            return Err(change::failure(&format!("task {id}"), "dropped", &error));
        }

        let Some(next) = next else { return Ok(()) };
        after = next;
    }
}
