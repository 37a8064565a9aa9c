//! Tracks the methods that the application was asked to run, and adds to their commits what makes them take effect
//! once.
//!
//! A *run* is one request to the application's [`Runner`]. It has a number, and is *open* until the runner reports its
//! end. The application names only that number and an outcome in its commit. [`Runs::complete`] then adds the rest: the
//! id of the call, or the message to consume.

use super::OutcomeId;
use super::operations::Progress;
use super::watches::Current;
use crate::local::CallId;
use crate::metrics::RunTimes;
use crate::outcome;
use crate::tables::Derived;
use crate::tasks::{Attempt, StopReason};
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_objects_storage::{Change, Commit, Encoded, Error, Incoming, KeptMessage, ObjectId, lock, unix_ms};
use leasehold_persistence::objects::effects::{CallOutcome, Effects, Expiry};
use leasehold_persistence::objects::messages::Message;
use leasehold_shards::Lease;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::SystemTime;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// One attempt of a call or a message. It ends with [`Calls::ran`](crate::Calls::ran).
#[derive(Clone)]
pub struct Run {
    /// Identifies this run in [`Calls::ran`](crate::Calls::ran), and in the commit that completes it.
    pub number: u64,
    /// It must run under this lease, or not at all.
    pub lease: Lease,
    /// The object.
    pub object: ObjectId,
    /// The method's name.
    pub method: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// Whether its outcome must be committed in any case: also if it is an error, and also if nothing has changed.
    pub keep: bool,
    /// Whether it runs a message. If so, its outcome must be committed unless it is an error.
    pub is_message: bool,
    /// Whether the message and its successors were stored before their receiver was deleted. While the object has no
    /// row, the runner must reject them with [`DELETED_CODE`](crate::DELETED_CODE), unless their method creates.
    pub precedes_deletion: bool,
    /// The time of a timer, in Unix milliseconds.
    pub due: Option<i64>,
    /// The deadline of a call, in Unix milliseconds. A busy runner hears of a withdrawal late, so it checks this too.
    pub begin_by: Option<i64>,
    /// Whether its caller is itself running in a shard. If so, the run may still be admitted while the object's shard
    /// is being handed over.
    pub holds: bool,
    /// Whether an alarm or a task has made the call. Like a message, it is then neither struck nor held.
    pub is_background: bool,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// The next messages from the same sender. Each may run directly after the previous message, and share its commit.
    /// That is allowed only if neither of the two methods is async, and the previous message has not failed. Successors
    /// get no answer of their own.
    pub successors: Vec<Successor>,
    /// Set if the caller is a task. The runner measures the method with it.
    pub stopwatch: Option<Stopwatch>,
}

impl Run {
    /// The run of an ordinary call. It gets its number in [`Ticket::run`].
    pub(super) const fn new(lease: Lease, object: ObjectId, method: Arc<str>, args: Arc<str>) -> Self {
        Self {
            number: 0,
            lease,
            object,
            method,
            args,
            keep: false,
            is_message: false,
            precedes_deletion: false,
            due: None,
            begin_by: None,
            holds: false,
            is_background: false,
            trace: None,
            successors: Vec::new(),
            stopwatch: None,
        }
    }

    /// Call this just before the method would begin (B4).
    ///
    /// # Errors
    /// The run is a call whose caller has stopped waiting.
    pub fn check_deadline(&self) -> Result<(), Error> {
        if self.begin_by.is_some_and(|deadline| unix_ms(SystemTime::now()) > deadline) {
            return Err(Error::Unreachable("it had not begun by its deadline".to_owned()));
        }
        Ok(())
    }
}

/// Names what a commit completes.
#[derive(Debug, Clone)]
pub enum RunId {
    /// An open run, by its [number](Run::number).
    Open(u64),
    /// The first attempt of a call that the application has queued by itself.
    Local(CallId),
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

/// A request for the rows that a table's function gives for stored states. It ends with
/// [`Calls::derived`](crate::Calls::derived).
#[derive(Debug, Clone)]
pub struct Derivation {
    /// Identifies this request in its answer.
    pub number: u64,
    /// The kind of the objects.
    pub kind: Arc<str>,
    /// The table, by its declared name.
    pub table: Arc<str>,
    /// The key and the state of each object.
    pub states: Vec<(Arc<str>, Encoded)>,
}

/// The application's side: it runs methods and tasks, and waits for the turns of operations. Its functions must not
/// block, and must not call back into this crate before they return.
pub trait Runner: Send + Sync {
    /// Whether it takes runs. Until it does, callers wait.
    fn takes_runs(&self) -> bool;

