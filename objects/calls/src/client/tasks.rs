//! The requests that a running attempt of a task sends to the owner of its object: calls, output, heartbeats and its
//! end.
//!
//! A task must not fail only because its owner or the database was unavailable. So unlike other requests, its calls and
//! its output wait through an outage of any length.

use super::attempts::Attempts;
use super::timing::Timing;
use super::{Client, outcome_in};
use crate::wire::{Answer, AttemptId, CLOCK_MARGIN, Emit, Remainder, Request, Wants};
use futures::future::BoxFuture;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_gateway::direct::KeptConnection;
use leasehold_gateway::retry::Deadline;
use leasehold_model::backoff::jittered;
use leasehold_objects_storage::{Error, ObjectId, limits};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// During an outage, a call is repeated in rounds, each with this timeout. A method that takes longer than a round may
/// run again, so a round should be long. But two rounds must fit into the time for which the call's id is valid.
const ROUND: Duration = Duration::from_secs(140);
/// The pause between two rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// Items that have had no answer for this long are sent again.
const EMIT_WITHIN: Duration = Duration::from_secs(30);
const REPORT_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// Runs a method once, however long its owner or the database is unavailable. Returns `None` if the method may have
    /// run, and the call cannot be repeated safely because its id is about to expire.
    pub(crate) fn call_for_attempt<'a>(
        &'a self,
        object: &'a ObjectId,
        attempt: AttemptId,
        stopwatch: &'a Stopwatch,
        method: Arc<str>,
        args: Arc<str>,
        trace: Option<Arc<str>>,
    ) -> BoxFuture<'a, Option<Result<Arc<str>, Error>>> {
        Box::pin(async move {
            if let Err(invalid) = limits::check_call(object, &method, &args, trace.as_deref()) {
                return Some(Err(invalid));
            }

            let wants = Wants::AttemptCall { attempt, method, args, is_repeat: false, trace };
            let timing = Timing::begin(stopwatch);
            let call = self.call_in_rounds(object, wants, timing.number);
            match timing.measure(self, object, call).await {
                Ok(answer) => Some(outcome_in(answer)),
                Err(Some(error)) => Some(Err(error)),
                Err(None) => None,
            }
        })
    }

    /// Repeats a call through an outage. Fails with `None` if it may have run, and its id is about to expire.
    async fn call_in_rounds(&self, object: &ObjectId, wants: Wants, timing: u64) -> Result<Answer, Option<Error>> {
        let with_new_id = || {
            let request = Request { timing: Some(timing), ..Request::new(object.clone(), wants.clone(), ROUND) };
            (Attempts::new(&self.0, &object.key, request), Instant::now())
        };

        let (mut attempts, mut began) = with_new_id();
        while began.elapsed() < CLOCK_MARGIN / 2 {
            match self.0.task_calls.run(&mut attempts, &Deadline::after(ROUND)).await {
                Ok(answer) => return Ok(answer),
                Err(ended) if !attempts.may_succeed_later() => return Err(Some(attempts.error(&ended, ROUND))),
                Err(_) => sleep(jittered(ROUND_PAUSE, rand::random())).await,
            }

            // A call that has certainly not run can take a new id, and so wait for ever.
            if !attempts.may_have_run {
                (attempts, began) = with_new_id();
            }
        }
        Err(None)
    }

    /// Stores items of an output, however long the owner or the database is away.
    pub(crate) async fn emit(&self, object: &ObjectId, emit: Emit) -> Result<(), Error> {
        use Error::{OutcomeUnknown, Overloaded, StoreUnavailable, Unreachable};
        loop {
            let request = Request::new(object.clone(), Wants::Emit(emit.clone()), EMIT_WITHIN);
            match self.run(&self.0.task_calls, request, EMIT_WITHIN).await {
                Err(Unreachable(why) | OutcomeUnknown(why) | StoreUnavailable(why) | Overloaded(why)) => {
                    tracing::debug!(id = emit.attempt.task, why, "the output of a task waits");
                    sleep(jittered(ROUND_PAUSE, rand::random())).await;
                }
                answer => return answer.map(drop),
            }
        }
    }

    /// Tells the owner that the attempt is running. The owner delays its answer for a while, but fails at once with
    /// [`Error::AttemptEnded`] if the attempt is cancelled or replaced.
    pub(crate) fn heartbeat<'a>(
        &'a self,
        object: &'a ObjectId,
        attempt: AttemptId,
        connection: &'a KeptConnection,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let request = Request::new(object.clone(), Wants::Heartbeat(attempt), timeout);
            let mut attempts = Attempts::new(&self.0, &object.key, request);
            attempts.connection = Some(connection);

            let answer = self.0.heartbeats.run(&mut attempts, &Deadline::after(timeout)).await;
            answer.map(drop).map_err(|unanswered| attempts.error(&unanswered, timeout))
        })
    }

    /// Tells the owner that the attempt has ended, and that its end is stored. Does nothing if no executor is left.
    pub(crate) async fn report_end(
        &self,
        object: &ObjectId,
        attempt: AttemptId,
        remainder: Remainder,
    ) -> Result<(), Error> {
        if self.finds_nobody(&object.key) {
            return Ok(());
        }
        self.send(&self.0.heartbeats, object.clone(), Wants::AttemptEnd { attempt, remainder }, REPORT_WITHIN)
            .await
            .map(drop)
    }

    /// Whether no shard of the cluster has an owner.
    pub(crate) fn finds_no_routes(&self, key: &str) -> bool {
        let Some(direct) = self.0.direct() else { return false };
        let mut course = direct.course(key, true);
        course.locate().1.is_err() && course.finds_no_routes()
    }

    /// Whether there is no executor that could own `key`.
    pub(crate) fn finds_nobody(&self, key: &str) -> bool {
        if self.0.local.as_ref().is_some_and(|owner| owner.lease(key).is_some()) {
            return false;
        }
        let Some(direct) = self.0.direct() else { return self.0.test_network.get().is_none() };
        let mut course = direct.course(key, true);
        course.locate().1.is_err() && course.finds_nobody()
    }
}
