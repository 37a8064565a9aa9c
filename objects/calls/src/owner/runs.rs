//! The runs of methods that were given to the application, and what their commits must store.

use super::operations::Progress;
use super::watches::Current;
use crate::metrics::RunTimes;
use crate::tasks::{Attempt, StopReason};
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_storage::{Change, Commit, Encoded, Error, Incoming, ObjectId, lock};
use leasehold_persistence::objects::effects::{CallOutcome, Effects, Expiry};
use leasehold_shards::Lease;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// One attempt of a call or a message. It ends with [`Calls::ran`](crate::Calls::ran).
#[derive(Clone)]
pub struct Run {
    /// Names it there, and in the commit that completes it.
    pub number: u64,
    /// It must run under this lease, or not at all.
    pub lease: Lease,
    /// The object.
    pub object: ObjectId,
    /// The method's name.
    pub method: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// Its outcome must be committed, also an error, and also if nothing has changed.
    pub keep: bool,
    /// Its outcome must be committed, unless it is an error.
    pub is_message: bool,
    /// The time of a timer, in Unix milliseconds.
    pub due: Option<i64>,
    /// Its caller holds a shard, so a shard that is leaving may admit it (M3).
    pub holds: bool,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// The next messages of its pair. Each may run directly after the one before it, in the same commit, if both are plain and
    /// that one has not failed. They get no answer of their own.
    pub successors: Vec<Successor>,
    /// Set if a task has called it. The runner measures the method with it.
    pub stopwatch: Option<Stopwatch>,
}

impl Run {
    /// That of a plain call. Its ticket gives it a number.
    pub(super) const fn new(lease: Lease, object: ObjectId, method: Arc<str>, args: Arc<str>) -> Self {
        Self {
            number: 0,
            lease,
            object,
            method,
            args,
            keep: false,
            is_message: false,
            due: None,
            holds: false,
            trace: None,
            successors: Vec::new(),
            stopwatch: None,
        }
    }
}

/// See [`Run::successors`].
#[derive(Debug, Clone, serde::Serialize)]
pub struct Successor {
    /// The method's name.
    pub method: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// A W3C `traceparent`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<Arc<str>>,
}

/// Runs methods and tasks, and finds the turns for operations. No function may wait, or call back at once.
pub trait Runner: Send + Sync {
    /// Whether it takes runs. Until it does, callers wait.
    fn takes_runs(&self) -> bool;

    /// Whether it measures attempts and runs with their stopwatches.
    fn keeps_time(&self) -> bool;

    /// Queues an operation, which is numbered with the runs. In the object's turn it goes to
    /// [`Calls::operate`](crate::Calls::operate), and then it ends as a run does.
    ///
    /// # Errors
    /// Why it will not get its turn.
    fn operate(&self, number: u64, lease: &Lease, object: &ObjectId) -> Result<(), Error>;

    /// Queues a run.
    ///
    /// # Errors
    /// Why it will not run.
    fn run(&self, run: Run) -> Result<(), Error>;

    /// Asks for an object's state in memory, after the commit that is under way. It ends with
    /// [`Calls::peeked`](crate::Calls::peeked), or as a refused run does.
    ///
    /// # Errors
    /// Why it will not be answered.
    fn peek(&self, number: u64, lease: &Lease, object: &ObjectId) -> Result<(), Error>;

    /// The run must not begin. Unless it has begun, it ends with [`Error::Unreachable`].
    fn withdraw(&self, number: u64);

    /// Starts the function of a task.
    ///
    /// # Errors
    /// Why it will not run.
    fn attempt(&self, attempt: Attempt) -> Result<(), Error>;

    /// Tells that function to stop.
    fn stop_attempt(&self, number: u64, why: StopReason);
}

/// What the commit of a run stores.
pub(super) enum Completion {
    Call {
        id: Arc<str>,
        expiry: Expiry,
        /// The hash of its arguments, if it has an idempotency key.
        arguments: Option<CallOutcome>,
        /// Its caller, if that is an attempt of a task.
        attempt: Option<Current>,
    },
    Message(Arc<Mutex<Consumed>>),
    /// Its commit stores only the state.
    Migration,
    /// It has no commit, and gets a state.
    Peek(Arc<OnceLock<Option<Encoded>>>),
    /// No turn of the application commits it.
    Operation(Arc<Progress>),
}

/// A message and its successors.
#[derive(Default)]
pub(super) struct Consumed {
    pub messages: Vec<Incoming>,
    /// Of as many as the last commit has tried to consume.
    pub outcomes: Vec<Arc<str>>,
}

pub(super) type Ended = Result<Arc<str>, Error>;

struct Open {
    object: ObjectId,
    completion: Completion,
    /// With when its method began.
    ended: oneshot::Sender<(Ended, Option<Instant>)>,
    stopwatch: Option<Stopwatch>,
}

/// How far a delivery is, as far as cancelled timers go (M10).
enum Delivery {
    /// The message is being read. Meanwhile commits have ended the timers of these names, or all of them.
    Reading {
        names: HashSet<Arc<str>>,
        all: bool,
    },
    /// A timer of the object to itself, with its name.
    OwnTimer(Option<Arc<str>>),
    Cancelled,
}

