//! Carries out the requests for the objects of this process, whoever has sent them.

mod arguments;
mod bundles;
mod deliveries;
mod follow;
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
pub use operations::{MIGRATE_METHOD, WOULD_MIGRATE_METHOD};
pub use runs::{Run, Runner, Successor};
pub(crate) use watches::Watches;

use crate::metrics::{MethodMetrics, Metrics, RunTimes};
use crate::wire::{Answer, AttemptId, CLOCK_MARGIN, Remainder, Request, Wants};
use arguments::Arguments;
use bundles::Uncollected;
use deliveries::Delivery;
use futures::FutureExt;
use futures::future::BoxFuture;
use leasehold_actors::stopwatch::Stopwatches;
use leasehold_gateway::router::WITHIN_MOST;
use leasehold_objects_storage::{AnyShards, Commit, Draft, Error, ObjectId, Routine, Storage, limits};
use leasehold_persistence::objects::RESULTS_KEPT_MS;
use leasehold_persistence::objects::effects::{Effects, Expiry};
use leasehold_persistence::objects::operations::{CALL_PREFIX, ERASED_OUTCOME, KEYED_PREFIX};
use leasehold_shards::Lease;
use long_turns::LongTurns;
use runs::{Completion, Ended, Runs, Ticket};
use std::sync::Arc;
use std::time::Duration;
use timings::Timings;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use twins::Twins;
use waits::Waits;
use watches::Current;

/// Calls and messages that wait or run in one process.
const MAX_OPEN: usize = 16_384;
/// The part of its time in which a delivery must begin. The rest is for the answer, which passes a busy application.
const BEGIN_WITHIN: f64 = 0.8;
/// A delivery that has less time left has spent it on refusals, and not in a queue.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct Owner {
    pub storage: Arc<Storage>,
    pub watches: Arc<Watches>,
    pub shards: AnyShards,
    pub runs: Runs,
    pub arguments: Arguments,
    pub stopwatches: Arc<Stopwatches>,
    methods: Arc<MethodMetrics>,
    timings: Timings,
    twins: Twins,
    waits: Waits,
    long_turns: LongTurns,
    room: Arc<Semaphore>,
    room_for_successors: Semaphore,
    uncollected: Uncollected,
}

impl Owner {
    pub fn new(storage: &Arc<Storage>, shards: AnyShards, metrics: &Metrics) -> Self {
        let (waits, room) = (Waits::new(metrics.long_polls.clone()), Arc::new(Semaphore::new(MAX_OPEN)));
        let (runs, arguments, twins, long_turns, uncollected) = Default::default();
        let room_for_successors = Semaphore::new(deliveries::MAX_SUCCESSORS_AT_ONCE);
        Self {
            storage: Arc::clone(storage),
            watches: Arc::new(Watches::new(storage, &shards)),
            shards,
            runs,
            arguments,
            stopwatches: Stopwatches::new(storage.clock()),
            methods: Arc::clone(&metrics.methods),
            timings: Timings::default(),
            twins,
            waits,
            long_turns,
            room,
            room_for_successors,
            uncollected,
        }
    }

    /// Whether this process has left the cluster.
    pub fn has_left(&self) -> bool {
        tokio::task::unconstrained(self.shards.left()).now_or_never().is_some()
    }

    /// The lease of the shard of `key`, if this process has one. It may be loading or leaving.
    pub fn lease(&self, key: &str) -> Option<Lease> {
        self.shards.lease(self.shards.shard_of(key)).filter(|lease| !lease.valid_for().is_zero())
    }

