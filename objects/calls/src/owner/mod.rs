//! Carries out the requests for the objects that this process owns, whether this process or another has sent them.
//!
//! [`Owner::execute`] checks that the key is served here, and passes the request on. Reads are answered from the
//! database. A call or a message becomes a [`Run`], which the application's [`Runner`] executes in the object's turn.
//!
//! A caller repeats a call that got no answer, and the method must still take effect only once. So its commit stores
//! the outcome under the call's id, and the database refuses a second commit under that id.

mod bundles;
mod deliveries;
mod follow;
mod imports;
mod kept;
mod listening;
mod long_turns;
mod operations;
mod outputs;
mod reads;
mod runs;
mod timings;
mod twins;
mod waits;
mod watches;

pub(crate) use deliveries::{MAX_SUCCESSORS, arguments_of};
pub use long_turns::{LONG_TURN, LongTurn, MAX_LONG_TURNS};
pub use operations::{MIGRATE_METHOD, Operated, WOULD_MIGRATE_METHOD};
pub use runs::{Derivation, Run, RunId, Runner, Successor};
pub(crate) use watches::Watches;

use crate::fingerprint::Fingerprint;
use crate::metrics::{MethodRun, Metrics, Origin, RunTimes};
use crate::outcome;
use crate::tables::Tables;
use crate::wire::{Answer, AttemptId, CLOCK_MARGIN, Remainder, Request, Wants};
use bundles::Uncollected;
use deliveries::Delivery;
use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_actors::stopwatch::Stopwatches;
use leasehold_gateway::router::WITHIN_MOST;
use leasehold_objects_storage::strikes::{KeyWork, Sort};
use leasehold_objects_storage::{AnyShards, Change, Commit, Draft, Error, ObjectId, Routine, Storage, limits};
use leasehold_persistence::objects::RESULTS_KEPT_MS;
use leasehold_persistence::objects::effects::{CallOutcome, Effects, Expiry};
use leasehold_persistence::objects::operations::{CALL_PREFIX, KEYED_PREFIX};
use leasehold_shards::Lease;
use long_turns::LongTurns;
use runs::{Completion, Ended, Runs, Ticket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use timings::Timings;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use twins::Twins;
use waits::Waits;
use watches::Current;

/// The most calls and messages that may wait or run in one process.
const MAX_OPEN: usize = 16_384;
/// The fraction of its timeout within which a delivery must begin. The rest is left for the answer, which must pass
/// through an application that may be busy.
const BEGIN_WITHIN: f64 = 0.8;
/// A delivery that misses its deadline usually shows that the receiver is overloaded. That does not hold if it arrived
/// with no more than this much time left, because earlier attempts had then used up its timeout.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct Owner {
    pub storage: Arc<Storage>,
    pub watches: Arc<Watches>,
    pub shards: AnyShards,
    pub runs: Runs,
    pub stopwatches: Arc<Stopwatches>,
    pub metrics: Metrics,
    timings: Timings,
    pub twins: Twins,
    pub tables: Tables,
    waits: Waits,
    long_turns: LongTurns,
    /// One permit for each further call or message that may be open. See [`MAX_OPEN`].
    room: Arc<Semaphore>,
    /// One permit for each further successor that deliveries may read.
    room_for_successors: Semaphore,
    uncollected: Uncollected,
    /// Is called for each message or timer that has failed. Only a testkit has one.
    failure_observer: OnceLock<Box<dyn Fn(String) + Send + Sync>>,
}

/// The id under which a call's outcome is stored, and how long it is kept.
struct OutcomeId {
    id: Arc<str>,
    expiry: Expiry,
}

impl OutcomeId {
    fn of_request(request_id: &str, expires: i64) -> Self {
        Self { id: format!("{CALL_PREFIX}{request_id}").into(), expiry: Expiry::At(expires) }
    }

    fn of_idempotency_key(method: &str, key: &str) -> Self {
        Self { id: format!("{KEYED_PREFIX}{method}:{key}").into(), expiry: Expiry::After(RESULTS_KEPT_MS) }
    }
}

