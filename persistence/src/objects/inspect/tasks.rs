//! Finds the tasks of one definition.
//!
//! No index finds tasks by their definition, and their table may hold millions of timers. So a search takes the
//! narrowest index that has the selected tasks, and walks it once, in steps that each read a bounded number of rows.
//!
//! | Selection | Rows that the search reads |
//! | --- | --- |
//! | the tasks of one object | that object's timers and tasks, in each step |
//! | the failed tasks of a kind | the namespace's rows that have failed |
//! | all tasks of a kind | all rows |

use super::Inspector;
use crate::objects::Error;
use crate::objects::messages::MessageId;
use crate::objects::tasks::{METHOD_PREFIX, NEVER, TaskRecord};
use serde::Deserialize;
use serde_json::Value;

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

/// How far a search has come. The default is its start.
#[derive(Debug, Clone, Default)]
pub struct TaskCursor {
    partition: u32,
    /// The last row that was read in that partition.
    after: Option<SearchedRow>,
}

/// What one step of a search has found.
#[derive(Debug, Clone)]
pub struct TaskPage {
    /// The selected tasks among the rows that were read. There may be none, although later steps find some.
    pub tasks: Vec<FoundTask>,
    /// Where the next step begins, or `None` if the search is complete.
    pub next: Option<TaskCursor>,
}

/// A row that a step returns: a selected task, or the last row of a full step.
#[derive(Debug, Clone, Deserialize)]
struct SearchedRow {
    #[serde(flatten)]
    task: FoundTask,
    shard: u32,
    /// The column `due_at` in its full precision: text on PostgreSQL, and a number on SQLite.
    due_at: Value,
    /// 1 for a selected task, and otherwise 0.
    selected: u8,
    /// The row's number within its step, from 1.
    nth: u32,
}

/// The rows of an index that a search has yet to read.
struct Remainder {
    /// A condition. It may use the namespace (`$1`), the kind (`$2`) and the method (`$3`).
    condition: String,
    /// The values of the condition's parameters from `$4` on.
    parameters: Vec<String>,
    /// A list for `ORDER BY`, in which no two rows are equal.
    order: &'static str,
}

impl Inspector {
    /// The SQL expression for a task's record. It is `NULL` until the first task has added that column.
    pub(super) async fn task_record(&self) -> Result<&'static str, Error> {
        Ok(if self.holds(self.dialect.has_column, &["messages", "task"]).await? { "task" } else { "NULL" })
    }

    /// Takes one step of a search, which looks at up to `rows` rows after `cursor`.
    pub async fn tasks(
        &self,
        namespace: &str,
        selection: TaskSelection<'_>,
        cursor: &TaskCursor,
        rows: u32,
    ) -> Result<TaskPage, Error> {
        if !self.has_table("messages").await? {
            return Ok(TaskPage { tasks: Vec::new(), next: None });
        }

        let found = self.search(namespace, selection, cursor, rows).await?;
        let next = if let Some(last) = found.iter().find(|row| row.nth == rows) {
            Some(TaskCursor { partition: cursor.partition, after: Some(last.clone()) })
        } else if cursor.partition + 1 < self.source.partitions() {
            Some(TaskCursor { partition: cursor.partition + 1, after: None })
        } else {
            None
        };

        let tasks = found.into_iter().filter(|row| row.selected == 1).map(|row| row.task).collect();
        Ok(TaskPage { tasks, next })
    }

    async fn search(
        &self,
        namespace: &str,
        selection: TaskSelection<'_>,
        cursor: &TaskCursor,
        rows: u32,
    ) -> Result<Vec<SearchedRow>, Error> {
        let Remainder { mut condition, parameters, order } = self.remainder(selection, cursor.after.as_ref());
        if self.source.partitions() > 0 {
            // Without this, Citus would fetch `rows` rows from every partition in each step.
            condition += &format!(" AND partition = {}", cursor.partition);
        }

        let mut is_selected = "namespace = $1 AND kind = $2 AND method = $3".to_owned();
        if selection.only_failed {
            is_selected += &format!(" AND failures > 0 AND {} >= {NEVER}", (self.dialect.millis)("retry_at"));
        }

        let record = self.task_record().await?;
        let step = format!(
            "SELECT id, key, shard, due_at, CAST({record} AS TEXT) AS record, \
             CASE WHEN {is_selected} THEN 1 ELSE 0 END AS selected \
             FROM messages WHERE {condition} ORDER BY {order} LIMIT {rows}"
        );
        let from = format!(
            "FROM (SELECT *, row_number() OVER (ORDER BY {order}) AS nth FROM ({step}) step) numbered \
             WHERE selected = 1 OR nth = {rows}"
        );
        let fields = "'id', id, 'key', key, 'record', record, 'shard', shard, 'due_at', due_at, 'selected', selected, 'nth', nth";

        let method = format!("{METHOD_PREFIX}{}", selection.task);
        let mut all_parameters = vec![namespace, selection.kind, &method];
        all_parameters.extend(parameters.iter().map(String::as_str));
        self.rows(fields, &from, &all_parameters).await
    }

    fn remainder(&self, selection: TaskSelection<'_>, after: Option<&SearchedRow>) -> Remainder {
        let last_id = after.map_or(0, |row| row.task.id).to_string();

        if let Some(key) = selection.key {
            // `id + 0` keeps the planner from walking the primary key, which has the rows of all objects.
            let condition = "life = (SELECT life FROM lives WHERE namespace = $1 AND kind = $2 AND key = $4) \
                 AND method = $3 AND id + 0 > CAST($5 AS BIGINT)";
            let parameters = vec![key.to_owned(), last_id];
            return Remainder { condition: condition.to_owned(), parameters, order: "id + 0" };
        }

        if !selection.only_failed {
            let condition = "id > CAST($4 AS BIGINT)".to_owned();
            return Remainder { condition, parameters: vec![last_id], order: "id" };
        }

        let mut condition = "namespace = $1 AND failures > 0".to_owned();
        let mut parameters = Vec::new();
        if let Some(SearchedRow { shard, due_at, .. }) = after {
            // The index has no ids. The first comparison finds the place in it, and the second skips the rows of that
            // time which were read already.
            let place = format!("CAST($4 AS INTEGER), CAST($5 AS {})", self.dialect.time_type);
            condition +=
                &format!(" AND (shard, due_at) >= ({place}) AND (shard, due_at, id) > ({place}, CAST($6 AS BIGINT))");
            let due_at = due_at.as_str().map_or_else(|| due_at.to_string(), str::to_owned);
            parameters = vec![shard.to_string(), due_at, last_id];
        }
        Remainder { condition, parameters, order: "shard, due_at, id" }
    }
}