    /// [`Error::Unreachable`] says "not here, or not now". A method goes on when this is dropped.
    pub async fn execute(self: &Arc<Self>, request: Request) -> Result<Answer, Error> {
        let (object, within) = (request.object(), Duration::from_millis(request.within_ms).min(WITHIN_MOST));
        let (deadline, Request { id, expires, wants, successors, sender_shard, timing, takes_evidence, .. }) =
            (Instant::now() + within, request);
        if matches!(wants, Wants::Collect(_)) {
            return Err(Error::OutcomeUnknown("the owner has not kept its response".to_owned()));
        }
        limits::check_keys(&object, None)?;
        let not_here =
            || Error::Unreachable(format!("the executor does not serve shard {}", self.shards.shard_of(&object.key)));
        let lease = self.lease(&object.key).ok_or_else(not_here)?;
        let is_leaving = tokio::task::unconstrained(lease.ending()).now_or_never().is_some();
        let own = Arc::clone(self);
        let answer = match wants {
            Wants::Query(query) => self.read(&lease, &object, &query, deadline).boxed().await,
            Wants::Collect(_) => unreachable!("it is answered above"),
            Wants::Turn => Ok(Answer::Turn(self.long_turns.of(&object, &lease))),
            Wants::Statistics => Ok(Answer::Statistics(self.shards.executor(), self.methods.statistics())),
            Wants::MethodTime(number) => Ok(Answer::MethodTime(self.timings.used(number))),
            Wants::Heartbeat(attempt) => {
                self.watches.heartbeat(&lease, &object, attempt, deadline).boxed().await.map(|()| Answer::Heard)
            }
            Wants::AttemptEnd { attempt, remainder } => Ok(self.note_end(&lease, &object, attempt, remainder)),
            Wants::Emit(emit) => self.detached(own.store_items(lease, object, emit, deadline).boxed()).await,
            Wants::Call { holds: false, .. } | Wants::AttemptCall { .. } | Wants::Delivery(_) | Wants::Operation(_)
                if is_leaving =>
            {
                Err(not_here())
            }
            Wants::Operation(operation) => {
                self.detached(async move { own.operate(lease, object, operation, deadline).await }.boxed()).await
            }
            Wants::Delivery(id) => {
                let deadline = Instant::now() + within.mul_f64(BEGIN_WITHIN);
                let delivery = Delivery { id, sender_shard, offered: successors.unwrap_or(0), takes_evidence };
                match self.detached(async move { own.deliver(lease, object, delivery, deadline).await }.boxed()).await {
                    // Waiting for its turn is not the message's failure.
                    Err(Error::Unreachable(why)) if within > SHORTEST_WAIT && Instant::now() >= deadline => {
                        Err(Error::Overloaded(why))
                    }
                    answer => answer,
                }
            }
            Wants::WouldMigrate(states) => self.would_migrate(lease, object, &states, deadline).boxed().await,
            Wants::Retry { method, messages } => {
                self.retry(Routine { kind: object.kind.clone(), method }, messages, deadline).boxed().await
            }
            Wants::Call { method, args, idempotency_key, is_repeat, holds, trace } => {
                limits::check_call(&object, &method, &args, trace.as_deref())?;
                // A caller's key may have been used by an attempt that this caller knows nothing of.
                let keep = is_repeat || idempotency_key.is_some();
                let (id, expiry) = match idempotency_key {
                    Some(key) => (format!("{KEYED_PREFIX}{method}:{key}"), Expiry::After(RESULTS_KEPT_MS)),
                    None => (format!("{CALL_PREFIX}{id}"), Expiry::At(expires)),
                };
                let run = Run { keep, holds, trace, ..Run::new(lease, object, method, args) };
                self.detached(async move { own.call((run, timing), (id.into(), expiry), None, deadline).await }.boxed())
                    .await
            }
            Wants::AttemptCall { attempt, method, args, is_repeat, trace } => {
                limits::check_call(&object, &method, &args, trace.as_deref())?;
                let run = Run { keep: is_repeat, trace, ..Run::new(lease, object, method, args) };
                let id = (format!("{CALL_PREFIX}{id}").into(), Expiry::At(expires));
                self.detached(own.call_for_attempt((run, timing), id, attempt, deadline).boxed()).await
            }
        };
        answer.map_err(repeatable)
    }

    /// Twins and crash marks must outlast a caller that leaves.
    async fn detached(&self, work: BoxFuture<'static, Result<Answer, Error>>) -> Result<Answer, Error> {
        let full = |_| Error::Overloaded(format!("{MAX_OPEN} calls and messages wait at the owner; try again"));
        let room = Arc::clone(&self.room).try_acquire_owned().map_err(full)?;
        let task = tokio::spawn(work.inspect(move |_| drop(room)));
        task.await.map_err(|why| Error::OutcomeUnknown(format!("the call did not finish: {why}")))?
    }