    /// Whether it measures attempts and runs with their stopwatches.
    fn keeps_time(&self) -> bool;

    /// Queues an operator's operation, whose number is from the same sequence as those of runs. In the object's turn,
    /// the runner calls [`Calls::operate`](crate::Calls::operate), and then ends the operation as it ends a run.
    /// `deletes` says whether the operation deletes the object.
    ///
    /// # Errors
    /// Why the operation will not get its turn.
    fn operate(&self, number: u64, lease: &Lease, object: &ObjectId, deletes: bool) -> Result<(), Error>;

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

    /// Queues a derivation as background work. It must not wait for any turn, since a commit may be waiting for it.
    ///
    /// # Errors
    /// Why it will not be answered.
    fn derive(&self, derivation: Derivation) -> Result<(), Error>;

    /// Takes a run out of its queue, and ends it with [`Error::Unreachable`]. A run that has begun goes on.
    fn withdraw(&self, number: u64);

    /// Starts the function of a task.
    ///
    /// # Errors
    /// Why it will not run.
    fn attempt(&self, attempt: Attempt) -> Result<(), Error>;

    /// Tells the function of the attempt `number` to stop.
    fn stop_attempt(&self, number: u64, why: StopReason);
}

/// What sort of run it is, and so what its commit must store.
pub(super) enum Completion {
    /// The commit stores the outcome under `id`.
    Call {
        id: Arc<str>,
        expiry: Expiry,
        /// The hash of its arguments, if it has an idempotency key.
        arguments: Option<CallOutcome>,
        /// Its caller, if that is an attempt of a task.
        attempt: Option<Current>,
    },
    /// The commit consumes the message, and each successor that has run.
    Message(Arc<Mutex<Consumed>>),
    /// An operator's retry of a rejected message. The commit removes that, unless it is rejected again.
    Kept(Box<KeptMessage>),
    /// Its commit stores only what the turn has changed.
    Migration,
    /// A read of the state in the application's memory. It has no commit.
    Peek(Arc<OnceLock<Option<Encoded>>>),
    /// A request for derived rows. It has no commit.
    Derivation(Arc<OnceLock<Vec<Derived>>>),
    /// An operator's operation. The owner commits it, and not the application.
    Operation(Arc<Progress>),
}

/// A message and its successors, and which of them a commit has consumed.
#[derive(Default)]
pub(super) struct Consumed {
    pub messages: Vec<Received>,
    /// The outcomes of the first few `messages`: those that the last prepared commit consumes.
    pub outcomes: Vec<Arc<str>>,
    /// Whether a commit has deleted the receiver since the delivery began.
    pub has_met_deletion: bool,
}

/// A message that was read for its delivery.
#[derive(Clone)]
pub(super) struct Received {
    pub incoming: Incoming,
    pub message: Message,
    pub args: Arc<str>,
}

impl Received {
    /// Whether it is a timer that its receiver has set for itself. Nobody else relies on that, so it is not kept.
    pub fn is_own_timer(&self) -> bool {
        self.message.is_timer && self.message.pair.from == self.message.pair.to
    }

