//! Takes calls, messages and reads to the owner of their object, from any process.
//!
//! The client finds the owner with the gateway's routing table, and repeats a request with the gateway's retry policy.
//! A request for a key of this process goes straight to the local [`Owner`]. Any other is signed, and posted to the
//! owner's reserved path. A *worker* is a process that has a client, and holds no shards.

mod attempts;
mod bundles;
mod deliveries;
mod early;
mod imports;
mod local;
mod network;
mod post;
mod tasks;
mod timing;

pub(crate) use deliveries::Undelivered;
pub use network::{Posted, TestNetwork};

use crate::local::Tried;
use crate::metrics::{
    EndCounts, LastError, LiveStatus, LiveSummary, MethodStatistics, Metrics, Room, RoomSelection, Subject,
};
use crate::owner::Owner;
use crate::secret::{Secret, SecretSource};
use crate::tables::RowsVerdict;
use crate::wire::{Answer, LONG_POLL, Operation, Query, Request, RunningTurn, Wants};
use attempts::Attempts;
use bundles::Bundles;
use early::EarlyCalls;
use futures::future::{BoxFuture, join_all, try_join_all};
use leasehold_actors::extension::Reach;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_gateway::direct::Direct;
use leasehold_gateway::retry::{Deadline, Retrier};
use leasehold_gateway::router::{RouterSettings, WITHIN_MOST};
use leasehold_model::message::RoutingTable;
use leasehold_model::routing::shard_of_key;
use leasehold_model::{ExecutorId, ShardCount};
use leasehold_objects_storage::tables::TableName;
use leasehold_objects_storage::{Error, ObjectId, Routine, limits};
use leasehold_rpc::managers::Managers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use timing::{Timing, note_outage, read_for_task};
use tokio::time::Instant;

/// The most calls and reads that may be under way in one process. Long polls have a separate limit of the same size.
const MAX_CALLS: usize = 4096;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A call of a method.
#[derive(Debug, Clone)]
pub struct Call {
    /// The object.
    pub to: ObjectId,
    /// The method's name.
    pub method: Arc<str>,
    /// A JSON array, as text.
    pub args: Arc<str>,
    /// The caller's id for the request. The outcome is kept under it for a day, and a repeat gets that outcome.
    pub idempotency_key: Option<Arc<str>>,
    /// 1 ms to 1 h.
    pub timeout: Duration,
    /// Whether the caller is itself running in a shard. A hand-over of that shard must then wait until this call ends.
    pub holds: bool,
    /// Whether an alarm or a task makes the call. Those have their own rules for crashes, so no hold applies to it.
    pub is_background: bool,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
    /// The first attempt, if the application has made it by itself.
    pub tried: Option<Box<Tried>>,
}

/// Sends requests to the owners of objects. Clones share their connections and limits.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    /// The owner in this process. `None` in a worker.
    local: Option<Arc<Owner>>,
    /// How to reach the cluster. `None` in a testkit.
    reach: Option<Reach>,
    /// The routes to other executors. They are made at the first request that leaves the process, since they keep
    /// watching the routing table.
    direct: OnceLock<Direct>,
    test_network: OnceLock<Arc<dyn TestNetwork>>,
    secret: Arc<Secret>,
    bundles: Bundles,
    early: EarlyCalls,
    /// Each sort of request has a retrier with limits of its own, so that none can crowd another out.
    calls: Retrier,
    polls: Retrier,
    task_calls: Retrier,
    heartbeats: Retrier,
    method_times: Retrier,
    metrics: Metrics,
}

impl Shared {
    fn direct(&self) -> Option<&Direct> {
        let Reach { cluster, managers: (dialer, managers), gateways, services } = self.reach.as_ref()?;
        let managers = || Managers::dial(dialer.clone(), managers);
        Some(self.direct.get_or_init(|| Direct::new(cluster.clone(), managers(), gateways.clone(), services.clone())))
    }
}

impl Client {
    pub(crate) fn new(local: Option<Arc<Owner>>, reach: Option<Reach>, secret: Arc<Secret>, metrics: Metrics) -> Self {
        // An owner delays its answer to a long poll on purpose, so a long wait does not mean that the owner is
        // unhealthy.
        let silent = |most| RouterSettings { calls_most: most, waiting_most: most, ..RouterSettings::default() };

        Self(Arc::new(Shared {
            local,
            reach,
            direct: OnceLock::new(),
            test_network: OnceLock::new(),
            secret,
            bundles: Bundles::default(),
            early: EarlyCalls::default(),
            calls: Retrier::new("calls", &RouterSettings::with_calls(MAX_CALLS)),
            polls: Retrier::new("followed and watched objects", &silent(MAX_CALLS)),
            heartbeats: Retrier::new("running tasks", &silent(crate::tasks::MAX_ATTEMPTS)),
            task_calls: Retrier::new("calls of tasks", &RouterSettings::with_calls(MAX_CALLS)),
            method_times: Retrier::new("slow calls of tasks", &silent(MAX_CALLS)),
            metrics,
        }))
    }

