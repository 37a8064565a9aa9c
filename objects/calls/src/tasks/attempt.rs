//! One attempt, from the start of its function until its end is stored.

use super::begin::Slot;
use super::rules::{End, Recorded};
use super::suspects::note_company;
use super::{Attempt, StopReason};
use crate::wire::Remainder;
use futures::FutureExt;
use leasehold_objects_storage::{Ending, Error, Trial};
use leasehold_persistence::objects::tasks::{TaskChange, TaskRecord, TaskSwap};
use leasehold_shards::{Lease, Over};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause after a heartbeat that no owner has taken.
const HEARTBEAT_PAUSE: Duration = Duration::from_millis(500);
/// A database that takes longer for one read is taken to be away.
const DATABASE_PATIENCE: Duration = Duration::from_secs(2);
/// Only so many attempts are excused by a disruption. A task may cause it itself, by blocking its process.
const MAX_DISRUPTED: u32 = 20;
/// A function that ignores its signal keeps its slot this long.
const STOP_PATIENCE: Duration = Duration::from_secs(10);

impl Slot {
    /// Gives the attempt to the runner, and looks after it from then on.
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
            if timeout(STOP_PATIENCE, self.progress.returned.wait()).await.is_err() {
                let Attempt { object, task, id, .. } = &recorded.attempt;
                let (kind, key, task) = (&*object.kind, &*object.key, &**task);
                tracing::warn!(kind, key, task, id, "a task ignores the signal to stop; it can store nothing more");
            }
        });
    }

    async fn settle(&self, recorded: &mut Recorded) {
        let store_end = async {
            let output = self.store_output(recorded.attempt.count);
            let (end, output, ()) = tokio::join!(self.ended(), output, self.record_company(&mut recorded.record));
            self.store(recorded, output.as_ref().err().unwrap_or(end)).await
        };
        let remainder = tokio::select! {
            biased;
            remainder = store_end => remainder,
            never = self.keep_in_touch() => match never {},
            never = self.make_room_in_outage() => match never {},
        };
        if let Some(remainder) = remainder
            && let Err(error) = self.tasks.client.report_end((&self.progress.object, self.progress.id), remainder).await
        {
            tracing::debug!(id = recorded.attempt.id, %error, "the owner will find the end of an attempt by itself");
        }
    }

    /// An end that waits for its partition must not keep the tasks of the others from beginning.
    async fn make_room_in_outage(&self) -> Infallible {
        self.progress.returned.wait().await;
        self.tasks.storage.outage(self.shard).await;
        self.make_room();
        std::future::pending().await
    }

    /// A crash is blamed on a suspect whose record says that it runs alone. So that changes before another joins it.
    async fn record_company(&self, record: &mut TaskRecord) {
        tokio::select! {
            biased;
            _ = self.progress.end.wait() => return,
            _ = self.progress.gets_company.wait() => {}
        }
        let (id, mut new) = (self.progress.id.task, record.clone());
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

    async fn ended(&self) -> &End {
        let Self { tasks, runner, progress, .. } = self;
        tokio::select! {
            biased;
            _ = progress.end.wait() => {}
            () = self.timed_out() => drop(progress.end(End::Stopped(StopReason::Timeout))),
        }
        let end = progress.end.wait().await;
        if !progress.returned.initialized() {
            runner.stop_attempt(self.number, if let End::Stopped(why) = end { *why } else { StopReason::Replaced });
        }
        tasks.metrics.task_attempts.get_or_create(&[("outcome", end.label())]).inc();
        // The next attempt counts a crash, since this process may not be scraped again.
        if !matches!(end, End::Crashed(_)) {
            progress.series.runs(end.label()).inc();
        }
        progress.series.durations.observe(progress.began.elapsed());
        end
    }

    /// J12: whether this process lacks its lease, a leader or the database, or has disrupted the attempt number `count`.
    async fn is_in_outage(&self, count: u32) -> bool {
        let (Self { tasks, progress, .. }, health) = (self, self.tasks.shards.health());
        let read = timeout(DATABASE_PATIENCE, tasks.storage.task(self.shard, progress.id.task, false));
        let is_disrupted = progress.stopwatch.is_disrupted() && count <= MAX_DISRUPTED;
        is_disrupted || health.valid_for.is_zero() || !health.has_leader || !matches!(read.await, Ok(Ok(_)))
    }

    /// Offers the end until it is stored or the attempt is replaced. Returns what to tell the owner.
    async fn store(&self, recorded: &Recorded, end: &End) -> Option<Remainder> {
        let in_outage = (end.is_error() || *end == End::Stopped(StopReason::Timeout))
            && self.is_in_outage(recorded.attempt.count).await;
        let stored = match self.offer(recorded, end, in_outage).await {
            Err(refusal) => self.offer(recorded, &End::invalid(&refusal.to_string()), false).await,
            stored => stored,
        };
        stored.unwrap_or_else(|error| {
            tracing::error!(id = recorded.attempt.id, %error, "the end of a task cannot be stored, and counts as a crash");
            None
        })
    }

    async fn offer(&self, recorded: &Recorded, end: &End, in_outage: bool) -> Result<Option<Remainder>, Error> {
        let (storage, Attempt { object, task, id, count, .. }) = (&self.tasks.storage, &recorded.attempt);
        let Some((change, error)) = recorded.after(end, in_outage, storage.now_ms()) else { return Ok(None) };
        let output = recorded.output_after(end, &change, storage.now_ms());
        let swap = TaskSwap { id: *id, old: Some(recorded.record.text()), change, output };
        let is_stored = storage.swap_task(self.shard, &swap).await?;
        if let Some(why) = error.filter(|_| is_stored) {
            let (kind, key, task) = (&*object.kind, &*object.key, &**task);
            tracing::warn!(kind, key, task, id, attempt = count, why, "an attempt of a task failed");
        }
        // Otherwise the owner must read what is left.
        Ok(Some(if is_stored { Remainder::after(&swap.change) } else { Remainder::unknown(0) }))
    }

    /// J4: shows each owner of the key that the attempt lives, and learns when it is replaced.
    async fn keep_in_touch(&self) -> Infallible {
        let Self { tasks, progress, .. } = self;
        loop {
            if !tasks.shards.health().has_failed {
                match tasks.client.heartbeat((&progress.object, progress.id), tasks.watches.lease_length() / 2).await {
                    Ok(()) => continue,
                    Err(Error::AttemptEnded(_)) => break,
                    Err(error) => tracing::debug!(id = progress.id.task, %error, "no owner has heard an attempt"),
                }
            }
            let read = timeout(HEARTBEAT_PAUSE, tasks.storage.task(self.shard, progress.id.task, false));
            if let (Ok(Ok(task)), ()) = tokio::join!(read, sleep(HEARTBEAT_PAUSE))
                && task
                    .and_then(|it| TaskRecord::read(it.record.as_deref()).running)
                    .is_none_or(|it| it.token != progress.id.token)
            {
                break;
            }
        }
        progress.interrupt(StopReason::Replaced);
        std::future::pending().await
    }

    /// The breaker takes a trial that outlasts its shard for a crash, so a hand-over ends it. So does another suspect.
    async fn end_trial(&self, trial: Option<(Trial, Lease)>) {
        let Some((trial, lease)) = trial else { return };
        let end = tokio::select! {
            biased;
            end = self.progress.end.wait() => Some(end),
            () = lease.ending() => None,
            _ = self.progress.gets_company.wait() => None,
        };
        let has_failed =
            self.tasks.shards.health().has_failed || matches!(lease.over().now_or_never(), Some(Over::Lost(_)));
        match end {
            Some(End::Finished(_)) => trial.end(Ending::Finished),
            _ if has_failed || matches!(end, Some(End::Crashed(_))) => drop(trial),
            Some(_) | None => trial.end(Ending::Unfinished),
        }
    }
}
