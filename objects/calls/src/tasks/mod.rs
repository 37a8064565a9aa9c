//! Runs tasks: slow work that must outlive moves of its shard, deployments and crashes.
//!
//! A task is stored as a timer of an object to itself. Each run of its function is an *attempt*. An attempt begins at
//! the key's owner, and then stays in that process and holds no shard. The task's stored *record* names the current
//! attempt, and only that attempt can commit. A *try* is one of the failures that the task's definition allows.
//!
//! ```text
//! outbox ─▶ begin: record it ─▶ attempt ─▶ Runner: the function ─▶ attempt: store its end
//!                                  │ heartbeats        │ calls, output        │ notice
//!                                  └───────────────────┴──────────────────────┴─▶ whoever owns the key: owner::watches
//! ```
//!
//! | When | Then |
//! | --- | --- |
//! | a write of the record has no answer | It is repeated. It applies once. |
//! | the database is away | Calls and the end wait, and the timeout stands still. |
//! | the function fails or times out in an outage | The outage may be the cause, so it uses no try. |
//! | no owner answers a heartbeat | The attempt reads its record, to learn whether it is still the current one. |
//! | the application hangs | Heartbeats pause, so the owner counts a crash. |
//! | the notice of the end is lost | The owner finds the end after a lease of silence. |

mod attempt;
mod begin;
mod definition;
mod output;
mod rules;
mod stop;
mod suspects;
mod waiting;

pub use definition::{Attempt, StopReason, TaskDefinition};
pub(crate) use rules::{crashed, given_back};

use crate::metrics::{Metrics, Series};
use crate::owner::{Owner, Watches};
use crate::wire::AttemptId;
use crate::{Client, Runner};
use futures::FutureExt;
use leasehold_actors::stopwatch::{Stopwatch, Stopwatches};
use leasehold_objects_storage::{AnyShards, Error, ObjectId, Routine, Storage, lock};
use leasehold_persistence::objects::tasks::task_of;
use leasehold_shards::Lease;
use rules::End;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use suspects::Suspects;
use tokio::sync::{Notify, SetOnce};
use tokio::time::Instant;

const MAX_DEFINITIONS: usize = 1024;
/// The most running attempts of all tasks together.
pub(crate) const MAX_ATTEMPTS: usize = 16_384;

/// The definitions and the running attempts of the tasks of this process.
pub struct Tasks {
    storage: Arc<Storage>,
    shards: AnyShards,
    client: Client,
    watches: Arc<Watches>,
    stopwatches: Arc<Stopwatches>,
    state: Mutex<State>,
    /// Is notified when more attempts may begin.
    pub(crate) has_room: Notify,
    /// Set when the stopping process has finished waiting for its attempts, and for their ends to be stored.
    stopped: SetOnce<()>,
    metrics: Metrics,
}

#[derive(Default)]
struct State {
    runner: Option<Arc<dyn Runner>>,
    /// When the runner was set. It defines its tasks shortly afterwards.
    runner_since: Option<Instant>,
    definitions: HashMap<Routine, TaskDefinition>,
    /// The attempts that have a slot, by number.
    attempts: HashMap<u64, Arc<Progress>>,
    /// For each task, how many attempts count against its limit.
    counts: HashMap<Routine, usize>,
    suspects: Suspects,
    /// For each task, one suspect that was refused a slot since the last report to `status`.
    refused_suspects: HashMap<Routine, (Lease, ObjectId)>,
    last_number: u64,
    is_stopping: bool,
    /// Set by the testkit. See [`Tasks::send_items_at_once`].
    sends_items_at_once: bool,
}

/// The state of one running attempt.
struct Progress {
    object: ObjectId,
    id: AttemptId,
    routine: Routine,
    /// The lease under which the attempt began. It may be over by now.
    lease: Lease,
    /// Whether an earlier attempt of the task was running in a crash.
    was_in_crash: bool,
    began: Instant,
    series: Arc<Series>,
    stopwatch: Stopwatch,
    timeout: Duration,
    /// `None` if its task has no output.
    output: Option<output::Buffer>,
    /// Set when the attempt must end without waiting for its output to be stored.
    interrupted: SetOnce<StopReason>,
    /// Set if the attempt runs as the only suspect, and another suspect wants to begin.
    gets_company: SetOnce<()>,
    end: SetOnce<End>,
    /// Set when the function has ended, or its application has gone.
    returned: SetOnce<()>,
    /// Set once its end is stored and the owner has been notified.
    settled: SetOnce<()>,
}

