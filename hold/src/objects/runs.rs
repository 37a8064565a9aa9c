//! Gives runs of methods, attempts of tasks and operations to the application, as lines.

use crate::calls::send;
use crate::protocol::{AttemptLine, Hello, Reply, RunLine};
use leasehold_objects_calls::{Attempt, Run, Runner, StopReason};
use leasehold_objects_storage::{Error, ObjectId};
use leasehold_shards::Lease;
use tokio::sync::mpsc;

/// Which lines the application has said that it takes. A client of 0.1.2 takes none.
#[derive(Clone, Copy, Default)]
pub(crate) struct Takes {
    runs: bool,
    operations: bool,
    peeks: bool,
    stopwatches: bool,
    pub ends_at_commit: bool,
}

impl From<&Hello> for Takes {
    fn from(hello: &Hello) -> Self {
        Self {
            runs: hello.runs,
            operations: hello.operations,
            peeks: hello.peeks,
            stopwatches: hello.stopwatches,
            ends_at_commit: hello.ends_at_commit,
        }
    }
}

pub(super) struct Lines {
    pub replies: mpsc::WeakSender<Reply>,
    pub takes: Takes,
}

impl Lines {
    fn send(&self, line: Reply) -> Result<(), Error> {
        let unread = || Error::Unreachable("the owner's application does not read its calls".to_owned());
        send(Some(&self.replies), line).then_some(()).ok_or_else(unread)
    }
}

impl Runner for Lines {
    /// An application that runs none never will, so its callers are refused at once.
    fn takes_runs(&self) -> bool {
        true
    }

    fn keeps_time(&self) -> bool {
        self.takes.stopwatches
    }

    fn operate(&self, number: u64, lease: &Lease, ObjectId { kind, key }: &ObjectId) -> Result<(), Error> {
        if !self.takes.operations {
            return Err(Error::UnknownMethod(
                "the owner's package takes no operator's commands; upgrade it".to_owned(),
            ));
        }
        self.send(Reply::Operation { run: number, kind: kind.clone(), key: key.clone(), epoch: lease.epoch() })
    }

    fn run(
        &self,
        Run { number, lease, object, method, args, keep, is_message, due, holds, trace, successors, stopwatch }: Run,
    ) -> Result<(), Error> {
        if !self.takes.runs {
            return Err(Error::UnknownMethod("the owner's package runs no methods; upgrade it".to_owned()));
        }
        let (kind, key, epoch) = (object.kind, object.key, lease.epoch());
        let line = RunLine {
            run: number,
            kind,
            key,
            epoch,
            method,
            args,
            keep,
            message: is_message,
            holds,
            timed: stopwatch.is_some(),
            due,
            trace,
            successors,
        };
        self.send(Reply::Run(Box::new(line)))
    }

    fn peek(&self, number: u64, lease: &Lease, ObjectId { kind, key }: &ObjectId) -> Result<(), Error> {
        if !self.takes.peeks {
            return Err(Error::UnknownMethod("the owner's package does not read from memory".to_owned()));
        }
        self.send(Reply::Peek { run: number, kind: kind.clone(), key: key.clone(), epoch: lease.epoch() })
    }

    fn attempt(
        &self,
        Attempt { number, object, task, args, id, name, count, trace, .. }: Attempt,
    ) -> Result<(), Error> {
        let (ObjectId { kind, key }, id) = (object, id.to_string());
        self.send(Reply::Attempt(Box::new(AttemptLine {
            attempt: number,
            kind,
            key,
            task,
            args,
            id,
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
