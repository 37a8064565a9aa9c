//! Takes calls, messages and reads to the owner of their object (M1, M2).

mod attempts;
mod network;

pub use network::{Posted, TestNetwork};

use crate::metrics::Metrics;
use crate::owner::Owner;
use crate::secret::{Secret, SecretSource};
use crate::wire::{Answer, LONG_POLL, Operation, Query, Request, RunningTurn, Wants};
use attempts::Attempts;
use futures::future::BoxFuture;
use leasehold_actors::extension::Reach;
use leasehold_gateway::forward::direct::Direct;
use leasehold_gateway::retry::{Deadline, Retrier};
use leasehold_gateway::router::{RouterSettings, WITHIN_MOST};
use leasehold_objects_storage::{Error, ObjectId, limits};
use leasehold_rpc::managers::Managers;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// Calls and reads under way in one process. It may have as many long polls beside them.
const MAX_CALLS: usize = 4096;
/// Deliveries under way in one process.
pub(crate) const MAX_DELIVERIES: usize = 512;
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
    /// Keeps its outcome for a day.
    pub idempotency_key: Option<Arc<str>>,
    /// 1 ms to 1 h.
    pub timeout: Duration,
    /// Whether its caller holds a shard, and so holds up a hand-over while it waits (M3).
    pub holds: bool,
    /// A W3C `traceparent`.
    pub trace: Option<Arc<str>>,
}

/// Clones share everything.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    /// `None` in a worker.
    local: Option<Arc<Owner>>,
    /// `None` in a testkit.
    reach: Option<Reach>,
    /// Made at the first request that leaves the process, since it watches the routing table.
    direct: OnceLock<Direct>,
    test_network: OnceLock<Arc<dyn TestNetwork>>,
    secret: Arc<Secret>,
    /// Each sort has places of its own, so that none can crowd another out.
    calls: Retrier,
    polls: Retrier,
    deliveries: Retrier,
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
        let retrier = |resource, most| Retrier::new(resource, &RouterSettings::with_calls(most));
        let (calls, deliveries) = (retrier("calls", MAX_CALLS), retrier("deliveries", MAX_DELIVERIES));
        // A long poll is silent by design, so that says nothing about its owner.
        let polls = RouterSettings { calls_most: MAX_CALLS, waiting_most: MAX_CALLS, ..RouterSettings::default() };
        let polls = Retrier::new("followed and watched objects", &polls);
        let (direct, test_network) = Default::default();
        Self(Arc::new(Shared { local, reach, direct, test_network, secret, calls, polls, deliveries, metrics }))
    }

    /// For a test: reaches the keys of other executors through `network`.
    ///
    /// # Panics
    /// At the second call.
    pub fn set_test_network(&self, network: Arc<dyn TestNetwork>) {
        assert!(self.0.test_network.set(network).is_ok(), "a client has one network");
    }

    /// For a process that holds no shards. It reads the secret now, and again at the first call if the database is away.
    ///
    /// # Errors
    /// The source of the secret is wrong.
    pub async fn for_worker(reach: Reach, secret: SecretSource) -> Result<Self, Error> {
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
    /// [`Error::OutcomeUnknown`] if it may have run. After any other, it has not, and never will.
    pub async fn call(&self, call: Call) -> Result<Arc<str>, Error> {
        let (Call { to, method, args, idempotency_key, timeout, holds, trace }, began) = (call, Instant::now());
        limits::check_call(&to, &method, &args, trace.as_deref())?;
        limits::check_keys(&to, idempotency_key.as_deref())?;
        let wants = Wants::Call { method, args, idempotency_key, is_repeat: false, holds, trace };
        let outcome = self.send(&self.0.calls, to, wants, checked(timeout)?).await.and_then(|answer| match answer {
            Answer::Outcome(outcome) => Ok(outcome),
            Answer::Delivered
            | Answer::State(_)
            | Answer::Entries(_)
            | Answer::Appended(_)
            | Answer::Operated(_)
            | Answer::Turn(_) => Err(mixed_up()),
        });
        let label = match &outcome {
            Ok(_) => "answered",
            Err(Error::OutcomeUnknown(_)) => "unknown",
            Err(_) => "not_run",
        };
        self.0.metrics.calls.get_or_create(&[("outcome", label)]).inc();
        self.0.metrics.call_time.observe(began.elapsed().as_secs_f64());
        outcome
    }

    /// Reads an object at its owner. A query that waits gets 20 s beyond `timeout`.
    ///
    /// # Errors
    /// The query is invalid, or no owner has answered it.
    pub async fn query(&self, object: ObjectId, query: Query, timeout: Duration) -> Result<Answer, Error> {
        limits::check_keys(&object, None)?;
        let (retrier, longer) =
            if query.waits() { (&self.0.polls, LONG_POLL) } else { (&self.0.calls, Duration::ZERO) };
        self.send(retrier, object, Wants::Query(query), checked(timeout)? + longer).await
    }

    /// Has the owner of `object` carry out `operation`. Returns whether the row, the alarm or the message was there.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] if it may have been carried out, wholly or in part. After any other, nothing has changed.
    pub async fn operate(&self, object: ObjectId, operation: Operation, timeout: Duration) -> Result<bool, Error> {
        limits::check_keys(&object, None)?;
        let answer = self.send(&self.0.calls, object, Wants::Operation(operation), checked(timeout)?).await?;
        if let Answer::Operated(was_there) = answer { Ok(was_there) } else { Err(mixed_up()) }
    }

    /// Asks the owner of `object` for the turn that has it, if that is a long one.
    ///
    /// # Errors
    /// No owner has answered.
    pub async fn running_turn(&self, object: ObjectId, timeout: Duration) -> Result<Option<RunningTurn>, Error> {
        limits::check_keys(&object, None)?;
        let answer = self.send(&self.0.calls, object, Wants::Turn, checked(timeout)?).await?;
        if let Answer::Turn(turn) = answer { Ok(turn) } else { Err(mixed_up()) }
    }

    /// Has the message `id` run by its receiver.
    pub(crate) async fn deliver(&self, to: ObjectId, id: i64) -> Result<(), Error> {
        self.send(&self.0.deliveries, to, Wants::Delivery(id), DELIVERY_TIMEOUT).await.map(drop)
    }

    /// Boxed, or the types of its callers' futures would be too deep for the compiler.
    fn send<'a>(
        &'a self,
        retrier: &'a Retrier,
        to: ObjectId,
        wants: Wants,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let mut attempts = Attempts::new(&self.0, &to.key, Request::new(to.clone(), wants, timeout));
            let answer = retrier.run(&mut attempts, &Deadline::after(timeout)).await;
            answer.map_err(|unanswered| attempts.error(&unanswered, timeout))
        })
    }
}

fn mixed_up() -> Error {
    Error::OutcomeUnknown("the owner has answered another request".to_owned())
}

fn checked(timeout: Duration) -> Result<Duration, Error> {
    let is_valid = (Duration::from_millis(1)..=WITHIN_MOST).contains(&timeout);
    is_valid
        .then_some(timeout)
        .ok_or_else(|| Error::InvalidField(format!("timeout: {timeout:?}; expected 1 ms to 1 h")))
}