#[derive(Default)]
struct State {
    runner: Option<Arc<dyn Runner>>,
    last_number: u64,
    open: HashMap<u64, Open>,
    deliveries: HashMap<ObjectId, BTreeMap<u64, Delivery>>,
}

impl State {
    fn delivery(&mut self, object: &ObjectId, number: u64) -> Option<&mut Delivery> {
        self.deliveries.get_mut(object)?.get_mut(&number)
    }

    fn forget_delivery(&mut self, object: &ObjectId, number: u64) {
        if self.deliveries.get_mut(object).is_some_and(|all| all.remove(&number).is_some() && all.is_empty()) {
            self.deliveries.remove(object);
        }
    }
}

#[derive(Default)]
pub(crate) struct Runs(Mutex<State>);

/// A run from before it is given to the runner until it has ended.
pub(super) struct Ticket<'a> {
    runs: &'a Runs,
    number: u64,
    runner: Arc<dyn Runner>,
    /// The receiver, if it is a delivery.
    receiver: Option<ObjectId>,
    ended: oneshot::Receiver<(Ended, Option<Instant>)>,
}

impl Runs {
    pub fn set_runner(&self, runner: Option<Arc<dyn Runner>>) {
        let mut state = lock(&self.0);
        state.runner = runner;
        state.open.clear();
    }

    pub(super) fn open(&self, object: &ObjectId, completion: Completion) -> Result<Ticket<'_>, Error> {
        let (mut state, (ended, receiver)) = (lock(&self.0), oneshot::channel());
        let is_able = |runner: &Arc<dyn Runner>| {
            runner.takes_runs()
                || matches!(completion, Completion::Operation(_) | Completion::Migration | Completion::Peek(_))
        };
        let runner = state
            .runner
            .clone()
            .filter(is_able)
            .ok_or_else(|| Error::Unreachable("the owner runs no methods yet".to_owned()))?;
        state.last_number += 1;
        let (number, is_delivery) = (state.last_number, matches!(completion, Completion::Message(_)));
        if is_delivery {
            let reading = Delivery::Reading { names: HashSet::new(), all: false };
            state.deliveries.entry(object.clone()).or_default().insert(number, reading);
        }
        state.open.insert(number, Open { object: object.clone(), completion, ended, stopwatch: None });
        Ok(Ticket { runs: self, number, runner, receiver: is_delivery.then(|| object.clone()), ended: receiver })
    }

    pub(super) fn keeps_time(&self) -> bool {
        lock(&self.0).runner.as_ref().is_some_and(|runner| runner.keeps_time())
    }

    pub fn stopwatch(&self, number: u64) -> Option<Stopwatch> {
        lock(&self.0).open.get(&number)?.stopwatch.clone()
    }

    pub fn end(&self, number: u64, ended: Ended, began: Option<Instant>) {
        lock(&self.0).open.remove(&number).map(|open| open.ended.send((ended, began)));
    }

    /// The state in the runner's memory. `None` if it refuses, whatever the reason. It may never answer.
    pub(super) async fn peek(&self, lease: &Lease, object: &ObjectId) -> Option<Option<Encoded>> {
        let state = Arc::new(OnceLock::new());
        let mut ticket = self.open(object, Completion::Peek(Arc::clone(&state))).ok()?;
        ticket.runner.peek(ticket.number, lease, object).ok()?;
        drop((&mut ticket.ended).await);
        state.get().cloned()
    }

    pub fn end_peek(&self, number: u64, found: Option<Encoded>) {
        if let Some(Open { completion: Completion::Peek(state), .. }) = &lock(&self.0).open.remove(&number) {
            state.get_or_init(|| found);
        }
    }

    /// Adds to the effects of `commit` what completes these runs.
    pub fn complete(&self, commit: &Commit, runs: Vec<(u64, Arc<str>)>, effects: &mut Effects) -> Result<(), Error> {
        let (state, object, is_shared) = (lock(&self.0), &commit.id, runs.len() > 1);
        for (number, outcome) in runs {
            match state.open.get(&number).filter(|open| open.object == *object).map(|open| &open.completion) {
                Some(Completion::Call { id, expiry, arguments, attempt }) => {
                    if let Some(Current { task, record, name, .. }) = attempt {
                        // J2: the database would not see that an earlier turn of this commit has ended the task.
                        let ends_task = commit.change == Change::Delete
                            || effects.ended_timers().any(|it| Some(it) == name.as_ref());
                        if is_shared && ends_task {
                            return Err(Error::VersionConflict(
                                "a task's call shares a commit that ends the task".to_owned(),
                            ));
                        }
                        effects.attempts.push((*task, record.clone()));
                    }
                    effects.outcomes.extend(arguments.clone());
                    effects.outcomes.push(CallOutcome { id: id.clone(), outcome, expiry: *expiry })
                }
                Some(Completion::Message(consumed)) => {
                    let Consumed { messages, outcomes } = &mut *lock(consumed);
                    if !messages.first().is_some_and(|first| first.is_in(effects)) {
                        outcomes.clear();
                    }
                    let too_many = || Error::InvalidField(format!("runs: {number} has more outcomes than messages"));
                    messages.get(outcomes.len()).ok_or_else(too_many)?.add_to(effects);
                    outcomes.push(outcome);
                }
                Some(Completion::Migration) => {}
                Some(Completion::Operation(_) | Completion::Peek(_)) | None => {
                    return Err(Error::TurnCancelled(format!("runs: {number} is not open, so nothing was stored")));
                }
            }
        }
        Ok(())
    }

    /// Lets an operation begin, once. Under the lock, so that one which has ended unbegun never begins.
    pub(super) fn begin_operation(&self, object: &ObjectId, number: u64) -> Result<Arc<Progress>, Error> {
        match lock(&self.0).open.get(&number).filter(|open| open.object == *object).map(|open| &open.completion) {
            Some(Completion::Operation(progress)) if progress.begin() => Ok(Arc::clone(progress)),
            Some(_) | None => Err(Error::TurnCancelled(format!("run: {number} is not an operation that waits"))),
        }
    }

    /// M10: a timer to the object itself must not begin once `commit` has ended it.
    pub fn withdraw_ended_timers(&self, commit: &Commit) {
        let (mut state, deletes) = (lock(&self.0), commit.change == Change::Delete);
        let (runner, ended) = (state.runner.clone(), || commit.effects.iter().flat_map(|it| it.ended_timers()));
        for (number, delivery) in state.deliveries.get_mut(&commit.id).into_iter().flatten() {
            match delivery {
                Delivery::Reading { names, all } => {
                    names.extend(ended().cloned());
                    *all |= deletes;
                }
                Delivery::OwnTimer(name) if deletes || ended().any(|it| Some(it) == name.as_ref()) => {
                    *delivery = Delivery::Cancelled;
                    runner.iter().for_each(|runner| runner.withdraw(*number));
                }
                Delivery::OwnTimer(_) | Delivery::Cancelled => {}
            }
        }
    }
}

