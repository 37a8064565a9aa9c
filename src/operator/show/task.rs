//! Works out the state of a task from its row in the database.

use leasehold_persistence::objects::inspect::Sent;
use leasehold_persistence::objects::tasks::{TaskRecord, task_of};

pub struct Task<'a> {
    /// The name of its definition.
    pub task: &'a str,
    /// `waiting`, `running` or `failed`.
    pub state: &'static str,
    pub record: TaskRecord,
    /// When the task may start, if it is waiting.
    pub next: Option<i64>,
}

impl<'a> Task<'a> {
    pub fn of(row: &'a Sent) -> Self {
        let record = TaskRecord::read(row.task.as_deref());
        let time = row.retry_at.unwrap_or(row.due);
        let state = if record.running.is_some() {
            "running"
        } else if row.awaits_operator() {
            "failed"
        } else {
            "waiting"
        };
        let next = (state == "waiting").then_some(time);
        Self { task: task_of(&row.method).unwrap_or(&row.method), state, record, next }
    }
}
