//! Takes a message to its receiver, and finds out which process has run it if it fails.

use super::attempts::Attempts;
use super::{Client, DELIVERY_TIMEOUT};
use crate::wire::{Answer, Request, Wants};
use futures::future::BoxFuture;
use leasehold_gateway::retry::{Deadline, Retrier};
use leasehold_objects_storage::{Error, ErrorReport, ObjectId};

/// Why a message stays, or a task has not begun.
pub(crate) enum Undelivered {
    /// No process is known to have run it.
    Refused(Error),
    /// It has failed in the executor of this name, or that has not answered.
    Failed(String, Box<ErrorReport>),
}

impl Client {
    /// Has the message `id` run by its receiver, and up to so many `successors`. Returns when those were sent that have.
    pub(crate) fn deliver<'a>(
        &'a self,
        retrier: &'a Retrier,
        to: ObjectId,
        (sender_shard, id): (u32, i64),
        successors: u32,
    ) -> BoxFuture<'a, Result<Vec<i64>, Undelivered>> {
        let request = Request {
            successors: (successors > 0).then_some(successors),
            sender_shard: Some(sender_shard),
            takes_evidence: true,
            ..Request::new(to, Wants::Delivery(id), DELIVERY_TIMEOUT)
        };
        Box::pin(async move {
            let key = request.key.clone();
            let mut attempts = Attempts::new(&self.0, &key, request);
            let answer = retrier.run(&mut attempts, &Deadline::after(DELIVERY_TIMEOUT)).await;
            match (answer.map_err(|it| attempts.error(&it, DELIVERY_TIMEOUT)), attempts.receiver.take()) {
                (Ok(Answer::DeliveredWith(times)), _) => Ok(times),
                (Ok(Answer::Failed(process, report)), _) => Err(Undelivered::Failed(process, report)),
                (Ok(_), _) => Ok(Vec::new()),
                (Err(Error::OutcomeUnknown(why)), Some(process)) => {
                    Err(Undelivered::Failed(process, ErrorReport::plain(&why).into()))
                }
                (Err(error), _) => Err(Undelivered::Refused(error)),
            }
        })
    }
}