impl Ticket<'_> {
    /// The message has turned out to be a timer of the object to itself.
    pub fn is_own_timer(&self, name: Option<Arc<str>>) {
        let mut state = lock(&self.runs.0);
        if let Some(delivery) = self.receiver.as_ref().and_then(|object| state.delivery(object, self.number)) {
            let is_ended = matches!(delivery, Delivery::Reading { names, all } if *all || name.as_ref().is_some_and(|it| names.contains(it)));
            *delivery = if is_ended { Delivery::Cancelled } else { Delivery::OwnTimer(name) };
        }
    }

    /// Gives `run` to the runner, and waits for its end. At `deadline` it is withdrawn. `None` if the runner has gone.
    pub async fn run(self, run: Run, deadline: Instant) -> (Option<Ended>, RunTimes) {
        let (given, is_call) = (Instant::now(), !run.is_message);
        let begun = self.begin(run);
        let (ended, began) = self.end(begun, deadline).await.unzip();
        let (now, began) = (Instant::now(), began.flatten().map(|began| began.max(given)));
        let (wait, duration) = (began.map(|began| began - given), now - began.unwrap_or(given));
        (ended, RunTimes { wait, duration, is_overdue: is_call && now >= deadline })
    }

    /// The same for an operation.
    pub async fn operate(self, lease: &Lease, object: &ObjectId, deadline: Instant) -> Option<Ended> {
        let begun = self.runner.operate(self.number, lease, object);
        self.end(begun, deadline).await.map(|(ended, _)| ended)
    }

    async fn end(mut self, begun: Result<(), Error>, deadline: Instant) -> Option<(Ended, Option<Instant>)> {
        if let Err(refusal) = begun {
            return Some((Err(refusal), None));
        }
        if let Ok(ended) = timeout_at(deadline, &mut self.ended).await {
            return ended.ok();
        }
        self.runner.withdraw(self.number);
        (&mut self.ended).await.ok()
    }

    /// Under the lock, so that no withdrawal overtakes the run.
    fn begin(&self, run: Run) -> Result<(), Error> {
        let mut state = lock(&self.runs.0);
        let lost = || Error::Unreachable("the owner's application has lost its holder".to_owned());
        state.open.get_mut(&self.number).ok_or_else(lost)?.stopwatch.clone_from(&run.stopwatch);
        match self.receiver.as_ref().and_then(|object| state.delivery(object, self.number)) {
            Some(Delivery::Cancelled) => {
                return Err(Error::Unreachable("the timer may have been cancelled".to_owned()));
            }
            Some(Delivery::Reading { .. }) => state.forget_delivery(&run.object, self.number),
            Some(Delivery::OwnTimer(_)) | None => {}
        }
        self.runner.run(Run { number: self.number, ..run })
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.runs.0);
        state.open.remove(&self.number);
        self.receiver.iter().for_each(|object| state.forget_delivery(object, self.number));
    }
}
