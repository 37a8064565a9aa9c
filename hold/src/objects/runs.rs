//! Gives runs of methods to the application, as lines.

use crate::calls::send;
use crate::protocol::{Reply, RunLine};
use leasehold_objects_calls::{Run, Runner};
use leasehold_objects_storage::Error;
use tokio::sync::mpsc;

pub(super) struct Lines {
    pub replies: mpsc::WeakSender<Reply>,
    /// Whether the application has said that it runs methods. A client of 0.1.2 does not.
    pub runs: bool,
}

impl Runner for Lines {
    fn run(
        &self,
        Run { number, lease, object, method, args, keep, is_message, due, holds, trace }: Run,
    ) -> Result<(), Error> {
        if !self.runs {
            return Err(Error::UnknownMethod("the owner's package runs no methods; upgrade it".to_owned()));
        }
        let (kind, key, epoch) = (object.kind, object.key, lease.epoch());
        let line =
            RunLine { run: number, kind, key, epoch, method, args, keep, message: is_message, holds, due, trace };
        let is_sent = send(Some(&self.replies), Reply::Run(Box::new(line)));
        is_sent
            .then_some(())
            .ok_or_else(|| Error::Unreachable("the owner's application does not read its calls".to_owned()))
    }

    fn withdraw(&self, number: u64) {
        send(Some(&self.replies), Reply::Withdraw { run: number });
    }
}
