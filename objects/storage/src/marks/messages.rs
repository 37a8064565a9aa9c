//! Crash marks of messages. They are counted in the message's own row, and follow the same [`rules`] as those of
//! alarms.
//!
//! Marking every message would cost a write each. But a message that has crashed an owner must have been due before the
//! next owner took the receiver's shard. So a message is marked only if it was due by then, has marks already, or runs
//! as a trial of the circuit breaker.
//!
//! A stopped message is not reported here. Its receiver refuses the delivery with an error. The sender's owner stores
//! that failure, and makes no further attempt until an operator retries the message. So `status` shows it under the
//! sender, as "message failing" or "timer failing".

use super::rules::{self, Verdict};
use crate::breaker::{Admission, Refusal, Trial};
use crate::{Error, Routine, Storage, error};
use leasehold_persistence::objects::messages::{Message, MessageId, Note};
use leasehold_shards::Lease;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The stored mark of a running message. If it is dropped without [`end`](Self::end), the mark stays and counts as a
/// crash.
pub struct MessageMark {
    storage: Arc<Storage>,
    sender_shard: u32,
    id: MessageId,
    /// The marks that the message had before this run.
    crashes: u32,
    trial: Option<Trial>,
    /// Keeps other suspects from running, if this message is one.
    _alone: Option<OwnedSemaphorePermit>,
}

impl Storage {
    /// Waits until the circuit breaker of its method lets a message or a task run. Returns a trial if it must run as
    /// one.
    ///
    /// `marks` is its count of crash marks, or `None` if it cannot have crashed an earlier owner.
    ///
    /// # Errors
    /// As [`mark_message`](Self::mark_message).
    pub async fn ask_breaker(
        self: &Arc<Self>,
        lease: &Lease,
        message: &Message,
        marks: Option<u32>,
        deadline: Instant,
    ) -> Result<Option<Trial>, Error> {
        let to = &message.pair.to;
        let routine = Routine { kind: to.kind.clone(), method: Some(message.method.clone()) };
        let admission = Admission::new(self, lease, routine, &to.key, message.due, marks);
        admission.wait(deadline).await.map_err(|refusal| match refusal {
            Refusal::HeldUntil(_) => {
                Error::InvalidState("its method has ended processes under several keys, and is held".to_owned())
            }
            Refusal::Busy => Error::Unreachable(error::about(to, lease, "another message of its method runs alone")),
            Refusal::Store(why) => Error::StoreUnavailable(format!("breakers: {why}")),
        })
    }

    /// Whether a message has so many crash marks that its receiver refuses it. Ask only after a delivery has ended,
    /// because a running message has one mark more.
    ///
    /// # Errors
    /// The database is away.
    pub async fn is_message_stopped(&self, sender_shard: u32, id: MessageId) -> Result<bool, Error> {
        Ok(self.message(sender_shard, id).await?.is_some_and(|it| it.marks >= rules::STOPPED))
    }

    /// Admits a message, and adds a mark to its row if it needs one. The message must not run unless this succeeds.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if it must wait a little, and [`Error::InvalidState`] if it is stopped or held.
    pub async fn mark_message(
        self: &Arc<Self>,
        lease: &Lease,
        id: MessageId,
        message: &Message,
        deadline: Instant,
    ) -> Result<Option<MessageMark>, Error> {
        let owned_since_ms = self.shard(lease).since_ms;
        let crashes = message.marks;
        let to = &message.pair.to;
        let waits = |why| Error::Unreachable(error::about(to, lease, why));

        let paused_until = rules::pause_end(crashes, owned_since_ms);
        let _alone = match rules::verdict(crashes, paused_until, self.now_ms()) {
            Verdict::Run => None,
            Verdict::RunAlone => {
                Some(Arc::clone(&self.marks.suspect).try_acquire_owned().map_err(|_| waits("another suspect runs"))?)
            }
            Verdict::PausedUntil(_) => return Err(waits("the message pauses after a crash")),
            Verdict::Never => {
                return Err(Error::InvalidState(
                    "it keeps ending processes, and is stopped until it is retried".to_owned(),
                ));
            }
        };

        let trial = self.ask_breaker(lease, message, Some(crashes), deadline).await?;
        if trial.is_none() && crashes == 0 && message.due >= owned_since_ms {
            // The message fell due under this owner, so it cannot have crashed an earlier one.
            return Ok(None);
        }

        let sender_shard = message.pair.shard;
        self.await_holds(lease).await;
        let marks = rules::during_run(crashes, self.is_explained(owned_since_ms));
        let is_marked = self.note(sender_shard, id, Note::Marks(marks)).await;
        if is_marked != Ok(true) {
            if let Some(trial) = trial {
                trial.end(rules::Ending::Unfinished);
            }
            return Err(is_marked.err().unwrap_or_else(|| waits("the message is locked or gone")));
        }

        if crashes > 0 {
            tracing::warn!(
                kind = &*to.kind,
                key = &*to.key,
                method = &*message.method,
                id,
                crashes,
                "a message that was running when a process ended runs again"
            );
        }
        Ok(Some(MessageMark { storage: Arc::clone(self), sender_shard, id, crashes, trial, _alone }))
    }
}

impl MessageMark {
    /// Whether the message must run without the messages that follow it, so that a crash is not blamed on them too.
    ///
    /// This is true from the first mark on, and for a trial of the circuit breaker. So it is wider than "suspect" in
    /// `rules`, which takes two marks and means running beside no other suspect. That rule applies to messages as well.
    #[must_use]
    pub const fn is_suspect(&self) -> bool {
        self.crashes > 0 || self.trial.is_some()
    }

    /// Ends the run of a message that has taken effect. Its row is deleted, so no mark is left to remove.
    pub fn consumed(self) {
        if let Some(trial) = self.trial {
            trial.end(rules::Ending::Finished);
        }
    }

    /// Ends the run of a message whose row stays, and removes this run's mark.
    ///
    /// If the method has finished, it evidently does not crash the process, so the earlier marks are removed too.
    pub async fn end(self, ending: rules::Ending) {
        if let Some(trial) = self.trial {
            trial.end(ending);
        }

        let marks = if ending == rules::Ending::Finished { 0 } else { self.crashes };
        if let Err(error) = self.storage.note(self.sender_shard, self.id, Note::Marks(marks)).await {
            tracing::warn!(id = self.id, %error, "a message keeps its crash mark");
        }
    }
}
