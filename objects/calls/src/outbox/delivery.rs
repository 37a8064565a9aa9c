//! Takes one due message, timer or task from its method's queue, and tries to deliver or begin it.
//!
//! A message that fails is never dropped. It is *postponed*: its row gets the error and the time of the next attempt,
//! after a pause that doubles with each failure. If the receiver is only busy, the message is postponed briefly, and no
//! failure is counted. A message that is *stopped* for its crashes has no next attempt until an operator retries it.

use super::shares::WINDOW_STEP;
use super::{Outbox, STORE_PAUSE, Work};
use crate::client::Undelivered::{self, Failed, Refused};
use futures::FutureExt;
use leasehold_gateway::retry::Retrier;
use leasehold_model::backoff::{doubled, jittered};
use leasehold_objects_storage::{Error, ErrorReport, Evidence};
use leasehold_persistence::objects::messages::{Note, Pair, Waiting};
use leasehold_persistence::objects::tasks::{NEVER, task_of};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

/// The most deliveries to one object at a time. Each delivery takes one of the process's limited *slots*, and an object
/// that hangs must not take them all.
const MAX_FOR_ONE_RECEIVER: u32 = 128;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(300);
/// The pause when the receiver, or its owner, has too much to do. This does not count as a failure of the message.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause while a partition of the database is unavailable. The longer the message has been due, the longer
/// its pause. This does not count as a failure of the message.
const LONGEST_OUTAGE_PAUSE: Duration = Duration::from_secs(20);
/// How long a delivery keeps its slot before its message is postponed without a failure. Each postponement is a write
/// to the database, so this delay limits the rate of those writes.
const BUSY_SLOT: Duration = Duration::from_millis(100);

/// The pause after a failure, given the number of earlier `failures`.
pub(crate) fn retry_pause(failures: u32) -> Duration {
    doubled(FIRST_RETRY, failures, LONGEST_RETRY)
}

fn log_failure(message: &Waiting, why: &str, pause: Duration) {
    let Waiting { id, pair: Pair { from, to, .. }, method, .. } = message;
    let kind = &*from.kind;
    let key = &*from.key;

    match task_of(method) {
        Some(task) => tracing::warn!(kind, key, task, id, why, ?pause, "a task cannot begin, and waits"),
        None => tracing::warn!(
            kind,
            key,
            to_kind = &*to.kind,
            to_key = &*to.key,
            method = &**method,
            id,
            why,
            ?pause,
            "a message failed, and is sent again after a pause"
        ),
    }
}

impl Outbox {
    /// Reads the first message of `pair`, and queues it if it is due. The caller has listed the pair in
    /// [`Work::serving`].
    pub(super) async fn serve_pair(self: Arc<Self>, pair: Pair) {
        let first = match self.storage.served(pair.shard) {
            Some(_) => self.storage.first_message(&pair).await,
            None => Ok(None),
        };
        if let Ok(first) = &first {
            self.note_backlog(&pair, first.as_ref().map_or(0, |it| it.backlog));
        }

        let must_retry = match first {
            // The message pauses after a failure. The index of times will find it.
            Ok(Some(Waiting { retry_at: Some(until), .. })) if until > self.storage.now_ms() => {
                self.note_time(pair.shard, until);
                false
            }
            Ok(Some(first)) if self.work().shares.has_room_for(&first) => {
                let mut work = self.work();
                work.shares.push(first);
                self.begin_deliveries(work);
                return;
            }
            // The method's queue is full. From now on, the message is treated like a row of the index of times.
            Ok(Some(first)) if self.leave_to_index(&first).await => {
                let mut work = self.work();
                work.serving.remove(&pair);
                work.take_due(&Waiting { retry_at: Some(first.time()), ..first }, false);
                self.begin_deliveries(work);
                return;
            }
            Ok(None) => false,
            // A read or a write has failed. The storage logs why the database fails.
            Ok(Some(_)) | Err(_) => true,
        };

        if must_retry {
            sleep(STORE_PAUSE).await;
        }
        self.end_pair(&mut self.work(), pair, must_retry);
    }