    /// M2: the commit stores the outcome under `id`, and is refused if that has one.
    async fn call(
        &self,
        (mut run, timing): (Run, Option<u64>),
        (id, expiry): (Arc<str>, Expiry),
        attempt: Option<Current>,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let timing = timing.filter(|_| self.runs.keeps_time()).map(|it| self.timings.open(it, &self.stopwatches));
        run.stopwatch = timing.as_ref().map(|it| it.stopwatch.clone());
        let (lease, object) = (&run.lease, &run.object);
        let twin = self.twins.enter(object, &id, deadline).await?;
        if (run.keep || twin.has_waited)
            && let Some(outcome) = self.storage.outcome(lease, object, &id, self.storage.deadline()).await?
        {
            if *outcome == *ERASED_OUTCOME {
                return Err(Error::OutcomeUnknown(
                    "an operator has deleted the object with the call's outcome".to_owned(),
                ));
            }
            self.arguments.compare(&self.storage, &run, &id).boxed().await?;
            return Ok(timings::answer(outcome, timing));
        }
        let ticket = self
            .runs
            .open(object, Completion::Call { arguments: arguments::record(&id, &run.args), id, expiry, attempt })?;
        let (ended, _) = self.run_counted(ticket, run, deadline).await?;
        ended.map(|outcome| timings::answer(outcome, timing))
    }

    /// Runs a method, and counts it in the metrics. It fails if the runner has gone.
    async fn run_counted(&self, ticket: Ticket<'_>, run: Run, deadline: Instant) -> Result<(Ended, RunTimes), Error> {
        let name = (run.object.kind.clone(), run.method.clone());
        let (ended, times) = ticket.run(run, deadline).await;
        let ended = ended.ok_or_else(crashed);
        self.methods.count(&name, ended.as_ref().and_then(Result::as_deref), times);
        Ok((ended?, times))
    }

    /// J2: the commit is also refused unless `attempt` is the recorded one.
    async fn call_for_attempt(
        self: Arc<Self>,
        (run, timing): (Run, Option<u64>),
        id: (Arc<str>, Expiry),
        attempt: AttemptId,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let watch = self.watches.open(&run.lease, &run.object, attempt, None)?;
        let current = watch.current(&run.lease, deadline).await?;
        // The commit may have found another record. If so, the repeat of the call hears that.
        self.call((run, timing), id, Some(current), deadline).await.inspect_err(|_| watch.doubt())
    }

    fn note_end(&self, lease: &Lease, object: &ObjectId, attempt: AttemptId, remainder: Remainder) -> Answer {
        self.watches.end(lease, object, attempt, remainder);
        self.waits.wake_output(object, attempt.task);
        Answer::Heard
    }

    /// Checks `draft`, and gives it a receipt.
    pub fn effects_of(&self, draft: Draft) -> Result<Effects, Error> {
        // The clock of a database may be set forward.
        let receipt_kept_ms = (self.storage.timeout() + CLOCK_MARGIN).as_millis().try_into().unwrap_or(i64::MAX);
        Ok(Effects { receipt_kept_ms, ..draft.into_effects(self.storage.now_ms())? })
    }

    /// `commit` is stored, or may be.
    pub fn note_commit(&self, commit: &Commit) {
        self.runs.withdraw_ended_timers(commit);
        self.watches.note_commit(commit);
        self.waits.wake(commit);
    }

    /// K12: has every long poll and every watch read again when the database has gone back.
    pub async fn wake_after_restores(self: Arc<Self>) {
        let mut restores = self.storage.restores();
        while restores.changed().await.is_ok() {
            self.waits.wake_all();
            self.watches.doubt_all();
        }
    }
}

/// Turns the errors that another try can mend into "not here, or not now".
fn repeatable(error: Error) -> Error {
    let may_repeat = matches!(error, Error::NotMine(_) | Error::TurnCancelled(_) | Error::VersionConflict(_));
    if may_repeat { Error::Unreachable(error.to_string()) } else { error }
}

fn crashed() -> Error {
    Error::OutcomeUnknown("the owner's application ended, or lost its holder, before it answered".to_owned())
}