    /// For a test: reaches the keys of other executors through `network`.
    ///
    /// # Panics
    /// At the second call.
    pub fn set_test_network(&self, network: Arc<dyn TestNetwork>) {
        assert!(self.0.test_network.set(network).is_ok(), "a client has one network");
    }

    /// Makes the client of a process that holds no shards. It reads the secret now. If the database is unavailable, the
    /// first call reads it.
    ///
    /// # Errors
    /// The source of the secret is wrong.
    pub async fn for_worker(mut reach: Reach, secret: SecretSource) -> Result<Self, Error> {
        let database = match &secret {
            SecretSource::Store(settings) => Some((settings.url().to_owned(), reach.cluster.clone())),
            SecretSource::File(_) | SecretSource::Given(_) => None,
        };
        reach.managers.0 = reach.managers.0.to_units(crate::plain_text_check(database));

        let secret = Arc::new(Secret::of_worker(secret, reach.cluster.to_string()));
        match secret.key(false).await {
            Ok(_) => {}
            Err(Error::StoreUnavailable(why)) => tracing::warn!(why, "the secret is not known yet"),
            Err(error) => return Err(error),
        }
        Ok(Self::new(None, Some(reach), secret, Metrics::default()))
    }

    /// Runs a method once, and returns the text of its [`Outcome`](crate::Outcome).
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if the method may have run, and [`Error::ResultErased`] if it has. After any other
    /// error, it has not run, and never will.
    pub async fn call(&self, call: Call) -> Result<Arc<str>, Error> {
        let Call { to, method, args, idempotency_key, timeout, holds, is_background, trace, tried } = call;
        let began = tried.as_ref().map_or_else(Instant::now, |it| it.run.called);
        limits::check_call(&to, &method, &args, trace.as_deref())?;
        limits::check_keys(&to, idempotency_key.as_deref())?;
        let timeout = checked(timeout)?;

        // There is a current stopwatch only if a task makes the call.
        let stopwatch = Stopwatch::current();
        let is_background = is_background || stopwatch.is_some();
        let wants = Wants::Call { method, args, idempotency_key, is_repeat: false, holds, is_background, trace };
        let answer = if let Some(tried) = tried {
            Box::pin(self.take_over(to, wants, *tried)).await
        } else if let Some(timing) = stopwatch.as_ref().map(Timing::begin) {
            let request = Request { timing: Some(timing.number), ..Request::new(to.clone(), wants, timeout) };
            Box::pin(timing.measure(self, &to, self.run(&self.0.calls, request, timeout))).await
        } else {
            self.send(&self.0.calls, to, wants, timeout).await
        };
        let outcome = answer.and_then(outcome_in).inspect_err(|error| note_outage(stopwatch.as_ref(), error));

        self.count_call(began, outcome.as_ref().err());
        outcome
    }

    /// Counts a call that has ended: with an outcome, or with `error`.
    pub(crate) fn count_call(&self, began: Instant, error: Option<&Error>) {
        let label = match error {
            None => "answered",
            Some(Error::OutcomeUnknown(_)) => "unknown",
            Some(_) => "not_run",
        };
        self.0.metrics.calls.get_or_create(&[("outcome", label)]).inc();
        self.0.metrics.call_time.observe(began.elapsed().as_secs_f64());
    }

    /// Reads an object at its owner. A long poll, which waits for a change, may take 20 s longer than `timeout`.
    ///
    /// # Errors
    /// The query is invalid, or no owner has answered it.
    pub async fn query(&self, object: ObjectId, query: Query, timeout: Duration) -> Result<Answer, Error> {
        limits::check_keys(&object, None)?;
        if query.waits() {
            return self.send(&self.0.polls, object, Wants::Query(query), checked(timeout)? + LONG_POLL).await;
        }
        read_for_task(self.send(&self.0.calls, object, Wants::Query(query), checked(timeout)?)).await
    }

