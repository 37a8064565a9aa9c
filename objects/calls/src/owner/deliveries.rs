//! Runs a message or a timer at its receiver, so that it takes effect once: the commit of its method *consumes* the
//! stored message, and is refused if another commit has done so.
//!
//! One commit for each message would be slow. So a message may share its commit with its *successors*: the next
//! messages of its *pair*, which is its sender and its receiver. A successor takes effect in that commit, directly
//! after the message before it, or not at all. The pair therefore keeps its order. A successor that fails stays stored,
//! and its failures count only once it is the first message of a delivery.
//!
//! A message that is older than its receiver's deletion must not create the receiver again. The delivery checks for a
//! deletion first, and tells the runner. If one comes after that check, the delivery starts over.

use super::runs::{Completion, Consumed, Received};
use super::{Owner, Run, Successor};
use crate::metrics::{MethodRun, Origin, RunTimes};
use crate::outcome::Outcome;
use crate::wire::Answer;
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use leasehold_objects_storage::{Ending, Error, ErrorReport, Incoming, MessageMark, ObjectId, error, lock};
use leasehold_persistence::objects::messages::{Message, MessageId, StoreTime};
use leasehold_shards::{Lease, Over};
use serde::de::IgnoredAny;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// The most successors of one delivery.
pub(crate) const MAX_SUCCESSORS: u32 = 255;
/// The most successors of all deliveries in this process together.
pub(super) const MAX_SUCCESSORS_AT_ONCE: usize = 4096;

/// What a sender asks for.
#[derive(Clone)]
pub(super) struct Delivery {
    pub id: MessageId,
    pub sender_shard: u32,
    /// The most successors that may be consumed with the message.
    pub offered: u32,
    /// The message, if the sender has sent a copy of it.
    pub copy: Option<Box<Message>>,
}

/// A message that may run. `mark` is its crash mark, if it needs one: a stored note that the run has begun, so that a
/// crash during the run can be blamed on the message.
struct Admitted {
    received: Received,
    mark: Option<MessageMark>,
}

impl Admitted {
    fn successor(&self) -> Successor {
        let Received { message, args, .. } = &self.received;
        Successor { method: message.method.clone(), args: args.clone(), trace: message.trace.clone() }
    }

    fn run(&self, lease: &Lease, successors: &[Self], precedes_deletion: bool) -> Run {
        let Message { pair, method, due, is_timer, trace, .. } = self.received.message.clone();
        Run {
            stopwatch: None,
            begin_by: None,
            number: 0,
            lease: lease.clone(),
            object: pair.to,
            method,
            args: self.received.args.clone(),
            keep: false,
            is_message: true,
            precedes_deletion,
            due: is_timer.then_some(due),
            holds: false,
            is_background: false,
            trace,
            successors: successors.iter().map(Self::successor).collect(),
        }
    }

