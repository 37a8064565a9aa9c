//! Runs a message or a timer at its receiver, so that it takes effect once: the commit of its method *consumes* the
//! stored message, and is refused if another commit has done so.
//!
//! One commit for each message would be slow. So a message may share its commit with its *successors*: the next
//! messages of its *pair*, which is its sender and its receiver. A successor takes effect in that commit, directly
//! after the message before it, or not at all. The pair therefore keeps its order. A successor that fails stays stored,
//! and its failures count only once it is the first message of a delivery.

use super::runs::{Completion, Consumed};
use super::{Owner, Run, Successor};
use crate::metrics::{MethodRun, Origin, RunTimes};
use crate::outcome::Outcome;
use crate::wire::Answer;
use futures::FutureExt;
use futures::future::join_all;
use leasehold_objects_storage::{Ending, Error, ErrorReport, Incoming, MessageMark, ObjectId, error, lock};
use leasehold_persistence::objects::messages::{Message, MessageId};
use leasehold_shards::{Lease, Over};
use serde::de::IgnoredAny;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// The most successors of one delivery.
pub(crate) const MAX_SUCCESSORS: u32 = 255;
/// The most successors of all deliveries in this process together.
pub(super) const MAX_SUCCESSORS_AT_ONCE: usize = 4096;

/// What a sender asks for.
pub(super) struct Delivery {
    pub id: MessageId,
    pub sender_shard: u32,
    /// The most successors that may be consumed with the message.
    pub offered: u32,
}

/// A message that may run. `mark` is its crash mark, if it needs one: a stored note that the run has begun, so that a
/// crash during the run can be blamed on the message.
struct Admitted {
    incoming: Incoming,
    message: Message,
    args: Arc<str>,
    mark: Option<MessageMark>,
}

impl Admitted {
    fn successor(&self) -> Successor {
        Successor { method: self.message.method.clone(), args: self.args.clone(), trace: self.message.trace.clone() }
    }

    fn run(&self, lease: &Lease, successors: &[Self]) -> Run {
        let Message { pair, method, due, is_timer, trace, .. } = self.message.clone();
        Run {
            stopwatch: None,
            begin_by: None,
            number: 0,
            lease: lease.clone(),
            object: pair.to,
            method,
            args: self.args.clone(),
            keep: false,
            is_message: true,
            due: is_timer.then_some(due),
            holds: false,
            is_background: false,
            trace,
            successors: successors.iter().map(Self::successor).collect(),
        }
    }

    /// Fails if `outcome` is an error. A result and a deliberate rejection both consume the message.
    fn judge(&self, lease: &Lease, outcome: &str) -> Result<(), ErrorReport> {
        let to = &self.message.pair.to;
        match serde_json::from_str::<Outcome<IgnoredAny>>(outcome) {
            Ok(Outcome::Result(_)) => Ok(()),
            Ok(Outcome::Rejected { code, message: why, .. }) => {
                tracing::warn!(
                    kind = &*to.kind,
                    key = &*to.key,
                    method = &*self.message.method,
                    id = self.incoming.id(),
                    code,
                    why,
                    "a method has rejected a message, which is consumed"
                );
                Ok(())
            }
            Ok(Outcome::Error { name, message, causes, traceback, .. }) => {
                Err(ErrorReport::new(&format!("{name}: {message}"), &causes, traceback.as_deref()))
            }
            Err(why) => Err(ErrorReport::plain(&error::about(to, lease, format!("outcome: {why}")))),
        }
    }

    /// Takes back the crash mark of a message that was not consumed. If its method was cancelled because the lease was
    /// lost, the mark stays, since the method may have caused that loss.
    async fn unmark(self, lease: &Lease, ending: Ending) {
        let is_lost = matches!(lease.over().now_or_never(), Some(Over::Lost(_)));
        if let Some(mark) = self.mark
            && (ending == Ending::Finished || !is_lost)
        {
            mark.end(ending).await;
        }
    }
}

/// The arguments of a stored message. Fails if they were too large to be read.
pub(crate) fn arguments_of(message: &Message) -> Result<Arc<str>, Error> {
    let too_large = |bytes| error::too_large(format!("args: they have {bytes} bytes; the limit is 1 MiB"));
    message.args.clone().map_err(|bytes| Error::InvalidArgument(too_large(bytes)))
}

async fn unmark_all(lease: &Lease, messages: impl IntoIterator<Item = Admitted>) {
    join_all(messages.into_iter().map(|it| it.unmark(lease, Ending::Unfinished))).await;
}