impl Owner {
    pub fn new(storage: &Arc<Storage>, shards: AnyShards, metrics: &Metrics) -> Self {
        Self {
            storage: Arc::clone(storage),
            watches: Arc::new(Watches::new(storage, &shards)),
            shards,
            runs: Runs::default(),
            stopwatches: Stopwatches::new(storage.clock()),
            metrics: metrics.clone(),
            timings: Timings::default(),
            twins: Twins::default(),
            tables: Tables::default(),
            waits: Waits::new(metrics.long_polls.clone()),
            long_turns: LongTurns::default(),
            room: Arc::new(Semaphore::new(MAX_OPEN)),
            room_for_successors: Semaphore::new(deliveries::MAX_SUCCESSORS_AT_ONCE),
            uncollected: Uncollected::default(),
            failure_observer: OnceLock::new(),
        }
    }

    /// Whether this process has left the cluster.
    pub fn has_left(&self) -> bool {
        tokio::task::unconstrained(self.shards.left()).now_or_never().is_some()
    }

    /// The lease of the shard of `key`, if this process has a valid one. The shard may still be loading, or already
    /// leaving.
    pub fn lease(&self, key: &str) -> Option<Lease> {
        self.shards.lease(self.shards.shard_of(key)).filter(|lease| !lease.valid_for().is_zero())
    }

    /// Carries out one attempt of a request. A method that has been queued goes on even if this future is dropped.
    ///
    /// [`Error::Unreachable`] means "not here, or not now": nothing has run, and the caller may try again.
    pub async fn execute(self: &Arc<Self>, request: Request) -> Result<Answer, Error> {
        let object = request.object();
        let within = Duration::from_millis(request.within_ms).min(WITHIN_MOST);
        let deadline = Instant::now() + within;

        // `respond_to` answers a `Collect` request itself if it still has the response. The request gets here only if
        // that response is gone.
        if matches!(request.wants, Wants::Collect(_)) {
            return Err(Error::OutcomeUnknown("the owner has not kept its response".to_owned()));
        }
        limits::check_keys(&object, None)?;

        let lease = self.lease_for_request(&object, &request.wants)?;
        self.dispatch(request, lease, object, within, deadline).await.map_err(repeatable)
    }

    /// The lease under which a request for `object` runs. Fails if the request must go to another owner.
    ///
    /// A shard that is being handed over takes no new turns. The exception is a call whose caller is itself running in
    /// a shard. A hand-over of the caller's shard waits for that caller. If the call waited for a hand-over too, the
    /// two could wait for each other (M3).
    fn lease_for_request(&self, object: &ObjectId, wants: &Wants) -> Result<Lease, Error> {
        let not_here =
            || Error::Unreachable(format!("the executor does not serve shard {}", self.shards.shard_of(&object.key)));
        let lease = self.lease(&object.key).ok_or_else(not_here)?;

        let is_leaving = tokio::task::unconstrained(lease.ending()).now_or_never().is_some();
        let is_for_next_owner = matches!(
            wants,
            Wants::Call { holds: false, .. }
                | Wants::AttemptCall { .. }
                | Wants::Delivery(_)
                | Wants::Operation(_)
                | Wants::Import(_)
                | Wants::MigrateBy { .. }
        );
        if is_leaving && is_for_next_owner {
            return Err(not_here());
        }
        Ok(lease)
    }

