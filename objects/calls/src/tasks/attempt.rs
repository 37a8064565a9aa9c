//! Looks after one attempt of a task, from the start of its function until its end is stored.
//!
//! While the function runs, a background task sends heartbeats to the key's owner, stores the output, and watches the
//! timeout. When the attempt ends, the background task *settles* it: [`rules`](super::rules) decides how the task's row
//! changes, that change is stored, and the owner is notified.

use super::begin::Slot;
use super::rules::{End, Recorded};
use super::suspects::note_company;
use super::{Attempt, StopReason};
use crate::wire::Remainder;
use futures::FutureExt;
use leasehold_gateway::direct::KeptConnection;
use leasehold_objects_storage::{Ending, Error, Trial};
use leasehold_persistence::objects::tasks::{TaskChange, TaskRecord, TaskSwap};
use leasehold_shards::{Lease, Over};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause after a heartbeat that no owner has answered.
const HEARTBEAT_PAUSE: Duration = Duration::from_millis(500);
/// If one read takes longer, the database counts as unavailable.
const DATABASE_PATIENCE: Duration = Duration::from_secs(2);
/// An attempt that fails after a disruption, such as an outage during one of its calls, uses no try. That applies only
/// to this many of a task's first attempts, because a task may cause disruptions itself by blocking its process.
const MAX_DISRUPTED: u32 = 20;
/// How long a function that ignores the signal to stop keeps its slot.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

impl Slot {
    /// Gives the attempt to the runner, and looks after it from then on. `trial` is set if the circuit breaker has
    /// recorded this run.
    pub fn run(self, mut recorded: Recorded, trial: Option<(Trial, Lease)>) {
        let Self { tasks, runner, progress, .. } = &self;
        let attempt = Attempt { args: std::mem::take(&mut recorded.attempt.args), ..recorded.attempt.clone() };

        if !runner.keeps_time() {
            progress.stopwatch.start();
        }
        if tasks.state().is_stopping || progress.end.initialized() {
            progress.end_function(End::Stopped(StopReason::GivenBack));
        } else if let Err(refusal) = runner.attempt(attempt) {
            progress.end_function(End::NotBegun(refusal));
        }

        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = self.tasks.stopped.wait() => {}
                _ = futures::future::join(self.settle(&mut recorded), self.end_trial(trial)) => {}
            }
            self.progress.settled.set(()).ok();

