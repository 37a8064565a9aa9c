//! One attempt to deliver a message or a timer, or to begin a task, from its method's queue to the pause after a failure (M9).

use super::shares::WINDOW_STEP;
use super::{Outbox, STORE_PAUSE, Work};
use crate::client::Undelivered::{self, Failed, Refused};
use futures::FutureExt;
use leasehold_gateway::retry::Retrier;
use leasehold_model::backoff::{doubled, jittered};
use leasehold_objects_storage::{Error, ErrorReport, Evidence};
use leasehold_persistence::objects::messages::{Note, Pair, Waiting};
use leasehold_persistence::objects::tasks::task_of;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

/// So that one object which hangs cannot take all slots.
const MAX_FOR_ONE_RECEIVER: u32 = 128;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(300);
/// The pause when the receiver, or its owner, has too much to do. That is no failure.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// Waiting for a partition is no failure either. That pause grows with the wait, up to this.
const LONGEST_OUTAGE_PAUSE: Duration = Duration::from_secs(20);
/// Such a delivery keeps its slot this long, which bounds the writes of those pauses.
const BUSY_SLOT: Duration = Duration::from_millis(100);

/// The pause after a failure that follows so many others.
pub(crate) fn retry_pause(failures: u32) -> Duration {
    doubled(FIRST_RETRY, failures, LONGEST_RETRY)
}

impl Outbox {
    /// Queues the first message of a pair that is listed in `serving`.
    pub(super) async fn serve_pair(self: Arc<Self>, pair: Pair) {
        let first = match self.storage.served(pair.shard) {
            Some(_) => self.storage.first_message(&pair).await,
            None => Ok(None),
        };
        first.iter().for_each(|first| self.note_backlog(&pair, first.as_ref().map_or(0, |it| it.backlog)));
        // The batches have logged why the database fails.
        let is_done = match first {
            Ok(Some(Waiting { retry_at: Some(until), .. })) if until > self.storage.now_ms() => {
                self.note_time(pair.shard, until);
                true
            }
            Ok(Some(first)) if self.work().shares.has_room_for(&first) => {
                let mut work = self.work();
                work.shares.push(first);
                return self.begin_deliveries(work);
            }
            Ok(Some(first)) if self.leave_to_index(&first).await => {
                let mut work = self.work();
                work.serving.remove(&pair);
                work.take_due(&Waiting { retry_at: Some(first.time()), ..first }, false);
                return self.begin_deliveries(work);
            }
            Ok(None) => true,
            Ok(Some(_)) | Err(_) => false,
        };
        if !is_done {
            sleep(STORE_PAUSE).await;
        }
        self.end_pair(&mut self.work(), pair, !is_done);
    }

    /// Gives a message a time, by which it is found once its method's queue has room. Returns whether that is stored.
    async fn leave_to_index(&self, message: &Waiting) -> bool {
        let note = Note::Postpone { until: message.due, failures: message.failures, error: None };
        let is_stored =
            message.retry_at.is_some() || self.storage.note(message.pair.shard, message.id, note).await == Ok(true);
        self.work().shares.note_overflow(message.routine(), message.pair.shard, message.time());
        self.times_changed.notify_one();
        is_stored
    }

    fn end_pair(&self, work: &mut Work, pair: Pair, has_more: bool) {
        if work.serving.remove(&pair) == Some(true) || has_more {
            work.note_pair(pair);
            self.has_ready.notify_one();
        }
    }

    /// Begins as many as the shares allow.
    pub(super) fn begin_deliveries(self: &Arc<Self>, mut work: MutexGuard<'_, Work>) {
        while let Some((message, retrier)) = work.shares.begin(&self.tasks) {
            work.late.note(&message, self.storage.now_ms());
            let own = Arc::clone(self);
            tokio::spawn(async move {
                let again = own.deliver(&message, &retrier).await;
                own.end_delivery(message, again);
            });
        }
        if work.shares.has_waiting(&self.tasks) {
            self.has_waiting.notify_one();
        }
        if work.shares.wants_refill() {
            self.times_changed.notify_one();
        }
    }

    /// Windows also grow while no delivery ends.
    pub(super) async fn widen_windows(self: &Arc<Self>) {
        loop {
            self.has_waiting.notified().await;
            sleep(WINDOW_STEP).await;
            self.begin_deliveries(self.work());
        }
    }

    /// Begins tasks when others have ended. It does not return.
    pub(super) async fn fill_slots(self: &Arc<Self>) {
        loop {
            self.tasks.has_room.notified().await;
            self.begin_deliveries(self.work());
        }
    }

    fn end_delivery(self: &Arc<Self>, message: Waiting, again: Option<i64>) {
        let mut work = self.work();
        work.shares.end(&message);
        work.ended.iter_mut().for_each(|ended| _ = ended.insert(message.id));
        let again = again.into_iter().chain(work.timers.remove(&message.id).flatten()).min();
        // Only now, since a read skips it while it runs.
        if again.is_some_and(|at| work.times.note(message.pair.shard, at)) {
            self.times_changed.notify_one();
        }
        if !message.is_timer {
            // If its pause could not be stored, the index of times will not find it.
            self.end_pair(&mut work, message.pair, again.is_some() || message.backlog > 1);
        }
        self.begin_deliveries(work);
    }

