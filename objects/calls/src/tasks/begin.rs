//! What the owner does with a task that is due: it records an attempt, or watches the one that runs.

use super::output::Buffer;
use super::rules::{self, End, Recorded};
use super::suspects::Admission;
use super::{Attempt, Progress, TaskDefinition, Tasks};
use crate::Runner;
use crate::wire::AttemptId;
use leasehold_objects_storage::{Ending, Error, random_id};
use leasehold_persistence::objects::messages::Waiting;
use leasehold_persistence::objects::outputs::OutputStatus;
use leasehold_persistence::objects::tasks::{Running, Task, TaskChange, TaskRecord, TaskSwap};
use leasehold_shards::Lease;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// For so long after a runner has come, a task that it lacks is no failure.
const DEFINED_WITHIN: Duration = Duration::from_secs(1);

/// The place of one attempt, until it is dropped.
pub(super) struct Slot {
    pub tasks: Arc<Tasks>,
    pub runner: Arc<dyn Runner>,
    pub progress: Arc<Progress>,
    pub shard: u32,
    pub number: u64,
    /// Whether it counts against the limit of its task.
    is_counted: AtomicBool,
}

impl Slot {
    /// Lets another attempt begin. Only the bound of all tasks still counts this one.
    pub fn make_room(&self) {
        if !self.is_counted.swap(false, Ordering::AcqRel) {
            return;
        }
        let mut state = self.tasks.state();
        state.counts.get_mut(&self.progress.routine).into_iter().for_each(|count| *count -= 1);
        state.suspects.end(self.number, matches!(self.progress.end.get(), Some(End::Finished(_))));
        self.tasks.has_room.notify_one();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.make_room();
        self.tasks.state().attempts.remove(&self.number);
        self.progress.settled.set(()).ok();
        self.tasks.metrics.tasks_running.dec();
        self.tasks.has_room.notify_one();
    }
}

impl Tasks {
    /// Returns the time from which the outbox must read again, unless a watch will tell it.
    ///
    /// # Errors
    /// [`Error::Overloaded`] or [`Error::Unreachable`] if the task must wait a little. No error uses a try.
    pub(crate) async fn begin(self: &Arc<Self>, lease: &Lease, due: &Waiting) -> Result<Option<i64>, Error> {
        if self.watches.has(lease, &due.pair.to, due.id) {
            return Ok(None);
        }
        // One that is gone may have left a result.
        let Some(task) = self.storage.task(lease.shard(), due.id, true).await? else { return Ok(Some(due.time())) };
        let (record, now) = (TaskRecord::read(task.record.as_deref()), self.storage.now_ms());
        if let Some(Running { token, .. }) = record.running {
            return self
                .watches
                .open(lease, &due.pair.to, AttemptId { task: due.id, token }, Some(task.time))
                .map(|_| None);
        }
        if task.time > now {
            return Ok(Some(task.time));
        }
        if record.has_failed {
            let change = rules::due_after_failure(&record, task.time == task.timer.due, now);
            return self.swap(lease, TaskSwap::new(due.id, task.record, change)).await.map(|_| Some(task.time));
        }
        self.begin_attempt(lease, due, task, record).await
    }

