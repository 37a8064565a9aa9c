//! Tasks (J1 to J3). A task is a timer to its own object, with a record of its attempts.
//!
//! No method has such a name, so 0.1.3 keeps a task as a timer that fails, and can cancel it. An attempt outlives its
//! process's hold on the shard, so nothing here is fenced. Each change is a compare-and-swap of the record.

use super::Error;
use super::evidence::Evidence;
use super::messages::{Message, MessageId, MessageRead};
use super::outputs::OutputStatus;
use async_trait::async_trait;
use leasehold_model::ExecutorId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The method of a task is this, and the name of its definition.
pub const METHOD_PREFIX: &str = "task:";
/// The time of a task that has no try left: the first day of the year 9999.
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
    /// How many may have begun.
    pub attempts: u32,
    /// How many have failed or timed out.
    pub used_tries: u32,
    /// How many were running in a crash, since the function last ended.
    pub crashes: u32,
    /// In how many of those it was the only suspect of its process.
    pub lone_crashes: u32,
    /// If it is suspected of the crashes: how many suspects may run together with it, itself included.
    pub suspect_slots: Option<u32>,
    /// Whether it has no try left.
    pub has_failed: bool,
    /// The current attempt.
    pub running: Option<Running>,
}

/// See [`TaskRecord::running`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// It is random, so that a database which has gone back does not use it again.
    pub token: i64,
    /// The name of its executor.
    pub process: String,
    /// The id that its executor had then. `None` from 0.1.4.
    pub executor: Option<ExecutorId>,
    /// When it was recorded.
    pub since: i64,
}

impl TaskRecord {
    /// A task has no record before its first attempt. After damage, one attempt may have begun.
    #[must_use]
    pub fn read(text: Option<&str>) -> Self {
        text.map_or(Ok(Self::default()), serde_json::from_str).unwrap_or_else(|error| {
            tracing::warn!(%error, "the record of a task cannot be read, so the task begins again");
            Self { attempts: 1, ..Self::default() }
        })
    }

    /// As it is stored.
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
    /// What its turn has stored.
    pub timer: Message,
    /// When it needs its owner next.
    pub time: i64,
    /// The text of its [`TaskRecord`].
    pub record: Option<Arc<str>>,
}

/// A change of one task. It may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskSwap {
    /// Its id.
    pub id: MessageId,
    /// The record that it must have.
    pub old: Option<Arc<str>>,
    /// What becomes of it.
    pub change: TaskChange,
    /// The new status of its output.
    pub output: Option<OutputStatus>,
}

impl TaskSwap {
    /// It leaves the output as it is.
    #[must_use]
    pub const fn new(id: MessageId, old: Option<Arc<str>>, change: TaskChange) -> Self {
        Self { id, old, change, output: None }
    }
}

/// See [`TaskSwap`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskChange {
    /// It stays.
    Record {
        /// Its new record.
        record: Arc<str>,
        /// As [`Task::time`].
        time: i64,
        /// Above 0, it is listed as failing.
        failures: u32,
        /// Why. `None` keeps the last reason.
        error: Option<Arc<Evidence>>,
    },
    /// It becomes the timer that carries its result. That keeps the name, but a new task does not replace it.
    Finish {
        /// A new id, so that no late change of the task can meet the timer.
        id: MessageId,
        /// The method to run.
        method: Arc<str>,
        /// A JSON array, as text.
        args: Arc<str>,
        /// When it is due.
        time: i64,
    },
    /// It is removed.
    Remove,
}

impl TaskChange {
    /// The time of what is left.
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
    /// It is durable, or the task had the new record already.
    Applied,
    /// The task has another record, or is gone.
    Conflict,
    /// A transaction has it locked.
    Locked,
}

/// See the module. The first use adds the column for records.
#[async_trait]
pub trait TaskStore {
    /// Reads each task, unless it is gone or its object was deleted.
    async fn tasks(&self, namespace: &str, reads: &[&TaskRead]) -> Result<Vec<Option<Task>>, Error>;

    /// Changes different tasks in one transaction.
    async fn swap_tasks(&self, namespace: &str, swaps: &[&TaskSwap]) -> Result<Vec<Swapped>, Error>;
}