impl Progress {
    /// Ends the attempt, unless it has ended already. Returns whether this call has ended it.
    fn end(&self, end: End) -> bool {
        self.end.set(end).is_ok()
    }

    /// Ends the attempt, even if its function has returned and its output is not stored yet. Returns whether the
    /// attempt had no end before.
    fn interrupt(&self, why: StopReason) -> bool {
        self.interrupted.set(why).ok();
        self.end(End::Stopped(why))
    }

    fn has_timed_out(&self) -> bool {
        self.stopwatch.used() >= self.timeout
    }

    /// Notes that the function no longer runs, and ends the attempt.
    fn end_function(&self, end: End) {
        self.returned.set(()).ok();
        self.end(end);
    }
}

fn ended() -> Error {
    Error::AttemptEnded("this attempt of the task has ended, or was cancelled or replaced".to_owned())
}

impl State {
    /// Whether another attempt of `routine` may begin. `beginning` is the number of attempts that are about to begin,
    /// and are not counted yet.
    fn has_room(&self, routine: &Routine, beginning: usize) -> bool {
        let used = self.counts.get(routine).unwrap_or(&0) + beginning;
        let is_below_limit = self.definitions.get(routine).is_none_or(|it| used < it.limit as usize);
        is_below_limit && self.attempts.len() + beginning < MAX_ATTEMPTS && !self.is_stopping
    }

    /// Ends all attempts as crashed, because their application has ended or hangs.
    fn end_in_crash(&mut self) {
        let together = self.attempts.values().filter(|it| it.was_in_crash).count().try_into().unwrap_or(u32::MAX);
        for attempt in self.attempts.values() {
            attempt.end_function(End::Crashed(together));
        }
    }
}

