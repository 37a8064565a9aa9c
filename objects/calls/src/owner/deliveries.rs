//! Runs a message or a timer at its receiver. A message may share its commit with the next ones of its pair.
//!
//! Such a successor takes effect in that commit, directly after the one before it, or not at all. So the pair keeps its order,
//! and one that fails has its attempts counted once it is the first.

use super::runs::{Completion, Consumed};
use super::{Owner, Run, Successor};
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

/// Of one delivery, and of all in this process.
pub(crate) const MAX_SUCCESSORS: u32 = 255;
pub(super) const MAX_SUCCESSORS_AT_ONCE: usize = 4096;

/// What a sender asks for.
pub(super) struct Delivery {
    pub id: MessageId,
    pub sender_shard: Option<u32>,
    /// The most successors.
    pub offered: u32,
    pub takes_evidence: bool,
}

/// A message that may run, with its crash mark if it needs one.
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
            number: 0,
            lease: lease.clone(),
            object: pair.to,
            method,
            args: self.args.clone(),
            keep: false,
            is_message: true,
            due: is_timer.then_some(due),
            holds: false,
            trace,
            successors: successors.iter().map(Self::successor).collect(),
        }
    }

    /// Fails unless `outcome` has consumed the message.
    fn judge(&self, lease: &Lease, outcome: &str) -> Result<(), ErrorReport> {
        let (id, to, method) = (self.incoming.id(), &self.message.pair.to, &*self.message.method);
        match serde_json::from_str::<Outcome<IgnoredAny>>(outcome) {
            Ok(Outcome::Result(_)) => Ok(()),
            Ok(Outcome::Rejected { code, message: why }) => {
                let (kind, key) = (&*to.kind, &*to.key);
                tracing::warn!(kind, key, method, id, code, why, "a method has rejected a message, which is consumed");
                Ok(())
            }
            Ok(Outcome::Error { name, message, causes, traceback, .. }) => {
                Err(ErrorReport::new(&format!("{name}: {message}"), &causes, traceback.as_deref()))
            }
            Err(why) => Err(ErrorReport::plain(&error::about(to, lease, format!("outcome: {why}")))),
        }
    }

    /// A method that was cancelled because its lease was lost keeps its mark, since it may have caused that.
    async fn stays(self, lease: &Lease, ending: Ending) {
        let is_lost = matches!(lease.over().now_or_never(), Some(Over::Lost(_)));
        if let Some(mark) = self.mark.filter(|_| ending == Ending::Finished || !is_lost) {
            mark.end(ending).await;
        }
    }
}

pub(crate) fn arguments_of(message: &Message) -> Result<Arc<str>, Error> {
    message
        .args
        .clone()
        .map_err(|bytes| Error::InvalidArgument(format!("args: they have {bytes} bytes; the limit is 1 MiB")))
}

async fn all_stay(lease: &Lease, messages: impl IntoIterator<Item = Admitted>) {
    join_all(messages.into_iter().map(|it| it.stays(lease, Ending::Unfinished))).await;
}

impl Owner {
    /// The commit consumes the message, and is refused if another has done so.
    pub(super) async fn deliver(
        &self,
        lease: Lease,
        object: ObjectId,
        Delivery { id, sender_shard, offered, takes_evidence }: Delivery,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let too_old = || Error::InvalidField("the database has partitions, so senders need 0.1.4 or later".to_owned());
        let shard = sender_shard.or_else(|| (!self.storage.has_partitions()).then_some(0)).ok_or_else(too_old)?;
        let _twin = self.twins.enter(&object, &format!("message:{id}").into(), deadline).await?;
        let consumed = Arc::new(Mutex::new(Consumed::default()));
        // It is opened before the read, so that it hears of each commit that cancels a timer afterwards.
        let ticket = self.runs.open(&object, Completion::Message(Arc::clone(&consumed)))?;
        let offered = offered.min(MAX_SUCCESSORS);
        let room = self.room_for_successors.try_acquire_many(offered);
        let mut next =
            self.storage.receive((&lease, &object), (shard, id), room.as_ref().map_or(0, |_| offered)).await?;
        if next.is_empty() {
            return Ok(Answer::Delivered);
        }
        let first = self.admit(&lease, next.remove(0), deadline).await?;
        if first.message.is_timer && first.message.pair.from == object {
            ticket.is_own_timer(first.message.name.clone());
        }
        if first.mark.as_ref().is_some_and(MessageMark::is_suspect) {
            next.clear();
        }
        let mut successors = self.admit_successors(&lease, next).await;
        lock(&consumed).messages.extend([&first].into_iter().chain(&successors).map(|it| it.incoming.clone()));
        let (ended, shared_times) = self.run_counted(ticket, first.run(&lease, &successors), deadline).await?;
        let ending = if ended.is_ok() { Ending::Finished } else { Ending::Unfinished };
        if let Some(failure) = ended.map(|outcome| first.judge(&lease, &outcome).err()).transpose() {
            tokio::join!(first.stays(&lease, ending), all_stay(&lease, successors));
            return self.failed(failure, takes_evidence);
        }
        first.mark.into_iter().for_each(MessageMark::consumed);
        let Consumed { messages, outcomes } = std::mem::take(&mut *lock(&consumed));
        all_stay(&lease, successors.split_off(outcomes.len().saturating_sub(1))).await;
        for (it, outcome) in successors.iter().zip(outcomes.iter().skip(1)) {
            self.methods.count(&(object.kind.clone(), it.message.method.clone()), Ok(outcome), shared_times);
        }
        let time = |(it, outcome): (&Admitted, &Arc<str>)| it.judge(&lease, outcome).map(|()| it.message.due);
        let times = successors.iter().zip(outcomes.iter().skip(1)).map(time).collect::<Result<Vec<_>, _>>();
        let times = times.map_err(|report| Error::InvalidState(report.summary()))?;
        self.storage.acknowledge(&messages[..outcomes.len()]).await?;
        Ok(if times.is_empty() { Answer::Delivered } else { Answer::DeliveredWith(times) })
    }

    /// The answer after the method's error, or the refusal of its turn. A refusal that may pass stays one.
    fn failed(&self, failure: Result<ErrorReport, Error>, takes_evidence: bool) -> Result<Answer, Error> {
        use Error::{BacklogFull, InvalidArgument, InvalidField, InvalidState};
        let report = match failure {
            _ if !takes_evidence => return Err(InvalidState(failure?.summary())),
            Err(InvalidState(why) | InvalidField(why) | InvalidArgument(why) | BacklogFull(why)) => {
                ErrorReport::plain(&why)
            }
            other => other?,
        };
        Ok(Answer::Failed(self.shards.name().to_owned(), Box::new(report)))
    }

    async fn admit(
        &self,
        lease: &Lease,
        (incoming, message): (Incoming, Message),
        deadline: Instant,
    ) -> Result<Admitted, Error> {
        let args = arguments_of(&message)?;
        let mark = self.storage.mark_message(lease, incoming.id(), &message, deadline).await?;
        Ok(Admitted { mark, incoming, message, args })
    }

    /// They end before the first that is large, or must run alone. Having no time to wait, none becomes a breaker's trial.
    async fn admit_successors(&self, lease: &Lease, mut next: Vec<(Incoming, Message)>) -> Vec<Admitted> {
        next.truncate(next.iter().take_while(|(_, it)| it.marks == 0 && it.args.is_ok()).count());
        let mut all = join_all(next.into_iter().map(|it| self.admit(lease, it, Instant::now()))).await.into_iter();
        let admitted = all.by_ref().map_while(Result::ok).collect();
        all_stay(lease, all.flatten()).await;
        admitted
    }
}
