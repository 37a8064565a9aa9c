//! How runs and local calls have ended, as the application reports it, and what follows once their commit has ended.
//!
//! A *local call* is one that the application has queued by itself.

use super::protocol::{Missing, microseconds_ago, required};
use crate::calls::send;
use crate::protocol::Reply;
use leasehold_objects_calls::{CallId, Calls, LocalRun, RunId, Tried};
use leasehold_objects_storage::tables::Violation;
use leasehold_objects_storage::{Error, ObjectId};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A run whose outcome a commit stores.
#[derive(Debug, Clone)]
pub(crate) struct Completed {
    pub origin: Origin,
    pub outcome: Arc<str>,
}

#[derive(Debug, Clone)]
pub(crate) enum Origin {
    /// The holder has sent it under this number. Its method `began` at that time.
    Holder { run: u64, began: Option<Instant> },
    /// The application has queued it by itself, as the `call` with this number.
    Local { call: i64, id: CallId, run: LocalRun },
}

impl Completed {
    /// What the commit stores for it.
    pub fn stored(&self) -> (RunId, Arc<str>) {
        let run = match &self.origin {
            Origin::Holder { run, .. } => RunId::Open(*run),
            Origin::Local { id, .. } => RunId::Local(id.clone()),
        };
        (run, Arc::clone(&self.outcome))
    }

    /// Call it once the commit is durable, and the application has been told. With `ends_runs`, no `ran` line is awaited.
    pub fn end(self, calls: &Calls, object: &ObjectId, ends_runs: bool) {
        match self.origin {
            // That is safe, because the answer to the caller is queued on this connection behind the commit's. So the
            // application's cache has the commit before any caller learns of it.
            Origin::Holder { run, began } if ends_runs => calls.ran_since(began, run, Ok(self.outcome)),
            Origin::Holder { .. } => {}
            Origin::Local { run, .. } => calls.count_local(object, &run, Ok(&self.outcome)),
        }
    }

    /// Call it before the application is told that the commit's outcome is unknown. It needs the id of a local call to have
    /// that repeated. If this line is lost, the call's outcome stays unknown.
    pub fn tell_id(&self, replies: Option<&mpsc::WeakSender<Reply>>) {
        if let Origin::Local { call, id, .. } = &self.origin {
            send(replies, Reply::Unsettled { call: *call, id: id.clone() });
        }
    }
}

/// An entry of a commit's `runs`. It has `run`, or else the fields of a local call.
#[derive(Deserialize)]
pub(super) struct CompletedFields {
    run: Option<u64>,
    outcome: Arc<str>,
    #[serde(default, rename = "elapsed_us", deserialize_with = "microseconds_ago")]
    began: Option<Instant>,
    call: Option<i64>,
    method: Option<Arc<str>>,
    /// The longest timeout is an hour.
    timeout_ms: Option<u32>,
    #[serde(default, rename = "age_us", deserialize_with = "microseconds_ago")]
    called: Option<Instant>,
}

impl CompletedFields {
    pub fn completed(self) -> Result<Completed, Missing> {
        let Self { outcome, began, .. } = self;
        if let Some(run) = self.run {
            return Ok(Completed { origin: Origin::Holder { run, began }, outcome });
        }

        let call = required("run", self.call)?;
        let method = required("method", self.method)?;
        let timeout = Duration::from_millis(required("timeout_ms", self.timeout_ms)?.into());
        let run = LocalRun { method, timeout, called: required("age_us", self.called)?, began };
        Ok(Completed { origin: Origin::Local { call, id: CallId::new(timeout), run }, outcome })
    }
}

/// How the first attempt of a local call has ended.
#[derive(Deserialize)]
pub(super) struct TriedFields {
    outcome: Option<Arc<str>>,
    code: Option<String>,
    message: Option<String>,
    violation: Option<Box<Violation>>,
    id: Option<CallId>,
    #[serde(default, rename = "elapsed_us", deserialize_with = "microseconds_ago")]
    began: Option<Instant>,
    #[serde(default, rename = "age_us", deserialize_with = "microseconds_ago")]
    called: Option<Instant>,
}

impl TriedFields {
    pub fn tried(self, method: Arc<str>, timeout: Duration) -> Result<Box<Tried>, Missing> {
        let run = LocalRun { method, timeout, called: required("age_us", self.called)?, began: self.began };
        let ended = ended(self.outcome, self.violation, self.code, self.message)?;
        Ok(Box::new(Tried { run, ended, id: self.id }))
    }
}

/// The outcome of a run or an attempt, or the error that has kept it from having one. The outer error means that the line
/// itself is malformed.
pub(super) fn ended(
    outcome: Option<Arc<str>>,
    violation: Option<Box<Violation>>,
    code: Option<String>,
    message: Option<String>,
) -> Result<Result<Arc<str>, Error>, Missing> {
    Ok(match (outcome, violation) {
        (Some(outcome), _) => Ok(outcome),
        (None, Some(violation)) => Err(Error::ConstraintViolated(*violation)),
        (None, None) => Err(Error::from_code(&required("outcome", code)?, message.unwrap_or_default())),
    })
}
