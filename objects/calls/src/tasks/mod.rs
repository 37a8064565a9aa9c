//! The attempts of tasks that run in this process (J1 to J6). They begin at the key's owner, and then hold no shard.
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
//! | the database is away, or the owner is of 0.1.3 | Calls and the end wait, and the timeout stands still. |
//! | the function fails or times out in an outage | The outage may be the cause, so it uses no try. |
//! | no owner answers a heartbeat | The attempt reads its record, to learn whether it is still the current one. |
//! | the application hangs | Heartbeats pause, so the owner counts a crash. |
//! | the notice is lost | The owner finds the end after a lease of silence. |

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
/// Of all tasks together.
pub(crate) const MAX_ATTEMPTS: usize = 16_384;

/// See the module.
pub struct Tasks {
    storage: Arc<Storage>,
    shards: AnyShards,
    client: Client,
    watches: Arc<Watches>,
    stopwatches: Arc<Stopwatches>,
    state: Mutex<State>,
    /// More attempts may begin.
    pub(crate) has_room: Notify,
    /// Set when a stop waits no longer for the database.
    stopped: SetOnce<()>,
    metrics: Metrics,
}

#[derive(Default)]
struct State {
    runner: Option<Arc<dyn Runner>>,
    /// When it came. Its definitions follow.
    runner_since: Option<Instant>,
    definitions: HashMap<Routine, TaskDefinition>,
    /// The slots in use.
    attempts: HashMap<u64, Arc<Progress>>,
    counts: HashMap<Routine, usize>,
    suspects: Suspects,
    /// For each task, a suspect that has found no room since the last look.
    refused_suspects: HashMap<Routine, (Lease, ObjectId)>,
    last_number: u64,
    is_stopping: bool,
}

/// How far an attempt is.
struct Progress {
    object: ObjectId,
    id: AttemptId,
    routine: Routine,
    /// The one under which it began. It may be over.
    lease: Lease,
    was_in_crash: bool,
    began: Instant,
    series: Arc<Series>,
    stopwatch: Stopwatch,
    timeout: Duration,
    /// `None` if its task has no output.
    output: Option<output::Buffer>,
    /// Set when it waits no longer for its output to be stored.
    interrupted: SetOnce<StopReason>,
    /// Set if it runs as the only suspect, and another may join it.
    gets_company: SetOnce<()>,
    end: SetOnce<End>,
    /// Set when the function has ended, or its application has gone.
    returned: SetOnce<()>,
    /// Set when its end is stored, and the owner is told.
    settled: SetOnce<()>,
}

impl Progress {
    /// The first end counts. Returns whether this is it.
    fn end(&self, end: End) -> bool {
        self.end.set(end).is_ok()
    }

    /// Ends it, even if its function has returned and its output is not stored yet. Returns whether the function was running.
    fn interrupt(&self, why: StopReason) -> bool {
        self.interrupted.set(why).ok();
        self.end(End::Stopped(why))
    }

    fn has_timed_out(&self) -> bool {
        self.stopwatch.used() >= self.timeout
    }

    fn end_function(&self, end: End) {
        self.returned.set(()).ok();
        self.end(end);
    }
}

fn ended() -> Error {
    Error::AttemptEnded("this attempt of the task has ended, or was cancelled or replaced".to_owned())
}

impl State {
    fn has_room(&self, routine: &Routine, beginning: usize) -> bool {
        let used = self.counts.get(routine).unwrap_or(&0) + beginning;
        let is_below_limit = self.definitions.get(routine).is_none_or(|it| used < it.limit as usize);
        is_below_limit && self.attempts.len() + beginning < MAX_ATTEMPTS && !self.is_stopping
    }

    fn end_in_crash(&mut self) {
        let together = self.attempts.values().filter(|it| it.was_in_crash).count().try_into().unwrap_or(u32::MAX);
        self.attempts.values().for_each(|it| it.end_function(End::Crashed(together)));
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
        let (state, has_room, stopped) = Default::default();
        let (storage, delay, shards) = (Arc::clone(storage), shards.delay_leave(), shards.clone());
        let (watches, stopwatches) = (Arc::clone(&owner.watches), Arc::clone(&owner.stopwatches));
        let tasks = Arc::new(Self { storage, shards, client, watches, stopwatches, state, has_room, stopped, metrics });
        tokio::spawn(Arc::clone(&tasks).stop_with_process(delay));
        tasks
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn running(&self, number: u64) -> Result<Arc<Progress>, Error> {
        self.state().attempts.get(&number).filter(|it| !it.end.initialized()).cloned().ok_or_else(ended)
    }

    /// The definitions and attempts of an earlier runner end with it.
    pub(crate) fn set_runner(&self, runner: Option<Arc<dyn Runner>>) {
        let mut state = self.state();
        let earlier = std::mem::replace(&mut state.runner, runner);
        state.runner_since = Some(Instant::now());
        if earlier.is_some() {
            state.definitions.clear();
            state.end_in_crash();
        }
        // The runner's destructor may call back.
        drop(state);
    }

    /// Lets this process run a task.
    ///
    /// # Errors
    /// A field is wrong, or there are too many.
    pub fn define(&self, definition: TaskDefinition) -> Result<(), Error> {
        definition.check()?;
        let (definitions, routine) = (&mut self.state().definitions, definition.routine());
        if definitions.len() >= MAX_DEFINITIONS && !definitions.contains_key(&routine) {
            return Err(Error::InvalidField(format!("task: a process may define {MAX_DEFINITIONS}")));
        }
        // Its series start at 0, so that a rate shows its first attempt.
        self.metrics.tasks.series(&definition.name(), true);
        definitions.insert(routine, definition);
        self.has_room.notify_one();
        Ok(())
    }

    /// Whether another delivery of `routine` may begin, beside so many that are under way.
    pub(crate) fn has_room_for(&self, routine: &Routine, beginning: usize) -> bool {
        let is_task = routine.method.as_deref().and_then(task_of).is_some();
        !is_task || self.state().has_room(routine, beginning)
    }

    /// The function of an attempt has ended with the text of an [`Outcome`](crate::Outcome), or could not begin.
    pub fn ended(&self, number: u64, ended: Result<Arc<str>, Error>) {
        let end = ended.map_or_else(End::NotBegun, |outcome| End::of(&outcome));
        // The stop may be the cause, since quotas end with the lease.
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

    /// Runs a method of an attempt's object, and returns the text of its [`Outcome`](crate::Outcome). It waits through outages.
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
            self.client.call_for_attempt((&progress.object, progress.id, &progress.stopwatch), method, args, trace);
        let why = tokio::select! {
            biased;
            _ = progress.end.wait() => return Err(ended()),
            answer = call => match answer {
                Some(Err(Error::AttemptEnded(_))) => StopReason::Replaced,
                Some(answer) => return answer,
                None => StopReason::GivenBack,
            },
        };
        progress.end(End::Stopped(why));
        Err(ended())
    }

    /// For a test: gives the running attempts of `object` back. Returns how many it had.
    pub fn interrupt(&self, object: &ObjectId) -> usize {
        self.state()
            .attempts
            .values()
            .filter(|it| it.object == *object && it.end(End::Stopped(StopReason::GivenBack)))
            .count()
    }

    /// For a test: when the next attempt times out, by [`Storage::now_ms`].
    pub fn next_timeout_ms(&self) -> Option<i64> {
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
        let is_ending = |it: &Arc<Progress>| match it.end.initialized() {
            true => it.returned.initialized() || !it.settled.initialized(),
            false => it.has_timed_out(),
        };
        self.watches.is_busy() || self.state().attempts.values().any(is_ending)
    }
}
