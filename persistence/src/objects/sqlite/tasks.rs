//! Tasks in SQLite. A task is a timer in the table `messages`, with its record in the column `task`.

use super::messages::{by_id, select_by_id};
use super::{Column, SqliteObjectStore};
use crate::objects::evidence::Evidence;
use crate::objects::messages::MessageId;
use crate::objects::tasks::{Swapped, Task, TaskChange, TaskRead, TaskStore, TaskSwap};
use crate::objects::{Error, columns};
use async_trait::async_trait;
use sqlx::sqlite::SqliteConnection;
use sqlx::{query, query_scalar};

/// The record of a task: `None` if the task is gone, and `Some(None)` if it has no record yet.
pub(super) async fn record(
    db: &mut SqliteConnection,
    namespace: &str,
    id: MessageId,
) -> sqlx::Result<Option<Option<String>>> {
    const READ: &str = "SELECT task FROM messages m JOIN lives USING (life) WHERE m.namespace = ? AND id = ?";
    query_scalar(READ).bind(namespace).bind(id).fetch_optional(db).await
}

async fn swap(db: &mut SqliteConnection, namespace: &str, swaps: &[&TaskSwap]) -> sqlx::Result<Vec<Swapped>> {
    const RECORD: &str =
        "UPDATE messages SET task = ?, retry_at = ?, failures = ?, error = coalesce(?, error) WHERE id = ?";
    const FINISH: &str = "UPDATE messages SET id = ?, method = ?, args = ?, due_at = ?, task = '{}', \
        retry_at = NULL, failures = 0, error = NULL, marks = 0 WHERE id = ?";

    let mut answers = Vec::new();
    for TaskSwap { id, old, change, output } in swaps {
        // The swap also succeeds if the task has the new record already, so that it can be repeated.
        let columns::RecordParameters { record: new, failures, error } = columns::recorded(change);
        let fits = |it: Option<String>| it.as_deref() == old.as_deref() || (new.is_some() && it.as_deref() == new);
        if !record(db, namespace, *id).await?.is_some_and(fits) {
            answers.push(Swapped::Conflict);
            continue;
        }

        if let Some(status) = output {
            super::outputs::set_status(db, *id, status).await?;
        }
        let statement = match change {
            TaskChange::Record { time, .. } => {
                query(RECORD).bind(new).bind(time).bind(failures).bind(error.map(Evidence::column))
            }
            TaskChange::Finish { id, method, args, time } => {
                query(FINISH).bind(id).bind(&**method).bind(&**args).bind(time)
            }
            TaskChange::Remove => query("DELETE FROM messages WHERE id = ?"),
        };
        statement.bind(id).execute(&mut *db).await?;
        answers.push(Swapped::Applied);
    }
    Ok(answers)
}

impl SqliteObjectStore {
    pub(super) async fn prepare_tasks(&self) -> Result<(), Error> {
        self.prepare_effects().await?;
        self.prepare_column(&self.task_column, Column { table: "messages", name: "task", sql_type: "TEXT" }).await
    }
}

#[async_trait]
impl TaskStore for SqliteObjectStore {
    async fn tasks(&self, namespace: &str, reads: &[&TaskRead]) -> Result<Vec<Option<Task>>, Error> {
        const READ: &str = select_by_id!(", retry_at, task");
        self.prepare_tasks().await?;
        let reads = Vec::from_iter(reads.iter().map(|it| &it.0));
        let read = self
            .reader
            .transaction((namespace, &reads[..]), |db, (namespace, reads)| Box::pin(by_id(db, READ, namespace, reads)));
        let rows = read.await?;
        Ok(rows.into_iter().map(|row| Some(columns::task(row?).1)).collect())
    }

    async fn swap_tasks(&self, namespace: &str, swaps: &[&TaskSwap]) -> Result<Vec<Swapped>, Error> {
        self.prepare_tasks().await?;
        self.writer.transaction((namespace, swaps), |db, (namespace, swaps)| Box::pin(swap(db, namespace, swaps))).await
    }
}