    /// Makes `commit` take the message out of its queue, and keep it if `outcome` is a rejection.
    fn consume(&self, outcome: &str, commit: &mut Commit, effects: &mut Effects, now_ms: i64) {
        self.incoming.add_to(effects);
        if let Some((code, reason)) = outcome::rejection(outcome)
            && !self.is_own_timer()
        {
            let kept = KeptMessage::new(self.incoming.id(), &self.message, &code, &reason, now_ms);
            commit.memos.extend(kept.keeping(self.args.clone()));
        }
    }
}

/// The outcome of a run as JSON text, or why it has stored nothing.
pub(super) type Ended = Result<Arc<str>, Error>;

struct Open {
    object: ObjectId,
    completion: Completion,
    /// Takes the run's end, and the time at which its method began.
    ended: oneshot::Sender<(Ended, Option<Instant>)>,
    stopwatch: Option<Stopwatch>,
}

/// Tracks what commits do to a delivery after it has read its message. If a turn cancels a timer that the object has set
/// for itself, that timer must not begin. If a turn deletes the object, a delivery must not begin unless it knows that
/// it precedes a deletion.
enum Delivery {
    /// The message is still being read. `names` has the timers that commits have cancelled or replaced meanwhile. `all`
    /// is set if a commit has deleted the object, and with it all timers.
    Reading {
        names: HashSet<Arc<str>>,
        all: bool,
    },
    /// A timer of the object to itself, with its name.
    OwnTimer(Option<Arc<str>>),
    /// Any other message, which the runner has got without [`Run::precedes_deletion`].
    MayCreate,
    Cancelled,
}

#[derive(Default)]
struct State {
    runner: Option<Arc<dyn Runner>>,
    last_number: u64,
    open: HashMap<u64, Open>,
    /// By receiver, and by the number of the run.
    deliveries: HashMap<ObjectId, BTreeMap<u64, Delivery>>,
}

impl State {
    fn delivery(&mut self, object: &ObjectId, number: u64) -> Option<&mut Delivery> {
        self.deliveries.get_mut(object)?.get_mut(&number)
    }

    fn forget_delivery(&mut self, object: &ObjectId, number: u64) {
        let Some(deliveries) = self.deliveries.get_mut(object) else { return };
        deliveries.remove(&number);
        if deliveries.is_empty() {
            self.deliveries.remove(object);
        }
    }
}

#[derive(Default)]
pub(crate) struct Runs(Mutex<State>);

/// Keeps a run open, from before it is given to the runner until it has ended.
pub(super) struct Ticket<'a> {
    runs: &'a Runs,
    number: u64,
    runner: Arc<dyn Runner>,
    /// The object that receives the message, if the run is a delivery.
    receiver: Option<ObjectId>,
    ended: oneshot::Receiver<(Ended, Option<Instant>)>,
}

impl Runs {
    /// Replaces the runner. The tickets of all open runs learn that their runner has gone.
    pub fn set_runner(&self, runner: Option<Arc<dyn Runner>>) {
        let mut state = lock(&self.0);
        state.runner = runner;
        state.open.clear();
    }

    /// Opens a run, and gives it a number. The run is passed to the runner only when the ticket is used.
    pub(super) fn open(&self, object: &ObjectId, completion: Completion) -> Result<Ticket<'_>, Error> {
        let mut state = lock(&self.0);
        let is_built_in = matches!(
            completion,
            Completion::Operation(_) | Completion::Migration | Completion::Peek(_) | Completion::Derivation(_)
        );
        let Some(runner) = state.runner.clone().filter(|runner| runner.takes_runs() || is_built_in) else {
            return Err(Error::Unreachable("the owner runs no methods yet".to_owned()));
        };

        state.last_number += 1;
        let number = state.last_number;

        let mut receiver = None;
        if matches!(completion, Completion::Message(_)) {
            let reading = Delivery::Reading { names: HashSet::new(), all: false };
            state.deliveries.entry(object.clone()).or_default().insert(number, reading);
            receiver = Some(object.clone());
        }