    /// Puts a message into the index of times, where it is found once its method's queue has room. Returns whether that
    /// is stored.
    async fn leave_to_index(&self, message: &Waiting) -> bool {
        let note = Note::Postpone { until: message.due, failures: message.failures, error: None };
        let is_stored =
            message.retry_at.is_some() || self.storage.note(message.pair.shard, message.id, note).await == Ok(true);
        self.work().shares.note_overflow(message.routine(), message.pair.shard, message.time());
        self.times_changed.notify_one();
        is_stored
    }

    /// Stops serving `pair`. Its first message is read again if `has_more` is set, or if it got a new message
    /// meanwhile.
    fn end_pair(&self, work: &mut Work, pair: Pair, has_more: bool) {
        if work.serving.remove(&pair) == Some(true) || has_more {
            work.note_pair(pair);
            self.has_ready.notify_one();
        }
    }

    /// Begins as many of the queued deliveries as the methods' shares allow.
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

    /// Begins more deliveries as time widens the methods' windows, even if no delivery ends. It never returns.
    pub(super) async fn widen_windows(self: &Arc<Self>) {
        loop {
            self.has_waiting.notified().await;
            sleep(WINDOW_STEP).await;
            self.begin_deliveries(self.work());
        }
    }

    /// Begins queued tasks whenever running ones have made room. It never returns.
    pub(super) async fn fill_slots(self: &Arc<Self>) {
        loop {
            self.tasks.has_room.notified().await;
            self.begin_deliveries(self.work());
        }
    }

    /// Frees the slot of a delivery. `again` is when the message is due next, if it is still stored.
    fn end_delivery(self: &Arc<Self>, message: Waiting, again: Option<i64>) {
        let mut work = self.work();
        work.shares.end(&message);
        if let Some(ended) = &mut work.ended {
            ended.insert(message.id);
        }

        // The message's next due time is noted only after its delivery. A read of the index of times during the
        // delivery would skip the message.
        let again = again.into_iter().chain(work.timers.remove(&message.id).flatten()).min();
        if again.is_some_and(|at| work.times.note(message.pair.shard, at)) {
            self.times_changed.notify_one();
        }

        if !message.is_timer {
            // Read the pair's first message again even if this message was only postponed. The write of its pause may
            // have failed, and then the index of times would not find it.
            self.end_pair(&mut work, message.pair, again.is_some() || message.backlog > 1);
        }
        self.begin_deliveries(work);
    }

    /// Delivers a message or a timer, or begins a task. Returns when it is due next, or `None` if the outbox is done
    /// with it.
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

        // Store the pause, or discard the cancelled timer.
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

    /// The pause of a message that has just failed.
    ///
    /// If the circuit breaker holds back the method, this pause ends no later than the breaker's pause. So all held
    /// messages are due by the time the breaker tries one of them. If that one succeeds, the others can follow without
    /// delay.
    async fn pause_after_failure(&self, message: &Waiting) -> Duration {
        let held_ms = self.storage.held_until(&message.routine()).await.map(|until| until - self.storage.now_ms());
        let held = held_ms.and_then(|ms| ms.try_into().ok()).map_or(Duration::MAX, Duration::from_millis);
        retry_pause(message.failures).min(held)
    }

