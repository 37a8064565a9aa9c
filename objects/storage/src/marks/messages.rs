//! Crash marks of messages (M9). They are kept in the message's row, and mean what those of alarms do.
//!
//! A message that has ended a process was due before the next owner took the receiver's shard. So only such messages are
//! marked, and the trials of a breaker. All others cost no write.

use super::rules::{self, Verdict};
use crate::breaker::{Admission, Refusal, Trial};
use crate::{Error, Routine, Storage, error};
use leasehold_persistence::objects::messages::{Message, MessageId, Note};
use leasehold_shards::Lease;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The mark of a message that runs. Dropping it without [`end`](Self::end) counts as a crash.
pub struct MessageMark {
    storage: Arc<Storage>,
    sender_shard: u32,
    id: MessageId,
    crashes: u32,
    trial: Option<Trial>,
    _alone: Option<OwnedSemaphorePermit>,
}

impl Storage {
    /// Waits until the breaker of its method lets a message or a task run. `marks` is `None` if it cannot have ended a process.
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
        let admission = Admission::new(self, lease, (routine, &to.key), message.due, marks);
        admission.wait(deadline).await.map_err(|refusal| match refusal {
            Refusal::HeldUntil(_) => {
                Error::InvalidState("its method has ended processes under several keys, and is held".to_owned())
            }
            Refusal::Busy => Error::Unreachable(error::about(to, lease, "another message of its method runs alone")),
            Refusal::Store(why) => Error::StoreUnavailable(format!("breakers: {why}")),
        })
    }

    /// Stores the mark of a message that needs one. It must not run unless this succeeds.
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
        let (since, crashes, to) = (self.shard(lease).since_ms, message.marks, &message.pair.to);
        let waits = |why| Error::Unreachable(error::about(to, lease, why));
        let _alone = match rules::verdict(crashes, rules::pause_end(crashes, since), self.now_ms()) {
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
        if trial.is_none() && crashes == 0 && message.due >= since {
            return Ok(None);
        }
        let sender_shard = message.pair.shard;
        let is_marked = self.note(sender_shard, id, Note::Marks(crashes + 1)).await;
        if is_marked != Ok(true) {
            trial.into_iter().for_each(|trial| trial.end(rules::Ending::Unfinished));
            return Err(is_marked.err().unwrap_or_else(|| waits("the message is locked or gone")));
        }
        if crashes > 0 {
            let (kind, key, method) = (&*to.kind, &*to.key, &*message.method);
            tracing::warn!(
                kind,
                key,
                method,
                id,
                crashes,
                "a message that was running when a process ended runs again"
            );
        }
        Ok(Some(MessageMark { storage: Arc::clone(self), sender_shard, id, crashes, trial, _alone }))
    }
}

impl MessageMark {
    /// Whether a crash during its run must be blamed on this message alone.
    #[must_use]
    pub const fn is_suspect(&self) -> bool {
        self.crashes > 0 || self.trial.is_some()
    }

    /// The message has taken effect, and its mark has gone with its row.
    pub fn consumed(self) {
        self.trial.into_iter().for_each(|trial| trial.end(rules::Ending::Finished));
    }

    /// Takes the mark back from a message that was not consumed. One whose method has ended loses the earlier marks too.
    pub async fn end(self, ending: rules::Ending) {
        self.trial.into_iter().for_each(|trial| trial.end(ending));
        let marks = if ending == rules::Ending::Finished { 0 } else { self.crashes };
        if let Err(error) = self.storage.note(self.sender_shard, self.id, Note::Marks(marks)).await {
            tracing::warn!(id = self.id, %error, "a message keeps its crash mark");
        }
    }
}