    /// Passes a request to the code for its sort. The request has the time `within`, which ends at `deadline`.
    async fn dispatch(
        self: &Arc<Self>,
        request: Request,
        lease: Lease,
        object: ObjectId,
        within: Duration,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let Request { id, expires, begin_by, wants, successors, sender_shard, copy, timing, .. } = request;
        let owner = Arc::clone(self);

        match wants {
            // Calls and messages.
            Wants::Call { method, args, idempotency_key, is_repeat, holds, is_background, trace } => {
                limits::check_call(&object, &method, &args, trace.as_deref())?;

                // An idempotency key counts as a repeat, because another caller may have sent it before.
                let keep = is_repeat || idempotency_key.is_some();
                let outcome_id = match idempotency_key {
                    Some(key) => OutcomeId::of_idempotency_key(&method, &key),
                    None => OutcomeId::of_request(&id, expires),
                };
                let run = Run { keep, holds, is_background, begin_by, trace, ..Run::new(lease, object, method, args) };
                self.detached(async move { owner.call(run, timing, outcome_id, None, deadline).await }.boxed()).await
            }
            Wants::Delivery(id) => {
                let Some(sender_shard) = sender_shard else {
                    return Err(Error::InvalidField("sender_shard: a delivery needs it".to_owned()));
                };
                let copy = copy.map(|it| Box::new(it.into_message(sender_shard, object.clone())));
                let delivery = Delivery { id, sender_shard, offered: successors.unwrap_or(0), copy };
                owner.deliver_within(lease, object, delivery, within).await
            }

            // Reads.
            Wants::Query(query) => self.read(&lease, &object, &query, deadline).boxed().await,
            Wants::Collect(_) => unreachable!("it is answered above"),

            // The requests of a running task.
            Wants::AttemptCall { attempt, method, args, is_repeat, trace } => {
                limits::check_call(&object, &method, &args, trace.as_deref())?;

                let run = Run { keep: is_repeat, is_background: true, trace, ..Run::new(lease, object, method, args) };
                let outcome_id = OutcomeId::of_request(&id, expires);
                self.detached(owner.call_for_attempt(run, timing, outcome_id, attempt, deadline).boxed()).await
            }
            Wants::MethodTime(number) => Ok(Answer::MethodTime(self.timings.used(number))),
            Wants::Emit(emit) => self.detached(owner.store_items(lease, object, emit, deadline).boxed()).await,
            Wants::Heartbeat(attempt) => {
                self.watches.heartbeat(&lease, &object, attempt, deadline).boxed().await?;
                Ok(Answer::Heard)
            }
            Wants::AttemptEnd { attempt, remainder } => Ok(self.note_end(&lease, &object, attempt, remainder)),

            // The requests of an operator.
            Wants::Turn => Ok(Answer::Turn(self.long_turns.of(&object, &lease))),
            Wants::Statistics => Ok(Answer::Statistics(self.shards.executor(), self.metrics.methods.statistics())),
            Wants::Ends => {
                let ends = self.metrics.recent_ends().into_iter().map(|(subject, counts)| (subject.into(), counts));
                Ok(Answer::Ends(self.shards.executor(), ends.collect()))
            }
            Wants::LastErrors(of) => {
                Ok(Answer::LastErrors(self.shards.executor(), self.metrics.last_errors(&of.into())))
            }
            Wants::LiveSummary => {
                Ok(Answer::LiveSummary(self.shards.executor(), self.metrics.reported.instances.summary()?))
            }
            Wants::LiveStatus => {
                let owned_since_ms = self.storage.held_since_ms(&lease);
                Ok(Answer::LiveStatus(self.metrics.reported.instances.status(&object, owned_since_ms)?))
            }
            Wants::Rooms(selection) => {
                Ok(Answer::Rooms(self.shards.executor(), self.metrics.reported.instances.rooms(selection)?))
            }
            Wants::Operation(operation) => {
                self.detached(async move { owner.operate(lease, object, operation, deadline).await }.boxed()).await
            }
            Wants::Stage(part) => self.stage(&lease, part).boxed().await.map(|()| Answer::Heard),
            Wants::Import(import) => {
                self.detached(async move { owner.import(lease, object, import, deadline).await }.boxed()).await
            }
            Wants::Rows { table, fills } => {
                let check =
                    async move { owner.check_rows(&lease, &object, &table, fills, deadline).await.map(Answer::Rows) };
                self.detached(check.boxed()).await
            }
            Wants::WouldMigrate(states) => self.would_migrate(lease, object, &states, deadline).boxed().await,
            Wants::MigrateBy { method, args } => {
                limits::check_call(&object, &method, &args, None)?;

                // The object was stored when the command listed it. If it has no row now, it was deleted since.
                let run = Run { precedes_deletion: true, ..Run::new(lease, object, method, args) };
                self.detached(async move { owner.run_migration(run, deadline).await.map(Answer::Outcome) }.boxed())
                    .await
            }
            Wants::Retry { method, messages } => {
                self.retry(Routine { kind: object.kind.clone(), method }, messages, deadline).boxed().await
            }
        }
    }