impl Owner {
    /// Runs the method of a stored message, and those of its successors (M8). The commit consumes the messages, and is
    /// refused if another commit has done so.
    pub(super) async fn deliver(
        &self,
        lease: Lease,
        object: ObjectId,
        delivery: Delivery,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let Delivery { id, sender_shard, offered } = delivery;
        let _twin = self.twins.enter(&object, &format!("message:{id}").into(), deadline).await?;

        // The run is opened before the message is read. If the message is a timer and a commit cancels it after the
        // read, the open run is notified.
        let consumed = Arc::new(Mutex::new(Consumed::default()));
        let ticket = self.runs.open(&object, Completion::Message(Arc::clone(&consumed)))?;

        let offered = offered.min(MAX_SUCCESSORS);
        let room = self.room_for_successors.try_acquire_many(offered);
        let most_successors = if room.is_ok() { offered } else { 0 };
        let mut next = self.storage.receive((&lease, &object), (sender_shard, id), most_successors).await?;
        if next.is_empty() {
            return Ok(Answer::Delivered);
        }

        let first = self.admit(&lease, next.remove(0), deadline).await?;
        if first.message.is_timer && first.message.pair.from == object {
            ticket.note_own_timer(first.message.name.clone());
        }

        // A message that is suspected of a crash takes no successors, so that another crash is blamed on it alone.
        if first.mark.as_ref().is_some_and(MessageMark::is_suspect) {
            next.clear();
        }
        let successors = self.admit_successors(&lease, next).await;
        lock(&consumed).messages.extend([&first].into_iter().chain(&successors).map(|it| it.incoming.clone()));

        let run = first.run(&lease, &successors);
        let (ended, times) = self.run_counted(ticket, run, Origin::Message, deadline).await?;
        let ending = if ended.is_ok() { Ending::Finished } else { Ending::Unfinished };
        let failure = match ended {
            Ok(outcome) => first.judge(&lease, &outcome).err().map(Ok),
            Err(refusal) => Some(Err(refusal)),
        };
        if let Some(failure) = failure {
            tokio::join!(first.unmark(&lease, ending), unmark_all(&lease, successors));
            return self.failed(failure);
        }

        if let Some(mark) = first.mark {
            mark.consumed();
        }
        let consumed = std::mem::take(&mut *lock(&consumed));
        self.finish_delivery(&lease, &object, successors, consumed, times).await
    }

    /// Ends a delivery whose first message was consumed. Some of its `successors` may have been consumed too.
    async fn finish_delivery(
        &self,
        lease: &Lease,
        object: &ObjectId,
        mut successors: Vec<Admitted>,
        consumed: Consumed,
        times: RunTimes,
    ) -> Result<Answer, Error> {
        // The first outcome is that of the first message. A successor without an outcome was not consumed.
        let Consumed { messages, outcomes } = consumed;
        let unconsumed = successors.split_off(outcomes.len().saturating_sub(1));
        unmark_all(lease, unconsumed).await;

        for (successor, outcome) in successors.iter().zip(outcomes.iter().skip(1)) {
            let method = &successor.message.method;
            let counted = MethodRun { object, method, origin: Origin::Message, process: self.shards.name() };
            self.metrics.methods.count(&counted, Ok(outcome), times);
        }

        let mut sent_at = Vec::new();
        for (successor, outcome) in successors.iter().zip(outcomes.iter().skip(1)) {
            successor.judge(lease, outcome).map_err(|report| Error::InvalidState(report.summary()))?;
            sent_at.push(successor.message.due);
        }

        self.storage.acknowledge(&messages[..outcomes.len()]).await?;
        Ok(if sent_at.is_empty() { Answer::Delivered } else { Answer::DeliveredWith(sent_at) })
    }

    /// The answer for a message that stays stored. `failure` is the method's own error (`Ok`), or the refusal of its
    /// turn (`Err`). A refusal that is the message's fault is reported like the method's error. Other refusals are
    /// passed on.
    fn failed(&self, failure: Result<ErrorReport, Error>) -> Result<Answer, Error> {
        use Error::{BacklogFull, InvalidArgument, InvalidField, InvalidState};
        let report = match failure {
            Err(InvalidState(why) | InvalidField(why) | InvalidArgument(why) | BacklogFull(why)) => {
                ErrorReport::plain(&why)
            }
            other => other?,
        };
        Ok(Answer::Failed(self.shards.name().to_owned(), Box::new(report)))
    }

    /// Checks that a message may run now, and stores its crash mark if it needs one.
    async fn admit(&self, lease: &Lease, received: (Incoming, Message), deadline: Instant) -> Result<Admitted, Error> {
        let (incoming, message) = received;
        let args = arguments_of(&message)?;
        let mark = self.storage.mark_message(lease, incoming.id(), &message, deadline).await?;
        Ok(Admitted { mark, incoming, message, args })
    }

    /// Admits the successors up to the first one that has large arguments or crash marks, or is refused.
    async fn admit_successors(&self, lease: &Lease, mut next: Vec<(Incoming, Message)>) -> Vec<Admitted> {
        next.truncate(next.iter().take_while(|(_, it)| it.marks == 0 && it.args.is_ok()).count());

        // The deadline is now, so a successor that would have to wait for the circuit breaker is refused instead.
        let mut all = join_all(next.into_iter().map(|it| self.admit(lease, it, Instant::now()))).await.into_iter();
        let admitted = all.by_ref().map_while(Result::ok).collect();

        // Those behind a refused successor cannot run, although they were admitted.
        unmark_all(lease, all.flatten()).await;
        admitted
    }
}