    /// Fails if `outcome` is an error. A result and a deliberate rejection both take the message out of its queue.
    fn judge(&self, lease: &Lease, outcome: &str) -> Result<(), ErrorReport> {
        let Received { incoming, message, .. } = &self.received;
        let to = &message.pair.to;
        match serde_json::from_str::<Outcome<IgnoredAny>>(outcome) {
            Ok(Outcome::Result(_)) => Ok(()),
            Ok(Outcome::Rejected { code, message: why, .. }) => {
                tracing::warn!(
                    kind = &*to.kind,
                    key = &*to.key,
                    method = &*message.method,
                    id = incoming.id(),
                    code,
                    why,
                    is_kept = !self.received.is_own_timer(),
                    "a method has rejected a message"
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
        let twin = self.twins.enter(&object, &format!("message:{}", delivery.id).into(), deadline).await?;

        // After another delivery or a first try, the message may be gone. So its row must be read.
        let without_copy = Delivery { copy: None, ..delivery };
        let delivery = if twin.has_waited { without_copy.clone() } else { delivery };

        let consumed = Arc::default();
        match self.try_delivery(&lease, &object, delivery, &consumed, deadline).await {
            // The second try knows of a deletion, so no further one withdraws it.
            Err(Error::Unreachable(_)) if lock(&consumed).has_met_deletion => {
                Box::pin(self.try_delivery(&lease, &object, without_copy, &Arc::default(), deadline)).await
            }
            answer => answer,
        }
    }

    async fn try_delivery(
        &self,
        lease: &Lease,
        object: &ObjectId,
        Delivery { id, sender_shard, offered, copy }: Delivery,
        consumed: &Arc<Mutex<Consumed>>,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        // The run is opened before the message and its receiver are checked. If a commit cancels the message or deletes
        // its receiver afterwards, the open run is notified.
        let ticket = self.runs.open(object, Completion::Message(Arc::clone(consumed)))?;

        let offered = offered.min(MAX_SUCCESSORS);
        let room = self.room_for_successors.try_acquire_many(offered);
        let most_successors = if room.is_ok() { offered } else { 0 };

        // Only a new message has a copy.
        let is_undeleted = copy.is_some() && self.storage.is_known_undeleted(lease, object);
        let deleted_at = async { if is_undeleted { Ok(None) } else { self.storage.deleted_at(lease, object).await } };
        let received = self.storage.receive((lease, object), (sender_shard, id), copy, most_successors);
        let (mut next, deleted_at) = tokio::try_join!(received, deleted_at)?;
        if next.is_empty() {
            return Ok(Answer::Delivered);
        }
        let precedes_deletion = match deleted_at {
            Some(time) => Box::pin(self.split_at_deletion(&mut next, sender_shard, time)).await?,
            None => false,
        };

        let first = self.admit(lease, next.remove(0), deadline).await?;
        if first.received.is_own_timer() {
            ticket.note_own_timer(first.received.message.name.clone());
        }

        // A message that is suspected of a crash takes no successors, so that another crash is blamed on it alone.
        if first.mark.as_ref().is_some_and(MessageMark::is_suspect) {
            next.clear();
        }
        let successors = self.admit_successors(lease, next).await;
        lock(consumed).messages.extend([&first].into_iter().chain(&successors).map(|it| it.received.clone()));

        let run = first.run(lease, &successors, precedes_deletion);
        let (ended, times) = self.run_counted(ticket, run, Origin::Message, deadline).await?;
        let ending = if ended.is_ok() { Ending::Finished } else { Ending::Unfinished };
        let failure = match ended {
            Ok(outcome) => first.judge(lease, &outcome).err().map(Ok),
            Err(refusal) => Some(Err(refusal)),
        };
        if let Some(failure) = failure {
            self.note_failure(lease, &first.received.message, &failure);
            tokio::join!(first.unmark(lease, ending), unmark_all(lease, successors));
            return self.failed(failure);
        }

        if let Some(mark) = first.mark {
            mark.consumed();
        }
        let consumed = std::mem::take(&mut *lock(consumed));
        self.finish_delivery(lease, object, successors, consumed, times).await
    }

    /// Has `observer` told of each message or timer that fails.
    pub fn observe_failures(&self, observer: impl Fn(String) + Send + Sync + 'static) {
        assert!(self.failure_observer.set(Box::new(observer)).is_ok(), "an owner has one observer");
    }

    /// Tells the observer that `message` has failed. A move, a full queue or a lost commit is not the message's fault.
    fn note_failure(&self, lease: &Lease, message: &Message, failure: &Result<ErrorReport, Error>) {
        use Error::{NotMine, OutcomeUnknown, Overloaded, TurnCancelled, Unreachable, VersionConflict};

        let Some(observer) = self.failure_observer.get() else { return };
        let why = match failure {
            Err(
                NotMine(_) | Unreachable(_) | TurnCancelled(_) | Overloaded(_) | OutcomeUnknown(_) | VersionConflict(_),
            ) => return,
            Err(error) => error.to_string(),
            Ok(report) => report.summary(),
        };
        observer(error::about(&message.pair.to, lease, format!("{}: {why}", message.method)));
    }

    /// Returns whether the first of `messages` was stored before a deletion. Those on the other side of the deletion are
    /// removed from the list, and get a delivery of their own later.
    async fn split_at_deletion(
        &self,
        messages: &mut Vec<(Incoming, Message)>,
        sender_shard: u32,
        deleted_at: StoreTime,
    ) -> Result<bool, Error> {
        let asked = messages.iter().map(|(it, _)| self.storage.is_stored_before(sender_shard, it.id(), deleted_at));
        let are_before = try_join_all(asked).await?;
        messages.truncate(are_before.iter().take_while(|it| **it == are_before[0]).count());
        Ok(are_before[0])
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
        let Consumed { messages, outcomes, .. } = consumed;
        let unconsumed = successors.split_off(outcomes.len().saturating_sub(1));
        unmark_all(lease, unconsumed).await;

        for (successor, outcome) in successors.iter().zip(outcomes.iter().skip(1)) {
            let method = &successor.received.message.method;
            let counted = MethodRun { object, method, origin: Origin::Message, process: self.shards.name() };
            self.metrics.methods.count(&counted, Ok(outcome), times);
        }

        let mut sent_at = Vec::new();
        for (successor, outcome) in successors.iter().zip(outcomes.iter().skip(1)) {
            successor.judge(lease, outcome).map_err(|report| Error::InvalidState(report.summary()))?;
            sent_at.push(successor.received.message.due);
        }

        let incoming = Vec::from_iter(messages.into_iter().take(outcomes.len()).map(|it| it.incoming));
        self.storage.acknowledge(&incoming).await?;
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
            Err(error @ (Error::ConstraintViolated(_) | Error::TableUnavailable(_))) => {
                ErrorReport::plain(&error.to_string())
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
        Ok(Admitted { mark, received: Received { incoming, message, args } })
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
