//! One request as the retry policy sees it.

use super::Shared;
use super::post::{Destination, Part};
use crate::wire::{Answer, Query, Request, Response, Wants};
use futures::FutureExt;
use leasehold_gateway::direct::Course;
use leasehold_gateway::retry::{Call, Deadline, Repeat, Target, Unanswered};
use leasehold_gateway::router::Attempts as History;
use leasehold_gateway::router::policy::Outcome;
use leasehold_model::ShardId;
use leasehold_model::error::Refusal;
use leasehold_objects_storage::Error;
use leasehold_shards::Lease;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The owner refuses a waiting call this long before its deadline, so that the caller hears "not run".
const LONGEST_MARGIN: Duration = Duration::from_millis(250);
/// A call that finds no owner ends up to this long before its deadline.
const LONGEST_HEAD_START: Duration = Duration::from_secs(1);
/// A process that is dying still takes connections, so the one repeat waits for another owner, or this long.
const PAUSE_AFTER_BREAK: Duration = Duration::from_secs(1);
/// How long a refused proof is tried again. Caller and owner both read a new secret within that time.
const SECRET_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Attempts<'a> {
    client: &'a Arc<Shared>,
    key: &'a str,
    request: Request,
    /// Set once an attempt was to leave the process.
    course: Option<Course<'a>>,
    /// The lease of this process, if the last attempt stayed here.
    lease: Option<Lease>,
    /// The executor that the last attempt of a delivery went to.
    pub receiver: Option<String>,
    /// What the owner has said to the last attempt.
    refusal: Option<Error>,
    proof_refused_at: Option<Instant>,
    pub may_have_run: bool,
    /// How many attempts got no answer at all.
    breaks: u32,
}

pub(super) enum Way {
    Here,
    There(Destination),
}

impl<'a> Attempts<'a> {
    pub const fn new(client: &'a Arc<Shared>, key: &'a str, request: Request) -> Self {
        Self {
            client,
            key,
            request,
            course: None,
            lease: None,
            receiver: None,
            refusal: None,
            proof_refused_at: None,
            may_have_run: false,
            breaks: 0,
        }
    }

    /// What the caller gets.
    pub fn error(&mut self, ended: &Unanswered, timeout: Duration) -> Error {
        let (kind, key) = (&self.request.kind, &self.request.key);
        let cause = ended.last.words().unwrap_or_else(|| ended.attempts.to_string());
        match self.refusal.take() {
            Some(ended @ Error::AttemptEnded(_)) => ended,
            _ if self.may_have_run && matches!(self.request.wants, Wants::Operation(_) | Wants::Retry { .. }) => {
                Error::OutcomeUnknown(cause)
            }
            _ if self.may_have_run
                && !matches!(
                    self.request.wants,
                    Wants::Query(_) | Wants::Turn | Wants::WouldMigrate(_) | Wants::Statistics
                ) =>
            {
                Error::OutcomeUnknown(format!("{kind} {key:?}: the method may have run: {cause}"))
            }
            None if matches!(ended.last, Outcome::Refused(Refusal::Overloaded { .. })) => {
                Error::Overloaded(format!("{kind} {key:?}: {cause}"))
            }
            Some(Error::Unreachable(_) | Error::OutcomeUnknown(_)) | None => {
                let late = if ended.out_of_time { format!("not served within {timeout:?}: ") } else { String::new() };
                Error::Unreachable(format!("{kind} {key:?}: {late}{cause}"))
            }
            Some(Error::UnknownMethod(why)) if self.outlasts_older_owner() => Error::Unreachable(why),
            Some(refusal) => refusal,
        }
    }

    /// Whether only an outage has kept it from an answer.
    pub const fn may_succeed_later(&self) -> bool {
        use Error::{OutcomeUnknown, Overloaded, StoreUnavailable, Unreachable};
        !self.may_end_owners()
            && matches!(
                self.refusal,
                None | Some(Unreachable(_) | OutcomeUnknown(_) | StoreUnavailable(_) | Overloaded(_))
            )
    }