    /// Returns its time in the index, unless it is gone.
    async fn deliver(&self, message: &Waiting, retrier: &Retrier) -> Option<i64> {
        let note = match self.storage.served(message.pair.shard) {
            None => return Some(message.time()),
            Some(_) if message.is_cancelled => Note::Discard,
            Some(lease) if message.is_task() => match self.tasks.begin(&lease, message).boxed().await {
                Ok(again) => {
                    self.problems.may_have_changed_if(message.failures > 0);
                    return again;
                }
                Err(Error::StoreUnavailable(_)) => {
                    sleep(STORE_PAUSE).await;
                    return Some(message.time());
                }
                Err(Error::Unreachable(why)) => self.postponement(message, Refused(Error::Overloaded(why))).await,
                Err(error) => self.postponement(message, Refused(error)).await,
            },
            Some(_) => self.attempt(message, retrier).await?,
        };
        let (again, has_failed) = if let Note::Postpone { until, error, .. } = &note {
            (Some(*until), error.is_some())
        } else {
            (None, false)
        };
        let is_stored = self.storage.note(message.pair.shard, message.id, note).await;
        self.problems.may_have_changed_if(has_failed || message.failures > 0);
        if is_stored != Ok(true) {
            sleep(STORE_PAUSE).await;
            return Some(message.time());
        }
        again
    }

    /// Held messages come together when one of them may be tried, so that all go on if it succeeds.
    async fn pause_after_failure(&self, message: &Waiting) -> Duration {
        let held_ms = self.storage.held_until(&message.routine()).await.map(|until| until - self.storage.now_ms());
        let held = held_ms.and_then(|ms| ms.try_into().ok()).map_or(Duration::MAX, Duration::from_millis);
        retry_pause(message.failures).min(held)
    }

    /// Returns how to postpone the message, unless it has taken effect.
    async fn attempt(&self, message: &Waiting, retrier: &Retrier) -> Option<Note> {
        let successors = match self.send(message, retrier).await {
            Ok(successors) => successors,
            Err(error) => return Some(self.postponement(message, error).await),
        };
        self.storage.note_delivery(message.pair.shard);
        for due in successors.into_iter().chain([message.due]) {
            self.metrics.messages.get_or_create(&[("outcome", "delivered")]).inc();
            self.metrics.message_lateness.observe(self.storage.now_ms().saturating_sub(due) as f64 / 1000.0);
        }
        self.problems.may_have_changed_if(message.failures > 0);
        None
    }

    /// `None` if `error` is the message's failure.
    fn blameless_pause(&self, message: &Waiting, error: &Undelivered) -> Option<Duration> {
        if matches!(error, Refused(Error::StoreUnavailable(_))) && self.storage.has_partitions() {
            let waited =
                Duration::from_millis(self.storage.now_ms().saturating_sub(message.due).max(0).cast_unsigned());
            return Some((waited / 4).clamp(BUSY_PAUSE, LONGEST_OUTAGE_PAUSE));
        }
        matches!(error, Refused(Error::Overloaded(_))).then_some(BUSY_PAUSE)
    }

    fn evidence(&self, message: &Waiting, error: Undelivered) -> Evidence {
        let (process, report) = match error {
            Refused(error) => (None, ErrorReport::plain(&error.to_string())),
            Failed(process, report) => (Some(process), *report),
        };
        Evidence { at_ms: self.storage.now_ms(), process, attempt: message.failures + 1, report }
    }

    async fn postponement(&self, message: &Waiting, error: Undelivered) -> Note {
        let Waiting { id, pair: Pair { from, to, .. }, method, failures, .. } = message;
        let (outcome, pause, error) = match self.blameless_pause(message, &error) {
            Some(pause) => {
                sleep(BUSY_SLOT).await;
                ("postponed", jittered(pause, rand::random()), None)
            }
            None => {
                let evidence = self.evidence(message, error);
                let (pause, why) = (self.pause_after_failure(message).await, evidence.report.summary());
                let (kind, key, to_kind, to_key, method) = (&*from.kind, &*from.key, &*to.kind, &*to.key, &**method);
                if let Some(task) = task_of(method) {
                    tracing::warn!(kind, key, task, id, why, ?pause, "a task cannot begin, and waits");
                } else {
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
                }
                ("failed", pause, Some(Arc::new(evidence)))
            }
        };
        self.metrics.messages.get_or_create(&[("outcome", outcome)]).inc();
        let until = self.storage.now_ms().saturating_add(pause.as_millis().try_into().unwrap_or(i64::MAX));
        let failures = (failures + u32::from(error.is_some())).min(i32::MAX.cast_unsigned());
        Note::Postpone { until, failures, error }
    }

    /// Returns the times of the successors that have taken effect with it.
    async fn send(&self, message: &Waiting, retrier: &Retrier) -> Result<Vec<i64>, Undelivered> {
        let (to, mut offered) = (&message.pair.to, self.work().offers.next(message));
        if self.storage.has_partitions() {
            // A later message may be visible before the node's replica has it.
            offered = offered.min(message.backlog.saturating_sub(1).try_into().unwrap_or(u32::MAX));
        }
        let ahead = *self.work().receivers.entry(to.clone()).and_modify(|count| *count += 1).or_insert(1) - 1;
        let delivered = match ahead < MAX_FOR_ONE_RECEIVER {
            true => self.client.deliver(retrier, to.clone(), (message.pair.shard, message.id), offered).await,
            false => Err(Refused(Error::Overloaded("the receiver has too many deliveries".to_owned()))),
        };
        let mut work = self.work();
        delivered.iter().for_each(|taken| work.offers.note(message, offered, taken.len().min(offered as usize) as u32));
        match work.receivers.get_mut(to) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(work.receivers.remove(to)),
        }
        delivered
    }
}