    /// Sends a message once (M9). Returns the note that postpones it, or `None` if it has taken effect.
    async fn attempt(&self, message: &Waiting, retrier: &Retrier) -> Option<Note> {
        let successors = match self.send(message, retrier).await {
            Ok(successors) => successors,
            Err(error @ Refused(Error::InvalidState(_))) if self.is_stopped(message).await => {
                return Some(self.stop(message, error));
            }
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

    /// Whether the receiver has refused `message` because of its crashes. If that is unknown, the next attempt tells.
    async fn is_stopped(&self, message: &Waiting) -> bool {
        self.storage.is_message_stopped(message.pair.shard, message.id).await == Ok(true)
    }

    /// The note that makes `message` wait for an operator.
    fn stop(&self, message: &Waiting, error: Undelivered) -> Note {
        let Waiting { id, pair: Pair { from, .. }, method, .. } = message;
        let kind = &*from.kind;
        let key = &*from.key;
        tracing::error!(kind, key, method = &**method, id, "a message keeps ending processes, and is stopped");
        self.metrics.messages.get_or_create(&[("outcome", "failed")]).inc();

        let evidence = Arc::new(self.evidence(message, error));
        Note::Postpone { until: NEVER, failures: message.failures.saturating_add(1), error: Some(evidence) }
    }

    /// The pause after an `error` that is not the message's fault. `None` if the error counts as its failure.
    fn blameless_pause(&self, message: &Waiting, error: &Undelivered) -> Option<Duration> {
        if matches!(error, Refused(Error::StoreUnavailable(_))) && self.storage.has_partitions() {
            let waited =
                Duration::from_millis(self.storage.now_ms().saturating_sub(message.due).max(0).cast_unsigned());
            return Some((waited / 4).clamp(BUSY_PAUSE, LONGEST_OUTAGE_PAUSE));
        }
        if matches!(error, Refused(Error::Overloaded(_))) {
            return Some(BUSY_PAUSE);
        }
        None
    }

    fn evidence(&self, message: &Waiting, error: Undelivered) -> Evidence {
        let (process, report) = match error {
            Refused(error) => (None, ErrorReport::plain(&error.to_string())),
            Failed(process, report) => (Some(process), *report),
        };
        Evidence { at_ms: self.storage.now_ms(), process, attempt: message.failures + 1, report }
    }

    /// The note that postpones `message` after `error`.
    async fn postponement(&self, message: &Waiting, error: Undelivered) -> Note {
        let (outcome, pause, error) = match self.blameless_pause(message, &error) {
            Some(pause) => {
                sleep(BUSY_SLOT).await;
                ("postponed", jittered(pause, rand::random()), None)
            }
            None => {
                let evidence = self.evidence(message, error);
                let pause = self.pause_after_failure(message).await;
                log_failure(message, &evidence.report.summary(), pause);
                ("failed", pause, Some(Arc::new(evidence)))
            }
        };
        self.metrics.messages.get_or_create(&[("outcome", outcome)]).inc();

        let until = self.storage.now_ms().saturating_add(pause.as_millis().try_into().unwrap_or(i64::MAX));
        let failures = (message.failures + u32::from(error.is_some())).min(i32::MAX.cast_unsigned());
        Note::Postpone { until, failures, error }
    }

    /// Asks the receiver to run `message`. The pair's next messages, its successors, may take effect in the same
    /// commit. For each that does, the result has the time at which it was sent.
    async fn send(&self, message: &Waiting, retrier: &Retrier) -> Result<Vec<i64>, Undelivered> {
        let to = &message.pair.to;
        let mut offered = self.work().offers.next(message);
        if self.storage.has_partitions() {
            // Offer only the successors that were already stored when this message was read. A newer successor may be
            // visible in its partition before that partition's replica has it.
            offered = offered.min(message.backlog.saturating_sub(1).try_into().unwrap_or(u32::MAX));
        }

        let copy = self.work().copies.take(message.id);
        let under_way = *self.work().receivers.entry(to.clone()).and_modify(|count| *count += 1).or_insert(1);
        let delivered = if under_way <= MAX_FOR_ONE_RECEIVER {
            self.client.deliver(retrier, message, copy, offered).await
        } else {
            Err(Refused(Error::Overloaded("the receiver has too many deliveries".to_owned())))
        };

        let mut work = self.work();
        if let Ok(taken) = &delivered {
            work.offers.note(message, offered, taken.len().min(offered as usize) as u32);
        }
        match work.receivers.get_mut(to) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => drop(work.receivers.remove(to)),
        }
        delivered
    }
}
