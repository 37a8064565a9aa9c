//! Asks the owner of a message's receiver to run it. If that fails, the error says in which process, so that an
//! operator knows whose log to read.

use super::attempts::Attempts;
use super::{Client, DELIVERY_TIMEOUT};
use crate::wire::{Answer, MessageCopy, Request, Wants};
use futures::future::BoxFuture;
use leasehold_gateway::retry::{Deadline, Retrier};
use leasehold_objects_storage::{Error, ErrorReport};
use leasehold_persistence::objects::messages::Waiting;

/// Why a message was not consumed, or a task has not begun.
pub(crate) enum Undelivered {
    /// No process is known to have run it.
    Refused(Error),
    /// It was sent to the named executor. There it has failed, or the executor has not answered.
    Failed(String, Box<ErrorReport>),
}

impl Client {
    /// Asks the receiver of `message` to run it. The receiver may also run up to `successors` of the next messages from
    /// the same sender. For each of those that has taken effect, the result has the time at which it was sent.
    pub(crate) fn deliver<'a>(
        &'a self,
        retrier: &'a Retrier,
        message: &Waiting,
        copy: Option<MessageCopy>,
        successors: u32,
    ) -> BoxFuture<'a, Result<Vec<i64>, Undelivered>> {
        let request = Request {
            successors: (successors > 0).then_some(successors),
            sender_shard: Some(message.pair.shard),
            copy: copy.map(Box::new),
            takes_evidence: true,
            ..Request::new(message.pair.to.clone(), Wants::Delivery(message.id), DELIVERY_TIMEOUT)
        };

        Box::pin(async move {
            let key = request.key.clone();
            let mut attempts = Attempts::new(&self.0, &key, request);
            let answer = retrier.run(&mut attempts, &Deadline::after(DELIVERY_TIMEOUT)).await;
            let answer = answer.map_err(|it| attempts.error(&it, DELIVERY_TIMEOUT));

            match (answer, attempts.receiver.take()) {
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