impl Tasks {
    pub(crate) fn start(
        storage: &Arc<Storage>,
        shards: &AnyShards,
        client: Client,
        owner: &Owner,
        metrics: Metrics,
    ) -> Arc<Self> {
        let delay = shards.delay_leave();
        let tasks = Arc::new(Self {
            storage: Arc::clone(storage),
            shards: shards.clone(),
            client,
            watches: Arc::clone(&owner.watches),
            stopwatches: Arc::clone(&owner.stopwatches),
            state: Mutex::default(),
            has_room: Notify::new(),
            stopped: SetOnce::new(),
            metrics,
        });

        tokio::spawn(Arc::clone(&tasks).stop_with_process(delay));
        tasks
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn running(&self, number: u64) -> Result<Arc<Progress>, Error> {
        self.state().attempts.get(&number).filter(|it| !it.end.initialized()).cloned().ok_or_else(ended)
    }

    /// Replaces the runner. The earlier runner's definitions are forgotten, and its attempts end as crashed.
    pub(crate) fn set_runner(&self, runner: Option<Arc<dyn Runner>>) {
        let mut state = self.state();
        let earlier = std::mem::replace(&mut state.runner, runner);
        state.runner_since = Some(Instant::now());
        if earlier.is_some() {
            state.definitions.clear();
            state.end_in_crash();
        }

        // Unlock before `earlier` is dropped, because a runner's destructor may call back.
        drop(state);
    }

    /// Lets this process run a task.
    ///
    /// # Errors
    /// A field is wrong, or there are too many.
    pub fn define(&self, definition: TaskDefinition) -> Result<(), Error> {
        definition.check()?;

        let definitions = &mut self.state().definitions;
        let routine = definition.routine();
        if definitions.len() >= MAX_DEFINITIONS && !definitions.contains_key(&routine) {
            return Err(Error::InvalidField(format!("task: a process may define {MAX_DEFINITIONS}")));
        }

        self.metrics.declare_task(&definition.name());
        definitions.insert(routine, definition);
        self.has_room.notify_one();
        Ok(())
    }

    /// Whether the outbox may begin another delivery of `routine`, if `beginning` of its deliveries are under way
    /// already. Only tasks are limited here.
    pub(crate) fn has_room_for(&self, routine: &Routine, beginning: usize) -> bool {
        let is_task = routine.method.as_deref().and_then(task_of).is_some();
        !is_task || self.state().has_room(routine, beginning)
    }

    /// Reports that the function of the attempt `number` has ended with the text of an [`Outcome`](crate::Outcome), or
    /// could not begin.
    pub fn ended(&self, number: u64, ended: Result<Arc<str>, Error>) {
        let end = ended.map_or_else(End::NotBegun, |outcome| End::of(&outcome));

        // Quotas end with the lease. So an error after the process has left the cluster may be caused by the stop, and
        // uses no try.
        let is_excused = end.is_error() && tokio::task::unconstrained(self.shards.left()).now_or_never().is_some();
        let end = if is_excused { End::Stopped(StopReason::GivenBack) } else { end };

        if let Some(progress) = self.state().attempts.get(&number) {
            progress.end_function(if progress.has_timed_out() { End::Stopped(StopReason::Timeout) } else { end });
        }
    }

    /// The [stopwatch](Attempt::stopwatch) of an attempt that has a slot.
    pub fn stopwatch(&self, number: u64) -> Option<Stopwatch> {
        Some(self.state().attempts.get(&number)?.stopwatch.clone())
    }

    /// Runs a method of an attempt's object, and returns the text of its [`Outcome`](crate::Outcome). It waits through
    /// outages.
    ///
    /// # Errors
    /// [`Error::AttemptEnded`] once the attempt is over. Otherwise as [`Client::call`].
    pub async fn call(
        &self,
        number: u64,
        method: Arc<str>,
        args: Arc<str>,
        trace: Option<Arc<str>>,
    ) -> Result<Arc<str>, Error> {
        let progress = self.running(number)?;
        let call =
            self.client.call_for_attempt(&progress.object, progress.id, &progress.stopwatch, method, args, trace);

        let why = tokio::select! {
            biased;
            _ = progress.end.wait() => return Err(ended()),
            answer = call => match answer {
                Some(Err(Error::AttemptEnded(_))) => StopReason::Replaced,
                Some(answer) => return answer,
                // Nobody knows whether the method has run, so this attempt cannot go on.
                None => StopReason::GivenBack,
            },
        };

        progress.end(End::Stopped(why));
        Err(ended())
    }

    /// For a test: interrupts the running attempts of the wanted objects, as the stop of a process does. Their tasks
    /// begin again without using a try. Returns how many attempts there were.
    pub fn interrupt(&self, is_wanted: impl Fn(&ObjectId) -> bool) -> usize {
        let mut interrupted = 0;
        for attempt in self.state().attempts.values() {
            if is_wanted(&attempt.object) && attempt.end(End::Stopped(StopReason::GivenBack)) {
                interrupted += 1;
            }
        }
        interrupted
    }

    /// For a test: an attempt that has not ended, with its task. `is_wanted` gets the attempt's object, and whether the
    /// attempt waits for Leasehold.
    pub fn find_running(&self, is_wanted: impl Fn(&ObjectId, bool) -> bool) -> Option<(ObjectId, Routine)> {
        let state = self.state();
        let mut running = state.attempts.values().filter(|it| !it.end.initialized());
        let found = running.find(|it| is_wanted(&it.object, it.stopwatch.reaches(it.timeout).is_none()))?;
        Some((found.object.clone(), found.routine.clone()))
    }

    /// For a test: when the next attempt times out, by [`Storage::now_ms`].
    pub(crate) fn next_timeout_ms(&self) -> Option<i64> {
        let first = self
            .state()
            .attempts
            .values()
            .filter(|it| !it.end.initialized())
            .filter_map(|it| it.stopwatch.reaches(it.timeout))
            .min()?;
        let left_ms = first.saturating_sub(self.storage.uptime()).as_nanos().div_ceil(1_000_000);
        Some(self.storage.now_ms().saturating_add(left_ms.try_into().unwrap_or(i64::MAX)))
    }

    /// Whether an attempt is ending, or may be about to.
    pub(crate) fn is_busy(&self) -> bool {
        let is_ending = |attempt: &Arc<Progress>| {
            if attempt.end.initialized() {
                attempt.returned.initialized() || !attempt.settled.initialized()
            } else {
                attempt.has_timed_out()
            }
        };
        self.watches.is_busy() || self.state().attempts.values().any(is_ending)
    }
}