    async fn begin_attempt(
        self: &Arc<Self>,
        lease: &Lease,
        due: &Waiting,
        Task { timer, time, record: old }: Task,
        mut record: TaskRecord,
    ) -> Result<Option<i64>, Error> {
        let args = crate::owner::arguments_of(&timer)?;
        let (slot, definition) = self.take_slot(lease, due, &mut record)?;
        // For the breaker, only a task that runs alone is a suspect.
        let marks = (record.crashes > 0).then_some(1 + u32::from(record.suspect_slots == Some(1)));
        let trial = self.storage.ask_breaker(lease, &timer, marks, self.storage.deadline()).await?;

        // It stays due, so that each later owner finds it.
        let (id, since) = (slot.progress.id, self.storage.now_ms());
        record.attempts = record.attempts.saturating_add(1);
        let (process, executor) = (self.shards.name().to_owned(), Some(self.shards.executor()));
        record.running = Some(Running { token: id.token, process, executor, since });
        let change = TaskChange::Record { record: record.text(), time, failures: 0, error: None };
        let output = definition.keep_output_ms.map(|ms| OutputStatus::open(timer.name.clone(), ms));
        let is_recorded = self.swap(lease, TaskSwap { id: due.id, old, change, output }).await;
        if is_recorded != Ok(true) {
            trial.into_iter().for_each(|trial| trial.end(Ending::Unfinished));
            return is_recorded.map(|_| Some(time));
        }
        let evidence = due.error.as_ref().and_then(|it| it.evidence.as_ref());
        if evidence.is_some_and(|it| it.attempt == record.attempts - 1 && rules::is_crash(it)) {
            slot.progress.series.runs("crashed").inc();
        }
        // An operator's retry sets a task back to its first time, which says nothing of this wait.
        if record.attempts == 1 || time != timer.due {
            slot.progress.series.waits.observe(Duration::from_millis((since - time).try_into().unwrap_or(0)));
        }
        let watched = self.watches.open(lease, &due.pair.to, id, Some(time));
        let attempt = Attempt {
            number: slot.number,
            object: timer.pair.to,
            task: definition.task.clone(),
            args,
            id: due.id,
            name: timer.name,
            count: record.attempts,
            trace: timer.trace,
            stopwatch: slot.progress.stopwatch.clone(),
        };
        slot.run(Recorded { definition, attempt, record }, trial.map(|trial| (trial, lease.clone())));
        Ok(watched.is_err().then_some(time))
    }

    /// It outlasts a hand-over, or the next owner would wait a lease for an attempt that has not begun.
    async fn swap(&self, lease: &Lease, swap: TaskSwap) -> Result<bool, Error> {
        let too_late = async {
            lease.over().await;
            tokio::time::sleep(self.storage.timeout()).await;
        };
        tokio::select! {
            biased;
            is_stored = self.storage.swap_task(lease.shard(), &swap) => is_stored,
            () = too_late => Ok(false),
            () = self.storage.outage(lease.shard()) => Ok(false),
        }
    }

    /// Notes in `record` whether a suspect runs alone.
    fn take_slot(
        self: &Arc<Self>,
        lease: &Lease,
        due: &Waiting,
        record: &mut TaskRecord,
    ) -> Result<(Slot, TaskDefinition), Error> {
        let (mut state, routine) = (self.state(), due.routine());
        let not_yet = || Error::Unreachable("the owner runs no tasks yet".to_owned());
        let runner = state.runner.clone().filter(|it| it.takes_runs()).ok_or_else(not_yet)?;
        let unknown = || match state.runner_since.is_some_and(|since| since.elapsed() < DEFINED_WITHIN) {
            true => not_yet(),
            false => Error::UnknownMethod(format!("the owner's release does not define {routine}")),
        };
        let (definition, number) =
            (state.definitions.get(&routine).cloned().ok_or_else(unknown)?, state.last_number + 1);
        let no_slot = || Err(Error::Overloaded("the task waits for a slot".to_owned()));
        if !state.has_room(&routine, 0) {
            return no_slot();
        }
        match state.suspects.admit(self.storage.uptime(), number, record) {
            Admission::Admitted => {}
            Admission::After(lone) => {
                state.attempts.get(&lone).map(|it| it.gets_company.set(()));
                return no_slot();
            }
            Admission::Refused => {
                state.refused_suspects.insert(routine, (lease.clone(), due.pair.to.clone()));
                return no_slot();
            }
        }
        let (interrupted, gets_company, end, returned, settled) = Default::default();
        let progress = Arc::new(Progress {
            object: due.pair.to.clone(),
            id: AttemptId { task: due.id, token: random_id() },
            routine: routine.clone(),
            lease: lease.clone(),
            was_in_crash: record.crashes > 0,
            began: Instant::now(),
            series: self.metrics.tasks.series(&definition.name(), true),
            stopwatch: self.stopwatches.create(),
            timeout: Duration::from_millis(definition.timeout_ms),
            output: definition.keep_output_ms.map(|_| Buffer::default()),
            interrupted,
            gets_company,
            end,
            returned,
            settled,
        });
        state.last_number = number;
        state.attempts.insert(number, Arc::clone(&progress));
        *state.counts.entry(routine).or_default() += 1;
        self.metrics.tasks_running.inc();
        let is_counted = true.into();
        Ok((Slot { tasks: Arc::clone(self), runner, progress, shard: due.pair.shard, number, is_counted }, definition))
    }
}
