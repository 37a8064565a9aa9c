//! Finds the tasks of one definition.

use super::Inspector;
use crate::objects::Error;
use crate::objects::messages::MessageId;
use crate::objects::tasks::{METHOD_PREFIX, NEVER, TaskRecord};
use serde::Deserialize;

/// Which tasks to list.
#[derive(Debug, Clone, Copy)]
pub struct TaskSelection<'a> {
    /// Their kind.
    pub kind: &'a str,
    /// The name of their definition.
    pub task: &'a str,
    /// Only those of this object.
    pub key: Option<&'a str>,
    /// Only those that have no try left.
    pub only_failed: bool,
}

/// A task in a list.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct FoundTask {
    /// Its id.
    pub id: MessageId,
    /// The key of its object.
    pub key: String,
    record: Option<String>,
}

impl FoundTask {
    /// Whether an attempt of the task is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        TaskRecord::read(self.record.as_deref()).running.is_some()
    }
}

impl Inspector {
    /// The SQL expression for a task's record. It is `NULL` until the first task has added that column.
    pub(super) async fn task_record(&self) -> Result<&'static str, Error> {
        Ok(if self.holds(self.dialect.has_column, &["messages", "task"]).await? { "task" } else { "NULL" })
    }

    /// Up to `limit` tasks with an id above `after`, in the order of their ids.
    pub async fn tasks(
        &self,
        namespace: &str,
        TaskSelection { kind, task, key, only_failed }: TaskSelection<'_>,
        after: MessageId,
        limit: u32,
    ) -> Result<Vec<FoundTask>, Error> {
        if !self.has_table("messages").await? {
            return Ok(Vec::new());
        }

        let mut from = format!("FROM messages WHERE namespace = $1 AND kind = $2 AND method = $3 AND id > {after}");
        if key.is_some() {
            from += " AND life = (SELECT life FROM lives WHERE namespace = $1 AND kind = $2 AND key = $4)";
        }
        if only_failed {
            from += &format!(" AND failures > 0 AND {} >= {NEVER}", (self.dialect.millis)("retry_at"));
        }

        let method = format!("{METHOD_PREFIX}{task}");
        let parameters = Vec::from_iter([namespace, kind, &method].into_iter().chain(key));
        let fields = format!("'id', id, 'key', key, 'record', {}", self.task_record().await?);
        self.rows(&fields, &format!("{from} ORDER BY id LIMIT {limit}"), &parameters).await
    }
}
