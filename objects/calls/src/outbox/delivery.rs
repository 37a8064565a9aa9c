//! One attempt to deliver a message or a timer, and the pause after a failure (M9).

use super::{Outbox, STORE_PAUSE};
use leasehold_model::backoff::{doubled, jittered};
use leasehold_objects_storage::Error;
use leasehold_persistence::objects::messages::{Note, Pair, Waiting};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;

/// So that one object which hangs cannot take all slots.
const MAX_FOR_ONE_RECEIVER: u32 = 128;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(300);
/// The pause when the receiver, or its owner, has too much to do. That is no failure.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
const MAX_ERROR_BYTES: usize = 2000;

impl Outbox {
    /// Delivers the first message of a pair that is listed in `serving`. Returns when to try again, if that is later.
    pub(super) async fn serve_pair(
        self: Arc<Self>,
        pair: Pair,
        first: Option<Waiting>,
        slot: OwnedSemaphorePermit,
    ) -> Option<i64> {
        let first = match first {
            _ if self.storage.served(pair.shard).is_none() => Ok(None),
            Some(first) => Ok(Some(first)),
            None => self.storage.first_message(&pair).await,
        };
        let (has_more, again) = match first {
            Ok(first) => self.serve_first(&pair, first, slot).await,
            // The batch has logged why.
            Err(_) => {
                sleep(STORE_PAUSE).await;
                (true, None)
            }
        };
        again.into_iter().for_each(|at| self.note_time(pair.shard, at));
        let mut work = self.work();
        if work.serving.remove(&pair) == Some(true) || has_more {
            work.note_pair(pair);
            self.has_ready.notify_one();
        }
        again
    }

    /// Returns whether the pair must be looked at again now, and when its pause ends.
    async fn serve_first(
        self: &Arc<Self>,
        pair: &Pair,
        first: Option<Waiting>,
        slot: OwnedSemaphorePermit,
    ) -> (bool, Option<i64>) {
        self.note_backlog(pair, first.as_ref().map_or(0, |it| it.backlog));
        let Some(first) = first else { return (false, None) };
        if let Some(until) = first.retry_at.filter(|until| *until > self.storage.now_ms()) {
            return (false, Some(until));
        }
        let again = self.deliver(&first, slot).await;
        // If its pause could not be stored, the index of times will not find it.
        (again.is_some() || first.backlog > 1, again)
    }

    /// Returns when to try again, unless it is gone.
    pub(super) async fn deliver(&self, message: &Waiting, slot: OwnedSemaphorePermit) -> Option<i64> {
        let note = if message.is_cancelled { Note::Discard } else { self.attempt(message).await? };
        let again = if let Note::Postpone { until, .. } = note { Some(until) } else { None };
        let is_stored = self.storage.note(message.id, note).await;
        self.problems.may_have_changed_if(again.is_some() || message.failures > 0);
        if is_stored != Ok(true) {
            sleep(STORE_PAUSE).await;
            return Some(self.storage.now_ms());
        }
        drop(slot);
        again
    }

    /// Returns how to postpone the message, unless it has taken effect.
    async fn attempt(&self, message: &Waiting) -> Option<Note> {
        let Waiting { id, pair: Pair { from, to, .. }, method, failures, .. } = message;
        let (outcome, pause, error) = match self.send(message).await {
            Ok(()) => {
                self.metrics.messages.get_or_create(&[("outcome", "delivered")]).inc();
                self.metrics
                    .message_lateness
                    .observe(self.storage.now_ms().saturating_sub(message.due) as f64 / 1000.0);
                self.problems.may_have_changed_if(*failures > 0);
                return None;
            }
            Err(Error::Overloaded(_)) => ("postponed", jittered(BUSY_PAUSE, rand::random()), None),
            Err(error) => {
                let (pause, mut why) =
                    (doubled(FIRST_RETRY, *failures, LONGEST_RETRY), error.to_string().replace('\0', " "));
                why.truncate(why.floor_char_boundary(MAX_ERROR_BYTES));
                let (kind, key, to_kind, to_key, method) = (&*from.kind, &*from.key, &*to.kind, &*to.key, &**method);
                tracing::warn!(
                    kind,
                    key,
                    to_kind,
                    to_key,
                    method,
                    id,
                    why,
                    ?pause,
                    "a message failed, and is sent again after a pause"
                );
                ("failed", pause, Some(why))
            }
        };
        self.metrics.messages.get_or_create(&[("outcome", outcome)]).inc();
        let until = self.storage.now_ms().saturating_add(pause.as_millis().try_into().unwrap_or(i64::MAX));
        let failures = (failures + u32::from(error.is_some())).min(i32::MAX.cast_unsigned());
        Some(Note::Postpone { until, failures, error })
    }

    async fn send(&self, Waiting { id, pair: Pair { to, .. }, .. }: &Waiting) -> Result<(), Error> {
        let ahead = *self.work().receivers.entry(to.clone()).and_modify(|count| *count += 1).or_insert(1) - 1;
        let delivered = match ahead < MAX_FOR_ONE_RECEIVER {
            true => self.client.deliver(to.clone(), *id).await,
            false => Err(Error::Overloaded("the receiver has too many deliveries".to_owned())),
        };
        let mut work = self.work();
        match work.receivers.get_mut(to) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(work.receivers.remove(to)),
        }
        delivered
    }
}