    /// The first `limit` keys of `kind` after `after`, in byte order. A worker asks any executor.
    ///
    /// # Errors
    /// A field is wrong, or the database or the executors were away.
    pub async fn keys(
        &self,
        kind: Arc<str>,
        after: Option<Arc<str>>,
        limit: u32,
        timeout: Duration,
    ) -> Result<Vec<Arc<str>>, Error> {
        /// How many executors are asked. During a rollout, some may be of a release that cannot list keys.
        const TRIES: u32 = 32;
        limits::check_listing(&kind, after.as_deref(), limit)?;
        let deadline = Instant::now() + checked(timeout)?;
        if let Some(owner) = &self.0.local {
            return read_for_task(owner.storage.keys(&kind, after.as_deref(), limit, deadline)).await;
        }

        // A random key selects an executor.
        let mut tries = 1;
        loop {
            let any = ObjectId { kind: kind.clone(), key: rand::random::<u32>().to_string().into() };
            let wants = Wants::Query(Query::Keys { after: after.clone(), limit });
            match read_for_task(self.send(&self.0.calls, any, wants, deadline - Instant::now())).await {
                Err(Error::UnknownMethod(_)) if tries < TRIES => tries += 1,
                Err(error) => return Err(error),
                Ok(Answer::Keys(keys)) => return Ok(keys),
                Ok(_) => return Err(mixed_up()),
            }
        }
    }

    /// Has the owner of `object` carry out `operation`. Returns whether the row, the alarm or the message was there.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if it may have been carried out, wholly or in part. After any other error, nothing has
    /// changed.
    pub async fn operate(&self, object: ObjectId, operation: Operation, timeout: Duration) -> Result<bool, Error> {
        limits::check_keys(&object, None)?;
        let answer = self.send(&self.0.calls, object, Wants::Operation(operation), checked(timeout)?).await?;
        if let Answer::Operated(was_there) = answer { Ok(was_there) } else { Err(mixed_up()) }
    }

    /// Has the owner of `object` compare its rows in the derived `table` with its state. With `fills`, the owner also
    /// corrects them. An object that is not stored has no rows.
    ///
    /// # Errors
    /// [`Error::UnknownMethod`] if the owner's release lacks the table. The call may be repeated after any error.
    pub async fn check_rows(
        &self,
        object: ObjectId,
        table: TableName,
        fills: bool,
        timeout: Duration,
    ) -> Result<RowsVerdict, Error> {
        limits::check_keys(&object, None)?;
        let answer = self.send(&self.0.calls, object, Wants::Rows { table, fills }, checked(timeout)?).await?;
        if let Answer::Rows(verdict) = answer { Ok(verdict) } else { Err(mixed_up()) }
    }

    /// Asks each owner in `table` to retry the work of `routine` that is failing, or that the circuit breaker holds
    /// back. Returns whether there was any such work.
    ///
    /// # Errors
    /// An owner has not confirmed it. It may be repeated.
    pub async fn retry(&self, table: &RoutingTable, routine: &Routine, timeout: Duration) -> Result<bool, Error> {
        let keys = key_of_each_owner(table);
        let timeout = checked(timeout)?;
        if keys.is_empty() {
            return Err(Error::Unreachable("no executor has a shard".to_owned()));
        }

        // The first round ends the pause of the circuit breaker at every owner. Only then are the failing messages sent
        // again, so that no receiver still holds them. Alarms have no messages.
        let rounds: &[bool] = if routine.method.is_some() { &[false, true] } else { &[false] };
        let mut has_any = false;
        for &messages in rounds {
            let ask = |key: &Arc<str>| {
                let to = ObjectId { kind: routine.kind.clone(), key: key.clone() };
                self.send(&self.0.calls, to, Wants::Retry { method: routine.method.clone(), messages }, timeout)
            };
            let answers = try_join_all(keys.values().map(ask)).await?;
            has_any |= answers.iter().any(|it| matches!(it, Answer::Operated(true)));
        }
        Ok(has_any)
    }

    /// Has the owner run `method` on `object`, behind its callers. Returns `false` if the object is not stored, and the
    /// method has therefore not run.
    ///
    /// # Errors
    /// The method has failed or rejected. After [`Error::OutcomeUnknown`] it may have taken effect.
    pub async fn migrate_by(
        &self,
        object: ObjectId,
        method: Arc<str>,
        args: Arc<str>,
        timeout: Duration,
    ) -> Result<bool, Error> {
        limits::check_call(&object, &method, &args, None)?;
        let answer = self.send(&self.0.calls, object, Wants::MigrateBy { method, args }, checked(timeout)?).await?;
        crate::outcome::has_run(&outcome_in(answer)?)
    }

