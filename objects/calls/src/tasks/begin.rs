//! Begins a task that is due, at the owner of its key.
//!
//! The owner takes a *slot*, which counts against the task's limit, and stores the new attempt in the task's record.
//! Only then does the function start. If the record already names a running attempt, that attempt may be alive in
//! another process. The owner then only watches it.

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
use tokio::sync::SetOnce;
use tokio::time::Instant;

/// How long a new runner gets to define its tasks. Until then, a task that it has not defined waits, and does not fail.
const DEFINED_WITHIN: Duration = Duration::from_secs(1);

/// The right to run one attempt in this process. Dropping it lets another begin.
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
    /// Lets another attempt of this task begin. From now on, this attempt counts only against the limit of all tasks
    /// together.
    pub fn make_room(&self) {
        if !self.is_counted.swap(false, Ordering::AcqRel) {
            return;
        }

        let mut state = self.tasks.state();
        if let Some(count) = state.counts.get_mut(&self.progress.routine) {
            *count -= 1;
        }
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
    /// Begins an attempt of the task `due`, unless one is running (J1). Returns the time from which the outbox must
    /// read the index again, or `None` if the attempt's watch will tell it.
    ///
    /// # Errors
    /// [`Error::Overloaded`] or [`Error::Unreachable`] if the task must wait a little. No error uses a try.
    pub(crate) async fn begin(self: &Arc<Self>, lease: &Lease, due: &Waiting) -> Result<Option<i64>, Error> {
        if self.watches.has(lease, &due.pair.to, due.id) {
            return Ok(None);
        }

        // A task that is gone may have left a timer that delivers its result.
        let Some(task) = self.storage.task(lease.shard(), due.id, true).await? else { return Ok(Some(due.time())) };
        let record = TaskRecord::read(task.record.as_deref());
        let now = self.storage.now_ms();

        // The recorded attempt may still run in another process. The watch replaces it if it stays silent.
        if let Some(Running { token, .. }) = record.running {
            self.watches.open(lease, &due.pair.to, AttemptId { task: due.id, token }, Some(task.time))?;
            return Ok(None);
        }
        if task.time > now {
            return Ok(Some(task.time));
        }

        if record.has_failed {
            // An operator's retry sets a task back to its first time.
            let is_retried = task.time == task.timer.due;
            let change = rules::due_after_failure(&record, is_retried, now);
            self.swap(lease, TaskSwap::new(due.id, task.record, change)).await?;
            return Ok(Some(task.time));
        }

        self.begin_attempt(lease, due, task, record).await
    }

    async fn begin_attempt(
        self: &Arc<Self>,
        lease: &Lease,
        due: &Waiting,
        task: Task,
        mut record: TaskRecord,
    ) -> Result<Option<i64>, Error> {
        let Task { timer, time, record: old } = task;
        let args = crate::owner::arguments_of(&timer)?;
        let evidence = due.error.as_ref().and_then(|it| it.evidence.as_ref());
        let crash = evidence.filter(|it| it.attempt == record.attempts && rules::is_crash(it));
        if let Some(crash) = crash {
            self.storage.await_holds(lease).await;
            if self.storage.is_explained(crash.at_ms) {
                rules::excuse_crashes(&mut record);
            }
        }
        let (slot, definition) = self.take_slot(lease, due, &mut record)?;

        // The circuit breaker expects a count of crash marks, and treats work with two marks as a suspect. Tasks have
        // no marks, so convert: a task that has been in a crash gets two if it now runs as the only suspect, and
        // otherwise one.
        let marks = match (record.crashes, record.suspect_slots) {
            (0, _) => None,
            (_, Some(1)) => Some(2),
            _ => Some(1),
        };
        let trial = self.storage.ask_breaker(lease, &timer, marks, self.storage.deadline()).await?;

        // Record the attempt. The task keeps its time, so it stays due and each later owner finds it.
        let id = slot.progress.id;
        let since = self.storage.now_ms();
        let failures = rules::lasting_failures(&record);
        record.attempts = record.attempts.saturating_add(1);
        record.running = Some(Running {
            token: id.token,
            process: self.shards.name().to_owned(),
            executor: Some(self.shards.executor()),
            since,
        });
        let change = TaskChange::Record { record: record.text(), time, failures, error: None };
        let output = definition.keep_output_ms.map(|ms| OutputStatus::open(timer.name.clone(), ms));
        let is_recorded = self.swap(lease, TaskSwap { id: due.id, old, change, output }).await;
        if is_recorded != Ok(true) {
            if let Some(trial) = trial {
                trial.end(Ending::Unfinished);
            }
            return is_recorded.map(|_| Some(time));
        }

        // If the previous attempt has crashed, count that in the metrics now. The process that crashed could not do so.
        if crash.is_some() {
            slot.progress.series.runs("crashed").inc();
        }
        // No wait is measured after an operator's retry, because that sets the task back to its first time.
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

    /// Changes a task's row, and returns whether that is known to be stored.
    ///
    /// The write is still awaited for a while after the lease is over. If it were abandoned and stored nevertheless,
    /// the next owner would wait a whole lease for an attempt that has never begun.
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

    /// Takes a slot for an attempt of the task `due`, within the limits of this process (J6). If the task is a suspect,
    /// `record` is changed to say whether it runs alone.
    fn take_slot(
        self: &Arc<Self>,
        lease: &Lease,
        due: &Waiting,
        record: &mut TaskRecord,
    ) -> Result<(Slot, TaskDefinition), Error> {
        let mut state = self.state();
        let routine = due.routine();

        let not_yet = || Error::Unreachable("the owner runs no tasks yet".to_owned());
        let runner = state.runner.clone().filter(|it| it.takes_runs()).ok_or_else(not_yet)?;
        let Some(definition) = state.definitions.get(&routine).cloned() else {
            if state.runner_since.is_some_and(|since| since.elapsed() < DEFINED_WITHIN) {
                return Err(not_yet());
            }
            return Err(Error::UnknownMethod(format!("the owner's release does not define {routine}")));
        };

        let number = state.last_number + 1;
        let no_slot = || Err(Error::Overloaded("the task waits for a slot".to_owned()));
        if !state.has_room(&routine, 0) {
            return no_slot();
        }
        match state.suspects.admit(self.storage.uptime(), number, record) {
            Admission::Admitted => {}
            Admission::After(lone) => {
                if let Some(lone) = state.attempts.get(&lone) {
                    lone.gets_company.set(()).ok();
                }
                return no_slot();
            }
            Admission::Refused => {
                state.refused_suspects.insert(routine, (lease.clone(), due.pair.to.clone()));
                return no_slot();
            }
        }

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
            interrupted: SetOnce::new(),
            gets_company: SetOnce::new(),
            end: SetOnce::new(),
            returned: SetOnce::new(),
            settled: SetOnce::new(),
        });

        state.last_number = number;
        state.attempts.insert(number, Arc::clone(&progress));
        *state.counts.entry(routine).or_default() += 1;
        self.metrics.tasks_running.inc();

        let is_counted = true.into();
        Ok((Slot { tasks: Arc::clone(self), runner, progress, shard: due.pair.shard, number, is_counted }, definition))
    }
}