            // The slot is freed when this task ends.
            if timeout(STOP_PATIENCE, self.progress.returned.wait()).await.is_err() {
                let Attempt { object, task, id, .. } = &recorded.attempt;
                tracing::warn!(
                    kind = &*object.kind,
                    key = &*object.key,
                    task = &**task,
                    id,
                    "a task ignores the signal to stop; it can store nothing more"
                );
            }
        });
    }

    /// Waits for the attempt's end, stores it, and tells the owner. Sends heartbeats until the end is stored.
    async fn settle(&self, recorded: &mut Recorded) {
        let store_end = async {
            let output = self.store_output(recorded.attempt.count);
            let (end, output, ()) = tokio::join!(self.ended(), output, self.record_company(&mut recorded.record));
            // If the output could not be stored, that replaces the function's own end.
            let end = output.as_ref().err().unwrap_or(end);
            self.store(recorded, end).await
        };
        let remainder = tokio::select! {
            biased;
            remainder = store_end => remainder,
            never = self.keep_in_touch() => match never {},
            never = self.make_room_in_outage() => match never {},
        };

        if let Some(remainder) = remainder
            && let Err(error) = self.tasks.client.report_end(&self.progress.object, self.progress.id, remainder).await
        {
            tracing::debug!(id = recorded.attempt.id, %error, "the owner will find the end of an attempt by itself");
        }
    }

    /// Frees the slot if the function has returned, and its end cannot be stored because its partition is down.
    /// Otherwise such attempts would keep the tasks of healthy partitions from beginning.
    async fn make_room_in_outage(&self) -> Infallible {
        self.progress.returned.wait().await;
        self.tasks.storage.outage(self.shard).await;
        self.make_room();
        std::future::pending().await
    }

    /// If this attempt runs as the only suspect and another suspect wants to begin, stores that it is no longer alone.
    /// That must be stored first, because a crash is blamed on a suspect whose record says that it runs alone.
    async fn record_company(&self, record: &mut TaskRecord) {
        tokio::select! {
            biased;
            _ = self.progress.end.wait() => return,
            _ = self.progress.gets_company.wait() => {}
        }

        let id = self.progress.id.task;
        let mut new = record.clone();
        note_company(&mut new);
        let time = new.running.as_ref().map_or(0, |it| it.since);
        let change = TaskChange::Record { record: new.text(), time, failures: 0, error: None };

        match self.tasks.storage.swap_task(self.shard, &TaskSwap::new(id, Some(record.text()), change)).await {
            Ok(true) => {
                *record = new;
                self.tasks.state().suspects.allow_company(self.number);
            }
            Ok(false) => drop(self.progress.end(End::Stopped(StopReason::Replaced))),
            Err(error) => tracing::error!(id, %error, "the record of a task cannot be stored, so it runs on alone"),
        }
    }

    /// Returns when the stopwatch reaches the timeout.
    async fn timed_out(&self) {
        let Self { tasks, progress, .. } = self;
        while !progress.has_timed_out() {
            let earliest = progress.stopwatch.reaches(progress.timeout);
            tokio::select! {
                biased;
                () = progress.stopwatch.changed() => {}
                () = tasks.storage.sleep_until(earliest.unwrap_or_default()), if earliest.is_some() => {}
            }
        }
    }

    /// Waits until the attempt ends or times out. Tells its function to stop if that still runs, and updates the
    /// metrics.
    async fn ended(&self) -> &End {
        let Self { tasks, runner, progress, .. } = self;
        tokio::select! {
            biased;
            _ = progress.end.wait() => {}
            () = self.timed_out() => drop(progress.end(End::Stopped(StopReason::Timeout))),
        }
        let end = progress.end.wait().await;

        if !progress.returned.initialized() {
            let why = if let End::Stopped(why) = end { *why } else { StopReason::Replaced };
            runner.stop_attempt(self.number, why);
        }

        tasks.metrics.task_attempts.get_or_create(&[("outcome", end.label())]).inc();
        // A crash is counted when the next attempt begins, because the metrics of this process may never be read again.
        if !matches!(end, End::Crashed(_)) {
            progress.series.runs(end.label()).inc();
        }
        progress.series.durations.observe(progress.began.elapsed());
        end
    }

    /// Whether an outage may have caused the failure of this attempt, which then uses no try (J12). That is so if the
    /// attempt was disrupted, or this process lacks its lease, a leader or the database. `count` says which attempt of
    /// its task this is.
    async fn is_in_outage(&self, count: u32) -> bool {
        let Self { tasks, progress, .. } = self;
        let health = tasks.shards.health();
        let is_disrupted = progress.stopwatch.is_disrupted() && count <= MAX_DISRUPTED;
        if is_disrupted || health.valid_for.is_zero() || !health.has_leader {
            return true;
        }

        let read = timeout(DATABASE_PATIENCE, tasks.storage.task(self.shard, progress.id.task, false)).await;
        !matches!(read, Ok(Ok(_)))
    }

    /// Stores the attempt's end, waiting through any outage. Returns the remaining work that must be reported to the
    /// owner, or `None` if no report is needed.
    async fn store(&self, recorded: &Recorded, end: &End) -> Option<Remainder> {
        let in_outage = (end.is_error() || *end == End::Stopped(StopReason::Timeout))
            && self.is_in_outage(recorded.attempt.count).await;

        // If the database refuses a value of the end, that refusal is stored as the attempt's failure.
        let stored = match self.write_end(recorded, end, in_outage).await {
            Err(refusal) => self.write_end(recorded, &End::invalid(&refusal.to_string()), false).await,
            stored => stored,
        };
        stored.unwrap_or_else(|error| {
            tracing::error!(id = recorded.attempt.id, %error, "the end of a task cannot be stored, and counts as a crash");
            None
        })
    }

    /// Changes the task's row as `end` requires, unless the attempt was replaced. Fails if the database refuses a
    /// value.
    async fn write_end(&self, recorded: &Recorded, end: &End, in_outage: bool) -> Result<Option<Remainder>, Error> {
        let storage = &self.tasks.storage;
        let Attempt { object, task, id, count, .. } = &recorded.attempt;
        let Some((change, error)) = recorded.after(end, in_outage, storage.now_ms()) else { return Ok(None) };
        let output = recorded.output_after(end, &change, storage.now_ms());
        let swap = TaskSwap { id: *id, old: Some(recorded.record.text()), change, output };

        if !storage.swap_task(self.shard, &swap).await? {
            // The task has another record or is gone, so the owner must read what is left.
            return Ok(Some(Remainder::unknown(0)));
        }

        if let Some(end) = recorded.final_end(end, &swap.change, storage.now_ms()) {
            self.tasks.metrics.count_task_end(&self.progress.series, end);
        }
        if let Some(why) = error {
            tracing::warn!(
                kind = &*object.kind,
                key = &*object.key,
                task = &**task,
                id,
                attempt = count,
                why,
                "an attempt of a task failed"
            );
        }
        Ok(Some(Remainder::after(&swap.change)))
    }

    /// Sends heartbeats to the key's current owner, and interrupts the attempt once it is cancelled or replaced.
    ///
    /// The heartbeats keep one connection, because a busy owner may not accept a new one within a lease.
    async fn keep_in_touch(&self) -> Infallible {
        let connection = KeptConnection::default();
        while self.is_current(&connection).await {}

        self.progress.interrupt(StopReason::Replaced);
        std::future::pending().await
    }

    /// Asks the owner by a heartbeat whether this is still the current attempt. If no owner answers, asks the database.
    async fn is_current(&self, connection: &KeptConnection) -> bool {
        let lease = self.tasks.watches.lease_length();

        // If an answer is overdue, the owner may be slow, or the connection may be dead. So a second heartbeat tries
        // another connection. The first keeps waiting, because giving up would close a connection that may still work.
        let second = async {
            sleep(lease / 2).await;
            if !self.is_current_in_database().await {
                return Some(false);
            }
            self.heartbeat(connection, lease / 2).await
        };
        let answer = tokio::select! {
            biased;
            answer = self.heartbeat(connection, lease) => answer,
            Some(is_current) = second => Some(is_current),
        };

        match answer {
            Some(is_current) => is_current,
            None => self.is_current_in_database().await,
        }
    }

    /// Sends one heartbeat. Returns whether this is still the current attempt, or `None` if no owner has answered.
    async fn heartbeat(&self, connection: &KeptConnection, within: Duration) -> Option<bool> {
        let Self { tasks, progress, .. } = self;
        // No heartbeats are sent while the application hangs, so that the owner replaces the attempt.
        if tasks.shards.health().has_failed {
            return None;
        }

        match tasks.client.heartbeat(&progress.object, progress.id, connection, within).await {
            Ok(()) => Some(true),
            Err(Error::AttemptEnded(_)) => Some(false),
            Err(error) => {
                tracing::debug!(id = progress.id.task, %error, "no owner has heard an attempt");
                None
            }
        }
    }

    /// Whether the task's record still names this attempt, or cannot be read. It always takes [`HEARTBEAT_PAUSE`].
    async fn is_current_in_database(&self) -> bool {
        let Self { tasks, progress, .. } = self;
        let read = timeout(HEARTBEAT_PAUSE, tasks.storage.task(self.shard, progress.id.task, false));
        let (read, ()) = tokio::join!(read, sleep(HEARTBEAT_PAUSE));
        let Ok(Ok(task)) = read else { return true };

        let running = task.and_then(|it| TaskRecord::read(it.record.as_deref()).running);
        running.is_some_and(|it| it.token == progress.id.token)
    }

    /// Tells the circuit breaker how its trial has ended. A *trial* is a run that the breaker has recorded, to see
    /// whether it crashes the process.
    ///
    /// The trial ends before the attempt in two cases. One is a hand-over, because the breaker counts a crash if a
    /// trial's shard gets another owner. The other is that a second suspect is about to run beside this one.
    async fn end_trial(&self, trial: Option<(Trial, Lease)>) {
        let Some((trial, lease)) = trial else { return };
        let end = tokio::select! {
            biased;
            end = self.progress.end.wait() => Some(end),
            () = lease.ending() => None,
            _ = self.progress.gets_company.wait() => None,
        };

        // A trial that is dropped without an end counts as a crash.
        let has_failed =
            self.tasks.shards.health().has_failed || matches!(lease.over().now_or_never(), Some(Over::Lost(_)));
        match end {
            Some(End::Finished(_)) => trial.end(Ending::Finished),
            _ if has_failed || matches!(end, Some(End::Crashed(_))) => drop(trial),
            Some(_) | None => trial.end(Ending::Unfinished),
        }
    }
}