        let (report_end, ended) = oneshot::channel();
        state.open.insert(number, Open { object: object.clone(), completion, ended: report_end, stopwatch: None });
        Ok(Ticket { runs: self, number, runner, receiver, ended })
    }

    pub(super) fn keeps_time(&self) -> bool {
        lock(&self.0).runner.as_ref().is_some_and(|runner| runner.keeps_time())
    }

    pub fn stopwatch(&self, number: u64) -> Option<Stopwatch> {
        lock(&self.0).open.get(&number)?.stopwatch.clone()
    }

    pub fn end(&self, number: u64, ended: Ended, began: Option<Instant>) {
        if let Some(open) = lock(&self.0).open.remove(&number) {
            open.ended.send((ended, began)).ok();
        }
    }

    /// Asks the runner for the state in its memory. Returns `None` if it refuses, and `Some(None)` if the object has no
    /// row. The runner may never answer, so the caller needs a timeout.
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

    /// Asks the runner for the rows of `states`. It may give those of only the first few.
    pub async fn derive(
        &self,
        kind: &Arc<str>,
        table: &Arc<str>,
        states: &[(Arc<str>, Encoded)],
        deadline: Instant,
    ) -> Result<Vec<Derived>, Error> {
        let results = Arc::new(OnceLock::new());
        let no_object = ObjectId { kind: kind.clone(), key: "".into() };
        let mut ticket = self.open(&no_object, Completion::Derivation(Arc::clone(&results)))?;
        let derivation =
            Derivation { number: ticket.number, kind: kind.clone(), table: table.clone(), states: states.to_vec() };
        ticket.runner.derive(derivation)?;
        drop(timeout_at(deadline, &mut ticket.ended).await);

        match results.get() {
            Some(results) if (1..=states.len()).contains(&results.len()) => Ok(results.clone()),
            Some(_) | None => {
                Err(Error::Unreachable(format!("the owner's application has not given the rows of {table}")))
            }
        }
    }

    pub fn end_derivation(&self, number: u64, given: Vec<Derived>) {
        if let Some(Open { completion: Completion::Derivation(results), .. }) = &lock(&self.0).open.remove(&number) {
            results.get_or_init(|| given);
        }
    }

    /// Adds to `commit` and its `effects` what they must store to complete `runs`, which pairs each run with its
    /// outcome (M5).
    pub fn complete(
        &self,
        commit: &mut Commit,
        runs: Vec<(RunId, Arc<str>)>,
        effects: &mut Effects,
        now_ms: i64,
    ) -> Result<(), Error> {
        let mut state = lock(&self.0);
        let is_shared = runs.len() > 1;
        let mut deliveries = HashSet::new();

        for (run, outcome) in runs {
            let number = match run {
                RunId::Open(number) => number,
                RunId::Local(CallId { random, expires }) => {
                    let OutcomeId { id, expiry } = OutcomeId::of_request(&random, expires);
                    effects.outcomes.push(CallOutcome { id, outcome, expiry });
                    continue;
                }
            };
            if matches!(state.delivery(&commit.id, number), Some(Delivery::Cancelled)) {
                return Err(Error::VersionConflict("an earlier commit has withdrawn the message".to_owned()));
            }

            match state.open.get(&number).filter(|open| open.object == commit.id).map(|open| &open.completion) {
                Some(Completion::Call { id, expiry, arguments, attempt }) => {
                    if let Some(Current { task, record, name, .. }) = attempt {
                        // The database checks the task's record as it was before this commit. So it would not notice
                        // that an earlier turn of the same commit has ended the task.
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
                    let Consumed { messages, outcomes, .. } = &mut *lock(consumed);

                    // The first outcome in this commit replaces those of an earlier commit that was refused.
                    if deliveries.insert(number) {
                        outcomes.clear();
                    }

                    let too_many = || Error::InvalidField(format!("runs: {number} has more outcomes than messages"));
                    messages.get(outcomes.len()).ok_or_else(too_many)?.consume(&outcome, commit, effects, now_ms);
                    outcomes.push(outcome);
                }
                Some(Completion::Kept(kept)) => {
                    if outcome::rejection(&outcome).is_none() {
                        commit.memos.extend(kept.removal());
                    }
                }
                Some(Completion::Migration) => {}
                Some(Completion::Operation(_) | Completion::Peek(_) | Completion::Derivation(_)) | None => {
                    return Err(Error::TurnCancelled(format!("runs: {number} is not open, so nothing was stored")));
                }
            }
        }
        Ok(())
    }

    /// Lets an operation begin, at most once. This happens under the lock, so an operation whose run has ended can
    /// never begin afterwards.
    pub(super) fn begin_operation(&self, object: &ObjectId, number: u64) -> Result<Arc<Progress>, Error> {
        match lock(&self.0).open.get(&number).filter(|open| open.object == *object).map(|open| &open.completion) {
            Some(Completion::Operation(progress)) if progress.begin() => Ok(Arc::clone(progress)),
            Some(_) | None => Err(Error::TurnCancelled(format!("run: {number} is not an operation that waits"))),
        }
    }

    /// Keeps a timer of an object to itself from beginning once `commit` has cancelled or replaced it, or has deleted
    /// or replaced the object (M10). After that, it does the same for the messages that would create the object again.
    pub fn withdraw_outdated(&self, commit: &Commit) {
        let State { runner, open, deliveries, .. } = &mut *lock(&self.0);
        let deletes = commit.change.ends_life();
        let ended = || commit.effects.iter().flat_map(|it| it.ended_timers());

        for (number, delivery) in deliveries.get_mut(&commit.id).into_iter().flatten() {
            if deletes && let Some(Open { completion: Completion::Message(consumed), .. }) = open.get(number) {
                lock(consumed).has_met_deletion = true;
            }

            let is_outdated = match delivery {
                Delivery::Reading { names, all } => {
                    names.extend(ended().cloned());
                    *all |= deletes;
                    false
                }
                Delivery::OwnTimer(name) => deletes || ended().any(|it| Some(it) == name.as_ref()),
                Delivery::MayCreate => deletes,
                Delivery::Cancelled => false,
            };
            if is_outdated {
                *delivery = Delivery::Cancelled;
                if let Some(runner) = runner {
                    runner.withdraw(*number);
                }
            }
        }
    }
}