    /// A task's call is repeated while its owner says "unknown", but only once after no answer, like any other.
    const fn may_end_owners(&self) -> bool {
        self.breaks > 1 && matches!(self.request.wants, Wants::AttemptCall { .. })
    }

    fn outlasts_older_owner(&self) -> bool {
        matches!(self.request.wants, Wants::Emit(_) | Wants::Query(Query::Output(_)))
            || matches!(&self.request.wants, Wants::Query(query) if query.waits())
    }

    async fn ask(&mut self, way: Way, deadline: &Deadline) -> Result<Result<Answer, Error>, Outcome> {
        let remaining = deadline.remaining();
        let within = remaining - (remaining / 10).min(LONGEST_MARGIN);
        self.request.within_ms = within.as_millis().try_into().unwrap_or(u64::MAX);
        if let Wants::Call { is_repeat, .. } | Wants::AttemptCall { is_repeat, .. } = &mut self.request.wants {
            *is_repeat = self.may_have_run;
        }
        let Way::There(to) = way else {
            let owner = self.client.local.as_ref().expect("only an executor has a lease");
            let late = || Outcome::Unknown(format!("it has not ended within {:?}", deadline.within()));
            return deadline.limit(pin!(owner.execute(self.request.clone()))).await.ok_or_else(late);
        };
        let key = match deadline.limit(pin!(self.client.secret.key(self.proof_refused_at.is_some()))).await {
            Some(Ok(key)) => key,
            Some(Err(error)) => return Ok(Err(error)),
            None => return Err(Outcome::Unreachable("the secret could not be read in time".to_owned())),
        };
        let (client, request, part) = (self.client, &self.request, Part::of(&self.request));
        let is_first = !self.may_have_run && self.proof_refused_at.is_none();
        let exchange = async {
            let response = match is_first.then(|| client.bundle(&to, &key, request, &part)).flatten() {
                Some(response) => response.await?,
                // The last try must not meet a pooled connection that the executor is just closing.
                None => client.post(&to, &key, !self.may_have_run, &[&part]).await.remove(0)?,
            };
            let Some(number) = response.later else { return Ok(response) };
            let collect = Part::of(&Request { wants: Wants::Collect(number), ..request.clone() });
            // The request has arrived, so a refusal of this one proves nothing. The bundle's response says "unknown".
            match client.post(&to, &key, true, &[&collect]).await.remove(0) {
                Ok(collected) if collected.answers.is_some() => Ok(collected),
                Ok(_) => Ok(response),
                // The owner may be dying, so the repeat must wait as after any other break.
                Err(lost) => Err(Outcome::Unknown(lost.words().unwrap_or_else(|| "no answer came".to_owned()))),
            }
        };
        let Response { with, answers, .. } = match (&to, &mut self.course) {
            (Destination::Executor(chosen), Some(course)) => {
                course.attempt((chosen, deadline), &part.is_sent, exchange).boxed().await?
            }
            _ => deadline
                .limit(exchange.boxed())
                .await
                .ok_or_else(|| Outcome::Unknown("no answer came".to_owned()))??,
        };
        // J7: an owner of 0.1.3 cannot read a task's call, which waits for one that can.
        let must_wait = answers.is_none() && matches!(request.wants, Wants::AttemptCall { .. });
        Ok(match with.map_err(|refusal| Error::from_code(&refusal.code, refusal.message)) {
            Err(Error::UnknownMethod(why)) if must_wait => Err(Error::Unreachable(why)),
            answer => answer,
        })
    }
}