    /// Asks each owner in `table` which of the JSON `states` of `kind` need a migration. An owner that lacks the kind
    /// gives `None`.
    ///
    /// # Errors
    /// An owner has not answered. [`Error::InvalidState`] has the decoder's message for a state that no turn could read.
    pub async fn would_migrate(
        &self,
        table: &RoutingTable,
        kind: &str,
        states: Arc<[String]>,
        timeout: Duration,
    ) -> Result<Vec<Option<Vec<bool>>>, Error> {
        let timeout = checked(timeout)?;
        let ask = async |key| {
            let to = ObjectId { kind: kind.into(), key };
            let wants = Wants::WouldMigrate(Arc::clone(&states));
            match self.send(&self.0.calls, to, wants, timeout).await {
                Err(Error::UnknownMethod(_)) => Ok(None),
                answer => crate::outcome::of_migration(&outcome_in(answer?)?).map(Some),
            }
        };
        try_join_all(key_of_each_owner(table).into_values().map(&ask)).await
    }

    /// Asks each owner in `table` for the statistics of its methods.
    pub async fn method_statistics(
        &self,
        table: &RoutingTable,
        timeout: Duration,
    ) -> BTreeMap<ExecutorId, Result<Vec<MethodStatistics>, Error>> {
        let read = |answer| if let Answer::Statistics(from, methods) = answer { Some((from, methods)) } else { None };
        self.ask_each_owner(table, Wants::Statistics, timeout, read).await
    }

    /// Asks each owner in `table` how the user's code has ended there in the last ten minutes.
    pub async fn recent_ends(
        &self,
        table: &RoutingTable,
        timeout: Duration,
    ) -> BTreeMap<ExecutorId, Result<Vec<(Subject, EndCounts)>, Error>> {
        let read = |answer| {
            let Answer::Ends(from, ends) = answer else { return None };
            Some((from, ends.into_iter().map(|(name, counts)| (name.into(), counts)).collect()))
        };
        self.ask_each_owner(table, Wants::Ends, timeout, read).await
    }

    /// Asks each owner in `table` for its last errors of `subject`.
    pub async fn last_errors(
        &self,
        table: &RoutingTable,
        subject: Subject,
        timeout: Duration,
    ) -> BTreeMap<ExecutorId, Result<Vec<LastError>, Error>> {
        let read = |answer| if let Answer::LastErrors(from, errors) = answer { Some((from, errors)) } else { None };
        self.ask_each_owner(table, Wants::LastErrors(subject.into()), timeout, read).await
    }

    /// Asks each owner in `table` for its live objects. An owner that reports neither those nor its blocks gives
    /// [`Error::UnknownMethod`].
    pub async fn live_summaries(
        &self,
        table: &RoutingTable,
        timeout: Duration,
    ) -> BTreeMap<ExecutorId, Result<LiveSummary, Error>> {
        let read = |answer| if let Answer::LiveSummary(from, live) = answer { Some((from, live)) } else { None };
        self.ask_each_owner(table, Wants::LiveSummary, timeout, read).await
    }

    /// Asks each owner in `table` for the selected ones of its live objects. An owner of 0.1.7 gives
    /// [`Error::UnknownMethod`].
    pub async fn rooms(
        &self,
        table: &RoutingTable,
        selection: RoomSelection,
        timeout: Duration,
    ) -> BTreeMap<ExecutorId, Result<Vec<Room>, Error>> {
        let read = |answer| if let Answer::Rooms(from, rooms) = answer { Some((from, rooms)) } else { None };
        self.ask_each_owner(table, Wants::Rooms(selection), timeout, read).await
    }

    /// Asks each owner in `table` about its own process. `read` takes an answer apart into the executor that has given
    /// it and its content.
    async fn ask_each_owner<T>(
        &self,
        table: &RoutingTable,
        wants: Wants,
        timeout: Duration,
        read: fn(Answer) -> Option<(ExecutorId, T)>,
    ) -> BTreeMap<ExecutorId, Result<T, Error>> {
        let keys = key_of_each_owner(table);
        let ask = |(owner, key)| self.ask_owner(owner, key, wants.clone(), timeout, read);
        let answers = join_all(keys.clone().into_iter().map(ask)).await;
        keys.into_keys().zip(answers).collect()
    }