impl Ticket<'_> {
    /// Notes that the message has been read, and is a timer of the object to itself.
    pub fn note_own_timer(&self, name: Option<Arc<str>>) {
        let mut state = lock(&self.runs.0);
        let Some(object) = &self.receiver else { return };
        let Some(delivery) = state.delivery(object, self.number) else { return };

        let is_ended = match &*delivery {
            Delivery::Reading { names, all } => *all || name.as_ref().is_some_and(|it| names.contains(it)),
            Delivery::OwnTimer(_) | Delivery::MayCreate | Delivery::Cancelled => false,
        };
        *delivery = if is_ended { Delivery::Cancelled } else { Delivery::OwnTimer(name) };
    }

    /// Gives `run` to the runner, and waits for its end, which is `None` if the runner has gone. A run that has not
    /// begun by `deadline` is withdrawn.
    pub async fn run(self, run: Run, deadline: Instant) -> (Option<Ended>, RunTimes) {
        let given = Instant::now();
        let is_call = !run.is_message;
        let begun = self.begin(run);
        let (ended, began) = self.end(begun, deadline).await.unzip();

        let now = Instant::now();
        let began = began.flatten().map(|began| began.max(given));
        let times = RunTimes {
            wait: began.map(|began| began - given),
            duration: now - began.unwrap_or(given),
            is_overdue: is_call && now >= deadline,
        };
        (ended, times)
    }

    /// Like [`run`](Self::run), for an operator's operation.
    pub async fn operate(self, lease: &Lease, object: &ObjectId, deletes: bool, deadline: Instant) -> Option<Ended> {
        let begun = self.runner.operate(self.number, lease, object, deletes);
        self.end(begun, deadline).await.map(|(ended, _)| ended)
    }

    async fn end(mut self, begun: Result<(), Error>, deadline: Instant) -> Option<(Ended, Option<Instant>)> {
        if let Err(refusal) = begun {
            return Some((Err(refusal), None));
        }
        if let Ok(ended) = timeout_at(deadline, &mut self.ended).await {
            return ended.ok();
        }

        // A run that has begun cannot be withdrawn, so its end is awaited beyond the deadline.
        self.runner.withdraw(self.number);
        (&mut self.ended).await.ok()
    }

    /// Gives `run` to the runner. This happens under the lock, so that no withdrawal reaches the runner before the run
    /// does.
    fn begin(&self, run: Run) -> Result<(), Error> {
        run.check_deadline()?;

        let mut state = lock(&self.runs.0);
        let lost = || Error::Unreachable("the owner's application has lost its holder".to_owned());
        let open = state.open.get_mut(&self.number).ok_or_else(lost)?;
        open.stopwatch.clone_from(&run.stopwatch);

        match self.receiver.as_ref().and_then(|object| state.delivery(object, self.number)) {
            Some(Delivery::Cancelled) => {
                return Err(Error::Unreachable("the timer may have been cancelled".to_owned()));
            }
            Some(Delivery::Reading { .. }) if run.precedes_deletion => state.forget_delivery(&run.object, self.number),
            Some(Delivery::Reading { all: true, .. }) => {
                return Err(Error::Unreachable("the receiver has just been deleted".to_owned()));
            }
            Some(delivery @ Delivery::Reading { .. }) => *delivery = Delivery::MayCreate,
            Some(Delivery::OwnTimer(_) | Delivery::MayCreate) | None => {}
        }
        self.runner.run(Run { number: self.number, ..run })
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.runs.0);
        state.open.remove(&self.number);
        if let Some(object) = &self.receiver {
            state.forget_delivery(object, self.number);
        }
    }
}
