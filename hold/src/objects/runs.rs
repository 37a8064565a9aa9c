//! Sends work to the application, as lines of the protocol. The work is a *run* of a method, an *attempt* of a task, an
//! *operation* (an operator's command) or a *peek* (a read from the application's memory).

use super::protocol::state_fields;
use crate::calls::send;
use crate::protocol::{AttemptLine, Hello, Reply, RunLine, StoredState};
use leasehold_objects_calls::{Attempt, Derivation, Run, Runner, StopReason};
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_shards::Lease;
use tokio::sync::mpsc;

/// The optional features that the application supports, according to its `hello`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Takes {
    runs: bool,
    operations: bool,
    peeks: bool,
    pub stopwatches: bool,
    pub ends_at_commit: bool,
    /// Whether the application may have another system time than the holder, because a test fakes it.
    has_own_time: bool,
}

impl Takes {
    /// The times that the application reports are ignored, so that the timeouts of tasks go by the clock that the test moves.
    pub const IN_TESTKIT: Self = Self {
        runs: true,
        operations: true,
        peeks: true,
        stopwatches: false,
        ends_at_commit: true,
        has_own_time: true,
    };
}

impl From<&Hello> for Takes {
    fn from(hello: &Hello) -> Self {
        Self {
            runs: hello.runs,
            operations: hello.operations,
            peeks: hello.peeks,
            stopwatches: hello.stopwatches,
            ends_at_commit: hello.ends_at_commit,
            has_own_time: false,
        }
    }
}

/// The [`Runner`] of a holder: it sends each piece of work to the application as a line.
pub(super) struct Lines {
    pub replies: mpsc::WeakSender<Reply>,
    pub takes: Takes,
}

impl Lines {
    fn send(&self, line: Reply) -> Result<(), Error> {
        if !send(Some(&self.replies), line) {
            return Err(Error::Unreachable("the owner's application does not read its calls".to_owned()));
        }
        Ok(())
    }
}

impl Runner for Lines {
    /// Always `true`, because `false` would make calls wait. Waiting cannot help here: an application that does not
    /// support methods never will. `run` refuses such calls at once.
    fn takes_runs(&self) -> bool {
        true
    }

    fn keeps_time(&self) -> bool {
        self.takes.stopwatches
    }

    fn operate(&self, number: u64, lease: &Lease, id: &ObjectId, deletes: bool) -> Result<(), Error> {
        if !self.takes.operations {
            return Err(Error::UnknownMethod(
                "the owner's package takes no operator's commands; upgrade it".to_owned(),
            ));
        }
        self.send(Reply::Operation {
            run: number,
            kind: id.kind.clone(),
            key: id.key.clone(),
            epoch: lease.epoch(),
            deletes,
        })
    }

    fn run(&self, run: Run) -> Result<(), Error> {
        if !self.takes.runs {
            return Err(Error::UnknownMethod("the owner's package runs no methods; upgrade it".to_owned()));
        }

        let Run {
            number,
            lease,
            object,
            method,
            args,
            keep,
            is_message,
            precedes_deletion,
            due,
            begin_by,
            holds,
            is_background,
            trace,
            successors,
            stopwatch,
        } = run;
        let line = RunLine {
            run: number,
            kind: object.kind,
            key: object.key,
            epoch: lease.epoch(),
            method,
            args,
            keep,
            message: is_message,
            precedes_deletion,
            holds,
            background: is_background,
            timed: stopwatch.is_some(),
            due,
            begin_by: if self.takes.has_own_time { None } else { begin_by },
            trace,
            successors,
        };
        self.send(Reply::Run(Box::new(line)))
    }

    fn peek(&self, number: u64, lease: &Lease, id: &ObjectId) -> Result<(), Error> {
        if !self.takes.peeks {
            return Err(Error::UnknownMethod("the owner's package does not read from memory".to_owned()));
        }
        self.send(Reply::Peek { run: number, kind: id.kind.clone(), key: id.key.clone(), epoch: lease.epoch() })
    }

    fn derive(&self, derivation: Derivation) -> Result<(), Error> {
        let Derivation { number, kind, table, states } = derivation;
        let stored = |(key, state)| {
            let (json, bytes) = state_fields(Some(state));
            StoredState { key, json, bytes }
        };
        self.send(Reply::Derive { run: number, kind, table, objects: states.into_iter().map(stored).collect() })
    }

    fn attempt(&self, attempt: Attempt) -> Result<(), Error> {
        let Attempt { number, object, task, args, id, name, count, trace, .. } = attempt;
        self.send(Reply::Attempt(Box::new(AttemptLine {
            attempt: number,
            kind: object.kind,
            key: object.key,
            task,
            args,
            id: id.to_string(),
            name,
            count,
            trace,
        })))
    }

    fn stop_attempt(&self, number: u64, why: StopReason) {
        send(Some(&self.replies), Reply::StopAttempt { attempt: number, why });
    }

    fn withdraw(&self, number: u64) {
        send(Some(&self.replies), Reply::Withdraw { run: number });
    }
}