    /// Delivers a message whose sender waits for the time `within`.
    async fn deliver_within(
        self: &Arc<Self>,
        lease: Lease,
        object: ObjectId,
        delivery: Delivery,
        within: Duration,
    ) -> Result<Answer, Error> {
        let deadline = Instant::now() + within.mul_f64(BEGIN_WITHIN);
        let owner = Arc::clone(self);
        let work = async move { owner.deliver(lease, object, delivery, deadline).await }.boxed();

        match self.detached(work).await {
            // The message has waited for its turn until the deadline. Answer `Overloaded`, so that the sender postpones
            // it without counting a failure.
            Err(Error::Unreachable(why)) if within > SHORTEST_WAIT && Instant::now() >= deadline => {
                Err(Error::Overloaded(why))
            }
            answer => answer,
        }
    }

    /// Runs `work` in a task of its own, so that it goes on if the caller disconnects. The caller's retry must still
    /// find the running call, and a message's crash mark must still be removed.
    async fn detached(&self, work: BoxFuture<'static, Result<Answer, Error>>) -> Result<Answer, Error> {
        let full = |_| Error::Overloaded(format!("{MAX_OPEN} calls and messages wait at the owner; try again"));
        let room = Arc::clone(&self.room).try_acquire_owned().map_err(full)?;
        let task = tokio::spawn(work.inspect(move |_| drop(room)));
        task.await.map_err(|why| Error::OutcomeUnknown(format!("the call did not finish: {why}")))?
    }

    /// Runs the method of a call, unless an earlier attempt has stored an outcome (M2). The commit stores the outcome
    /// under `outcome_id`, and is refused if one is stored there already.
    ///
    /// `timing` is [`Request::timing`]. `attempt` is set if the caller is an attempt of a task.
    async fn call(
        &self,
        mut run: Run,
        timing: Option<u64>,
        outcome_id: OutcomeId,
        attempt: Option<Current>,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let OutcomeId { id, expiry } = outcome_id;
        let timing = match timing {
            Some(number) if self.runs.keeps_time() => Some(self.timings.open(number, &self.stopwatches)),
            Some(_) | None => None,
        };
        run.stopwatch = timing.as_ref().map(|it| it.stopwatch.clone());

        let fingerprint = Fingerprint::of_call(&id, &run.args);

        // Only a call that may have run before needs to look for a stored outcome.
        let twin = self.twins.enter(&run.object, &id, deadline).await?;
        if (run.keep || twin.has_waited)
            && let Some(outcome) = self.storage.outcome(&run.lease, &run.object, &id, self.storage.deadline()).await?
        {
            if let Some(own) = &fingerprint {
                let other = format!("{} with other arguments", run.method);
                own.check(&self.storage, &run.lease, &run.object, &other, self.storage.deadline()).boxed().await?;
            }
            return Ok(timings::answer(outcome, timing));
        }

        if !run.is_background {
            let ObjectId { kind, key } = run.object.clone();
            let work = KeyWork { kind, key, work: Sort::Method, method: Some(run.method.clone()) };
            self.storage.check_hold(&run.lease, &work).await?;
        }

        let origin = if attempt.is_some() { Origin::Task } else { Origin::Call };
        let arguments = fingerprint.map(|it| it.0);
        let kept =
            if run.keep { Some((run.lease.clone(), run.object.clone(), id.clone(), arguments.clone())) } else { None };
        let ticket = self.runs.open(&run.object, Completion::Call { arguments, id, expiry, attempt })?;

        let outcome = match self.run_counted(ticket, run, origin, deadline).await? {
            // A constraint's refusal is the method's own error, so later attempts must get the same answer (X3).
            (Err(Error::ConstraintViolated(violation)), _) => {
                let outcome = outcome::of_violation(&violation);
                if let Some((lease, object, id, arguments)) = kept {
                    let outcomes = arguments.into_iter().chain([CallOutcome { id, outcome: outcome.clone(), expiry }]);
                    self.store_outcomes(&lease, object, outcomes.collect()).boxed().await?;
                }
                outcome
            }
            (ended, _) => ended?,
        };
        Ok(timings::answer(outcome, timing))
    }