impl Call for Attempts<'_> {
    type Way = Way;
    type Answer = Answer;

    /// F2: a call that kills its owner must not go on to kill them all.
    fn repeats_after_unknown(&self) -> u32 {
        match self.request.wants {
            Wants::Call { .. } | Wants::WouldMigrate(_) | Wants::Statistics => 1,
            // A second deletion could remove what a turn has stored after the first.
            Wants::Delivery(_) | Wants::Collect(_) | Wants::Operation(_) | Wants::Retry { .. } => 0,
            Wants::Query(_)
            | Wants::Turn
            | Wants::MethodTime(_)
            | Wants::Emit(_)
            | Wants::AttemptCall { .. }
            | Wants::Heartbeat(_)
            | Wants::AttemptEnd { .. } => u32::MAX,
        }
    }

    /// By default a gateway waits as long for the request that makes this call. It must still hear "not run".
    fn head_start(&self, deadline: &Deadline) -> Duration {
        (deadline.within() / 30).min(LONGEST_HEAD_START)
    }

    fn locate(&mut self) -> (Target, Result<Way, Outcome>) {
        (self.lease, self.refusal) = (self.client.local.as_ref().and_then(|owner| owner.lease(self.key)), None);
        let is_delivery = matches!(self.request.wants, Wants::Delivery(_));
        if let Some(lease) = &self.lease {
            self.receiver = self.client.local.as_ref().filter(|_| is_delivery).map(|it| it.shards.name().to_owned());
            return (Target { shard: Some(ShardId(lease.shard())), owner: None, may_burst: true }, Ok(Way::Here));
        }
        let Some(direct) = self.client.direct() else {
            let unassigned = || Outcome::Unreachable("the test has not assigned its shard".to_owned());
            let to =
                self.client.test_network.get().map(|network| Destination::Test(Arc::clone(network), self.key.into()));
            return (Target::default(), to.map(Way::There).ok_or_else(unassigned));
        };
        // A shard that is leaving can still be read.
        let takes_leaving = matches!(
            self.request.wants,
            Wants::Call { holds: true, .. }
                | Wants::Query(_)
                | Wants::Turn
                | Wants::Heartbeat(_)
                | Wants::AttemptEnd { .. }
        );
        let (target, chosen) = self.course.get_or_insert_with(|| direct.course(self.key, takes_leaving)).locate();
        self.receiver = target.owner.as_ref().filter(|_| is_delivery).map(|it| it.name.to_string());
        (target, chosen.map(Destination::Executor).map(Way::There))
    }

    async fn attempt(&mut self, way: Way, deadline: &Deadline) -> Result<Answer, Outcome> {
        self.ask(way, deadline).await?.map_err(|refusal| {
            let (why, is_unknown) = (refusal.to_string(), matches!(refusal, Error::OutcomeUnknown(_)));
            self.refusal = Some(refusal);
            if is_unknown { Outcome::Unknown(why) } else { Outcome::Unreachable(why) }
        })
    }

    fn repeat(&mut self, outcome: &Outcome, history: &History, _: Duration) -> Repeat {
        self.may_have_run |= history.may_have_run;
        let is_broken = self.refusal.is_none() && outcome.may_have_run();
        self.breaks += u32::from(is_broken);
        // U5: the whole service is stopping, and its server would wait for this call until it is killed.
        if self.course.as_ref().is_some_and(Course::finds_nobody)
            && self.client.local.as_ref().is_some_and(|it| it.has_left())
        {
            return Repeat::Never;
        }
        let helps = match &self.refusal {
            _ if self.may_end_owners() => false,
            None => !matches!(outcome, Outcome::Refused(Refusal::ShardParked { .. } | Refusal::UnknownMethod { .. })),
            Some(Error::Unreachable(_) | Error::OutcomeUnknown(_)) => true,
            Some(Error::BadSecret(_)) => {
                self.proof_refused_at.get_or_insert_with(Instant::now).elapsed() < SECRET_PATIENCE
            }
            Some(Error::UnknownMethod(_)) => self.outlasts_older_owner(),
            // Only an owner that has looked the id up can turn "unknown" into an answer.
            Some(Error::StoreUnavailable(_) | Error::Overloaded(_)) => self.may_have_run,
            Some(_) => false,
        };
        if let (true, None, Some(course)) = (helps, &self.lease, &self.course) {
            course.refresh();
        }
        if helps { Repeat::After(if is_broken { PAUSE_AFTER_BREAK } else { Duration::ZERO }) } else { Repeat::Never }
    }

    fn rerouted(&self) -> impl Future<Output = ()> {
        match (&self.lease, &self.course) {
            (Some(lease), _) => lease.over().map(drop).boxed(),
            (None, Some(course)) => course.rerouted().boxed(),
            (None, None) => std::future::pending().boxed(),
        }
    }
}
