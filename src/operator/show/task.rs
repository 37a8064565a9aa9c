//! What the row of a task says.

use leasehold_persistence::objects::inspect::Sent;
use leasehold_persistence::objects::tasks::{NEVER, TaskRecord, task_of};

pub struct Task<'a> {
    /// The name of its definition.
    pub task: &'a str,
    /// `waiting`, `running` or `failed`.
    pub state: &'static str,
    pub record: TaskRecord,
    /// When a waiting one may begin.
    pub next: Option<i64>,
}

impl<'a> Task<'a> {
    pub fn of(row: &'a Sent) -> Self {
        let record = TaskRecord::read(row.task.as_deref());
        let (state, next) = match row.retry_at.unwrap_or(row.due) {
            _ if record.running.is_some() => ("running", None),
            time if time >= NEVER && row.failures > 0 => ("failed", None),
            time => ("waiting", Some(time)),
        };
        Self { task: task_of(&row.method).unwrap_or(&row.method), state, record, next }
    }
}