    /// Stores the outcomes of a call whose turn has stored nothing. That needs no turn.
    async fn store_outcomes(&self, lease: &Lease, object: ObjectId, outcomes: Vec<CallOutcome>) -> Result<(), Error> {
        let effects = Effects { outcomes, ..self.effects_of(Draft::default())? };
        let commit = Commit { effects: Some(Arc::new(effects)), ..Commit::new(object, 0, Change::Output) };
        self.storage.commit(lease, &commit, self.storage.deadline()).await.map(drop)
    }

    /// Runs a method, and counts it in the metrics. Fails if the runner has gone before the run has ended.
    async fn run_counted(
        &self,
        ticket: Ticket<'_>,
        run: Run,
        origin: Origin,
        deadline: Instant,
    ) -> Result<(Ended, RunTimes), Error> {
        let object = run.object.clone();
        let method = run.method.clone();
        let (ended, times) = ticket.run(run, deadline).await;
        let ended = ended.ok_or_else(crashed);

        let counted = MethodRun { object: &object, method: &method, origin, process: self.shards.name() };
        self.metrics.methods.count(&counted, ended.as_ref().and_then(Result::as_deref), times);
        Ok((ended?, times))
    }

    /// Like [`call`](Self::call), for a call by an attempt of a task. The commit is also refused unless the task's
    /// record still names `attempt` (J2).
    async fn call_for_attempt(
        self: Arc<Self>,
        run: Run,
        timing: Option<u64>,
        outcome_id: OutcomeId,
        attempt: AttemptId,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let watch = self.watches.open(&run.lease, &run.object, attempt, None)?;
        let current = watch.current(&run.lease, deadline).await?;

        // The commit may fail because the attempt was replaced. So read the record again after a failure: the repeat of
        // the call then learns that the attempt has ended.
        self.call(run, timing, outcome_id, Some(current), deadline).await.inspect_err(|_| watch.reread())
    }

    fn note_end(&self, lease: &Lease, object: &ObjectId, attempt: AttemptId, remainder: Remainder) -> Answer {
        self.watches.end(lease, object, attempt, remainder);
        self.waits.wake_output(object, attempt.task);
        Answer::Heard
    }

    /// Checks `draft`, and turns it into the effects of a commit. Their marker is a receipt, by which the commit
    /// can be looked up if it gets no answer.
    pub fn effects_of(&self, draft: Draft) -> Result<Effects, Error> {
        // The margin keeps the receipt long enough even if the database's clock is set forward.
        let receipt_kept_ms = (self.storage.timeout() + CLOCK_MARGIN).as_millis().try_into().unwrap_or(i64::MAX);
        Ok(Effects { receipt_kept_ms, ..draft.into_effects(self.storage.now_ms())? })
    }

    /// Notifies an object's waiting messages, running tasks and long polls of a commit. The commit is stored, or its
    /// outcome is unknown.
    pub fn note_commit(&self, commit: &Commit) {
        self.runs.withdraw_outdated(commit);
        self.watches.note_commit(commit);
        self.waits.wake(commit);
        if commit.erases {
            self.metrics.erase_errors(&commit.id);
        }
    }

    /// Waits for restores of the database, which take it back to an earlier state. After each, it makes every long poll
    /// and every watch read the database again.
    pub async fn wake_after_restores(self: Arc<Self>) {
        let mut restores = self.storage.restores();
        while restores.changed().await.is_ok() {
            self.waits.wake_all();
            self.watches.reread_all();
        }
    }
}

/// Turns the errors that another attempt can overcome into [`Error::Unreachable`], which the caller retries.
pub(crate) fn repeatable(error: Error) -> Error {
    let may_repeat = matches!(error, Error::NotMine(_) | Error::TurnCancelled(_) | Error::VersionConflict(_));
    if may_repeat { Error::Unreachable(error.to_string()) } else { error }
}

/// The error of a run whose runner has gone.
fn crashed() -> Error {
    Error::OutcomeUnknown("the owner's application ended, or lost its holder, before it answered".to_owned())
}
