//! What an attempt of a task asks of the owner of its object.

use super::attempts::Attempts;
use super::timing::Timing;
use super::{Client, outcome_in};
use crate::wire::{Answer, AttemptId, CLOCK_MARGIN, Emit, Remainder, Request, Wants};
use futures::future::BoxFuture;
use leasehold_actors::stopwatch::Stopwatch;
use leasehold_gateway::retry::Deadline;
use leasehold_model::backoff::jittered;
use leasehold_objects_storage::{Error, ObjectId, limits};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A call that waits through an outage is made in rounds of this length, with a pause between them. A method that
/// outlasts a round may run again, so they are as long as the call's id allows for two.
const ROUND: Duration = Duration::from_secs(140);
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// Items that have had no answer for this long are sent again.
const EMIT_WITHIN: Duration = Duration::from_secs(30);
const REPORT_WITHIN: Duration = Duration::from_secs(5);

impl Client {
    /// Runs a method once, however long its owner or the database is away. `None` if it may have run, and its id is about to
    /// expire.
    pub(crate) fn call_for_attempt<'a>(
        &'a self,
        (object, attempt, stopwatch): (&'a ObjectId, AttemptId, &'a Stopwatch),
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
            timing.follow((self, object), call).await.map_or_else(|error| error.map(Err), |it| Some(outcome_in(it)))
        })
    }

    async fn call_in_rounds(&self, object: &ObjectId, wants: Wants, timing: u64) -> Result<Answer, Option<Error>> {
        let anew = || {
            let request = Request { timing: Some(timing), ..Request::new(object.clone(), wants.clone(), ROUND) };
            (Attempts::new(&self.0, &object.key, request), Instant::now())
        };
        let (mut attempts, mut began) = anew();
        while began.elapsed() < CLOCK_MARGIN / 2 {
            match self.0.task_calls.run(&mut attempts, &Deadline::after(ROUND)).await {
                Ok(answer) => return Ok(answer),
                Err(ended) if !attempts.may_succeed_later() => return Err(Some(attempts.error(&ended, ROUND))),
                Err(_) => sleep(jittered(ROUND_PAUSE, rand::random())).await,
            }
            if !attempts.may_have_run {
                (attempts, began) = anew();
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

    /// The owner holds it back for a while, unless the attempt has ended.
    pub(crate) async fn heartbeat(
        &self,
        (object, attempt): (&ObjectId, AttemptId),
        timeout: Duration,
    ) -> Result<(), Error> {
        self.send(&self.0.heartbeats, object.clone(), Wants::Heartbeat(attempt), timeout).await.map(drop)
    }

    pub(crate) async fn report_end(
        &self,
        (object, attempt): (&ObjectId, AttemptId),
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
        let course = self.0.direct().map(|direct| direct.course(key, true));
        course.is_some_and(|mut course| course.locate().1.is_err() && course.finds_no_routes())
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