    async fn ask_owner<T>(
        &self,
        owner: ExecutorId,
        key: Arc<str>,
        wants: Wants,
        timeout: Duration,
        read: fn(Answer) -> Option<(ExecutorId, T)>,
    ) -> Result<T, Error> {
        let to = ObjectId { kind: "statistics".into(), key };
        let answer = match self.send(&self.0.calls, to, wants, checked(timeout)?).await {
            // The original text names the key, which means nothing to the operator: it only selects the executor.
            Err(Error::Unreachable(_)) => return Err(Error::Unreachable(format!("no answer within {timeout:?}"))),
            answer => answer?,
        };
        let (executor, content) = read(answer).ok_or_else(mixed_up)?;

        // If the shard has moved, another executor has answered, whose figures would then count twice.
        if executor != owner {
            return Err(Error::Unreachable("its shard has moved".to_owned()));
        }
        Ok(content)
    }

    /// Asks the owner of `object` which turn is running on it. Only a long turn is reported: for a shorter one, the
    /// result is `None`.
    ///
    /// # Errors
    /// No owner has answered.
    pub async fn running_turn(&self, object: ObjectId, timeout: Duration) -> Result<Option<RunningTurn>, Error> {
        limits::check_keys(&object, None)?;
        let answer = self.send(&self.0.calls, object, Wants::Turn, checked(timeout)?).await?;
        if let Answer::Turn(turn) = answer { Ok(turn) } else { Err(mixed_up()) }
    }

    /// Asks the owner of `object` for its connections, and why its last instance has ended. That loads nothing.
    ///
    /// # Errors
    /// No owner has answered. [`Error::UnknownMethod`] if the owner does not report its live objects.
    pub async fn live_status(&self, object: ObjectId, timeout: Duration) -> Result<LiveStatus, Error> {
        limits::check_keys(&object, None)?;
        let answer = self.send(&self.0.calls, object, Wants::LiveStatus, checked(timeout)?).await?;
        if let Answer::LiveStatus(status) = answer { Ok(status) } else { Err(mixed_up()) }
    }

    /// Sends a new request. While this process waits for its unit to admit it, [`EarlyCalls`] watches the request.
    fn send<'a>(
        &'a self,
        retrier: &'a Retrier,
        to: ObjectId,
        wants: Wants,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Answer, Error>> {
        let answer = self.run(retrier, Request::new(to, wants, timeout), timeout);
        match (&self.0.local, &self.0.reach) {
            (Some(owner), Some(reach)) if owner.shards.awaiting_admission().is_some() => {
                Box::pin(self.0.early.watch(&owner.shards, &reach.services, answer, timeout))
            }
            _ => answer,
        }
    }

    /// Repeats `request` until it is answered or given up. The future is boxed, because otherwise the types of its
    /// callers' futures would be too deep for the compiler.
    fn run<'a>(
        &'a self,
        retrier: &'a Retrier,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let key = request.key.clone();
            let mut attempts = Attempts::new(&self.0, &key, request);
            let answer = retrier.run(&mut attempts, &Deadline::after(timeout)).await;
            answer.map_err(|unanswered| attempts.error(&unanswered, timeout))
        })
    }
}

/// One key for each executor that owns a shard. Requests are routed by key, so these keys reach every owner. Real
/// objects are unlikely to have them.
fn key_of_each_owner(table: &RoutingTable) -> BTreeMap<ExecutorId, Arc<str>> {
    /// How many keys are tried for each shard of the cluster. That makes it very unlikely that an owner is missed.
    const TRIES: u32 = 32;
    let mut keys = BTreeMap::new();
    let Ok(count) = ShardCount::new(u32::try_from(table.routes.len()).unwrap_or(0)) else { return keys };
    let owners = BTreeSet::from_iter(count.shards().filter_map(|shard| Some(table.owner(shard)?.0.executor)));

    let mut candidates = (0..TRIES * count.get()).map(|number| format!("#owner-{number}"));
    while keys.len() < owners.len()
        && let Some(key) = candidates.next()
    {
        if let Some((owner, _)) = table.owner(shard_of_key(&key, count)) {
            keys.insert(owner.executor, key.into());
        }
    }
    keys
}

fn outcome_in(answer: Answer) -> Result<Arc<str>, Error> {
    if let Answer::Outcome(outcome) = answer { Ok(outcome) } else { Err(mixed_up()) }
}

/// The error for an answer of the wrong sort.
fn mixed_up() -> Error {
    Error::OutcomeUnknown("the owner has answered another request".to_owned())
}

fn checked(timeout: Duration) -> Result<Duration, Error> {
    if !(Duration::from_millis(1)..=WITHIN_MOST).contains(&timeout) {
        return Err(Error::InvalidField(format!("timeout: {timeout:?}; expected 1 ms to 1 h")));
    }
    Ok(timeout)
}
