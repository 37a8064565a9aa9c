//! What passes between this crate and the application that runs tasks: the definition of a task, one attempt to run,
//! and the reason to stop one.

use crate::metrics::Name;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_storage::limits::{check_count, check_keep_output, check_name};
use leasehold_objects_storage::{Error, ObjectId, Routine};
use leasehold_persistence::objects::tasks::METHOD_PREFIX;
use serde::Serialize;
use std::sync::Arc;

const MAX_TRIES: u64 = 1_000_000;
const MAX_TIMEOUT_MS: u64 = 7 * 24 * 3600 * 1000;
const MAX_LIMIT: u64 = 10_000;

/// A task that this process can run.
#[derive(Debug, Clone)]
pub struct TaskDefinition {
    /// The kind of its objects.
    pub kind: Arc<str>,
    /// Its name.
    pub task: Arc<str>,
    /// How many of its attempts may fail or time out.
    pub tries: u32,
    /// The timeout of one attempt.
    pub timeout_ms: u64,
    /// How many of its attempts run at a time in this process.
    pub limit: u32,
    /// The method that gets its result.
    pub then: Option<Arc<str>>,
    /// The method that gets its last error.
    pub on_failure: Option<Arc<str>>,
    /// How long its output is kept after its end. `None` if it has no output.
    pub keep_output_ms: Option<i64>,
}

impl TaskDefinition {
    /// Checks the names and limits.
    ///
    /// # Errors
    /// Which of its fields is wrong.
    pub fn check(&self) -> Result<(), Error> {
        check_name("kind", &self.kind)?;
        check_name("task", &self.task)?;

        check_count("tries", self.tries.into(), MAX_TRIES)?;
        if !(1..=MAX_TIMEOUT_MS).contains(&self.timeout_ms) {
            return Err(Error::InvalidField(format!("timeout: {} ms; expected 1 ms to 7 days", self.timeout_ms)));
        }
        check_count("limit", self.limit.into(), MAX_LIMIT)?;
        if let Some(ms) = self.keep_output_ms {
            check_keep_output(ms)?;
        }

        if let Some(method) = &self.then {
            check_name("then", method)?;
        }
        if let Some(method) = &self.on_failure {
            check_name("on_failure", method)?;
        }
        Ok(())
    }

    pub(super) fn name(&self) -> Name {
        (self.kind.clone(), self.task.clone())
    }

    pub(super) fn routine(&self) -> Routine {
        Routine { kind: self.kind.clone(), method: Some(format!("{METHOD_PREFIX}{}", self.task).into()) }
    }
}

/// One run of a task's function. The runner must report its end with [`Tasks::ended`](super::Tasks::ended), also after
/// it was told to stop.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// Identifies this attempt in this process.
    pub number: u64,
    /// The task's object.
    pub object: ObjectId,
    /// The name of the definition.
    pub task: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// The task's id, which is the same in each attempt.
    pub id: i64,
    /// The name under which it was started.
    pub name: Option<Arc<str>>,
    /// Which attempt of the task it is, from 1.
    pub count: u32,
    /// The W3C `traceparent` of the turn that started the task.
    pub trace: Option<Arc<str>>,
    /// Measures its function, for the timeout.
    pub stopwatch: Stopwatch,
}

/// Why a function is told to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    /// The task was cancelled or replaced, its object was deleted, or another attempt has taken over.
    Replaced,
    /// It has run for too long.
    Timeout,
    /// The attempt is interrupted, as when its process stops. The task begins again without using a try, possibly in
    /// another process.
    GivenBack,
}
