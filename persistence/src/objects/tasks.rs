//! Tasks. A task is stored as a timer to its own object, with a *record* of its attempts.
//!
//! The timer's method begins with [`METHOD_PREFIX`], which no real method does. Version 0.1.3 knows no tasks, and sees
//! a task as a timer that keeps failing. So it does not lose the task, and can cancel it.
//!
//! These calls are not fenced, because an attempt may keep running after its process has lost the shard. Instead, each
//! change is a compare-and-swap of the record.

use super::Error;
use super::evidence::Evidence;
use super::messages::{Message, MessageId, MessageRead};
use super::outputs::OutputStatus;
use async_trait::async_trait;
use leasehold_model::ExecutorId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A task's method is this prefix followed by the name of its definition.
pub const METHOD_PREFIX: &str = "task:";
/// The time that is stored for a task with no try left, or for a stopped message, so that it never runs: the first day
/// of the year 9999.
pub const NEVER: i64 = 253_370_764_800_000;

/// The name of the definition, if `method` is that of a task.
#[must_use]
pub fn task_of(method: &str) -> Option<&str> {
    method.strip_prefix(METHOD_PREFIX)
}

/// What has become of a task's attempts. It is stored as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskRecord {
    /// How many attempts were recorded as begun. A recorded attempt may never have run.
    pub attempts: u32,
    /// How many attempts have failed or timed out.
    pub used_tries: u32,
    /// How many attempts were cut off by a crash of their process. The count restarts whenever the task's function
    /// ends.
    pub crashes: u32,
    /// In how many of those crashes the task was the only suspect in its process.
    pub lone_crashes: u32,
    /// Set once the task is a *suspect*, which means that it may be causing the crashes. It is the most suspects that
    /// may run in one process together, including this one. Each further crash at least halves it, down to 1.
    pub suspect_slots: Option<u32>,
    /// Whether it has no try left.
    pub has_failed: bool,
    /// The current attempt.
    pub running: Option<Running>,
}

/// The attempt of a task that is running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// Identifies the attempt. It is random, so that it is not used again after the database has been restored.
    pub token: i64,
    /// The name of its executor.
    pub process: String,
    /// The id that its executor had when it began. `None` if 0.1.4 has written the record.
    pub executor: Option<ExecutorId>,
    /// When the attempt was recorded.
    pub since: i64,
}

impl TaskRecord {
    /// Reads a stored record. A task has none before its first attempt. A damaged record counts as one begun attempt.
    #[must_use]
    pub fn read(text: Option<&str>) -> Self {
        text.map_or(Ok(Self::default()), serde_json::from_str).unwrap_or_else(|error| {
            tracing::warn!(%error, "the record of a task cannot be read, so the task begins again");
            Self { attempts: 1, ..Self::default() }
        })
    }

    /// The JSON text in which the record is stored.
    #[must_use]
    pub fn text(&self) -> Arc<str> {
        serde_json::to_string(self).expect("it has only numbers and text").into()
    }
}

/// Asks for a [`Task`].
#[derive(Debug, Clone, Copy)]
pub struct TaskRead(pub MessageRead);

/// A task as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// The timer that was stored when a turn started the task.
    pub timer: Message,
    /// When the owner must next look at the task, for example to start its next attempt.
    pub time: i64,
    /// The text of its [`TaskRecord`].
    pub record: Option<Arc<str>>,
}

/// A compare-and-swap of one task. Repeating it does no harm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskSwap {
    /// The task's id.
    pub id: MessageId,
    /// The record that the task must still have.
    pub old: Option<Arc<str>>,
    /// What becomes of the task.
    pub change: TaskChange,
    /// The new status of its output.
    pub output: Option<OutputStatus>,
}

impl TaskSwap {
    /// A swap that leaves the task's output as it is.
    #[must_use]
    pub const fn new(id: MessageId, old: Option<Arc<str>>, change: TaskChange) -> Self {
        Self { id, old, change, output: None }
    }
}

/// What a [`TaskSwap`] does to its task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskChange {
    /// The task stays, with a new record.
    Record {
        /// Its new record.
        record: Arc<str>,
        /// As [`Task::time`].
        time: i64,
        /// How often the task has failed. Above 0, it is listed as failing.
        failures: u32,
        /// Why it failed. `None` keeps the evidence of the last failure.
        error: Option<Arc<Evidence>>,
    },
    /// The task becomes a timer that carries its result to a method. The timer keeps the task's name, but a new task
    /// under that name does not replace it.
    Finish {
        /// The timer's id. It is new, so that a late change of the task cannot hit the timer.
        id: MessageId,
        /// The method to run.
        method: Arc<str>,
        /// A JSON array, as text.
        args: Arc<str>,
        /// When it is due.
        time: i64,
    },
    /// The task is removed.
    Remove,
}

impl TaskChange {
    /// When the task or its timer is due after this change, or `None` if it is removed.
    #[must_use]
    pub const fn time(&self) -> Option<i64> {
        if let Self::Record { time, .. } | Self::Finish { time, .. } = self { Some(*time) } else { None }
    }

    /// The size of the result.
    #[must_use]
    pub fn bytes(&self) -> usize {
        if let Self::Finish { args, .. } = self { args.len() } else { 0 }
    }
}

/// The answer to a [`TaskSwap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swapped {
    /// The change is durable, or the task had the new record already.
    Applied,
    /// The task has another record, or is gone.
    Conflict,
    /// Another transaction has locked the task's row.
    Locked,
}

/// Reads and changes tasks. The first use adds the column for their records to the table `messages`.
#[async_trait]
pub trait TaskStore {
    /// Reads each task, unless it is gone or its object was deleted.
    async fn tasks(&self, namespace: &str, reads: &[&TaskRead]) -> Result<Vec<Option<Task>>, Error>;

    /// Applies all swaps in one transaction. Each swap must be for a different task.
    async fn swap_tasks(&self, namespace: &str, swaps: &[&TaskSwap]) -> Result<Vec<Swapped>, Error>;
}
