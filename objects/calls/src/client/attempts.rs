//! Makes the attempts of one request, until an owner answers or the request must be given up.
//!
//! The gateway's retry loop drives [`Attempts`] through the [`Call`] trait. For each attempt, the loop has it locate
//! the owner, send the request, and decide whether to repeat it. A *break* is an attempt that may have reached the
//! owner and got no answer at all. The request may then have run, and may even have crashed the owner.

use super::Shared;
use super::post::{Destination, Part};
use crate::wire::{Answer, Request, Response, Wants, margin};
use futures::FutureExt;
use leasehold_gateway::direct::{Course, KeptConnection, Reuse};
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

/// A call that finds no owner gives up before its deadline, by this much at most. See `head_start` for the reason.
const LONGEST_HEAD_START: Duration = Duration::from_secs(1);
/// The pause after a break. It ends early if the key gets another owner. A call is repeated only once after a break,
/// and a dying process still accepts connections. Without the pause, that one repeat would go to the dying process.
const PAUSE_AFTER_BREAK: Duration = Duration::from_secs(1);
/// For how long a request is repeated after its proof was refused. Caller and owner both read a new secret within that
/// time.
const SECRET_PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Attempts<'a> {
    client: &'a Arc<Shared>,
    key: &'a str,
    request: Request,
    /// The route to other executors. It is set by the first attempt that cannot stay in this process.
    course: Option<Course<'a>>,
    /// The connection that the sender keeps for such requests. Without one, the pool is used.
    pub connection: Option<&'a KeptConnection>,
    /// The error of a first attempt that the application has made by itself.
    pub tried: Option<Error>,
    /// The lease of this process, if the last attempt stayed here.
    lease: Option<Lease>,
    /// The executor that the last attempt of a delivery went to.
    pub receiver: Option<String>,
    /// The error with which the owner has answered the last attempt.
    refusal: Option<Error>,
    proof_refused_at: Option<Instant>,
    pub may_have_run: bool,
    /// How many attempts may have reached an owner, and got no answer at all.
    breaks: u32,
}

/// Where an attempt goes: to the owner in this process, or to another process.
pub(super) enum Way {
    Here,
    There(Destination),
    /// The application has made this attempt already, and it has ended with this error.
    Tried(Error),
}

impl<'a> Attempts<'a> {
    pub const fn new(client: &'a Arc<Shared>, key: &'a str, request: Request) -> Self {
        Self {
            client,
            key,
            request,
            course: None,
            connection: None,
            tried: None,
            lease: None,
            receiver: None,
            refusal: None,
            proof_refused_at: None,
            may_have_run: false,
            breaks: 0,
        }
    }

    /// The error for the caller, once the retry loop has given up.
    pub fn error(&mut self, ended: &Unanswered, timeout: Duration) -> Error {
        let Request { kind, key, wants, .. } = &self.request;
        let cause = ended.last.words().unwrap_or_else(|| ended.attempts.to_string());
        let refusal = self.refusal.take();
        if let Some(certain @ (Error::AttemptEnded(_) | Error::ResultErased(_))) = refusal {
            return certain;
        }

        // If an attempt may have changed something, a later refusal does not prove that the request has not run.
        let only_reads = matches!(
            wants,
            Wants::Query(_)
                | Wants::Turn
                | Wants::WouldMigrate(_)
                | Wants::Statistics
                | Wants::Ends
                | Wants::LastErrors(_)
                | Wants::LiveSummary
                | Wants::Rooms(_)
                | Wants::LiveStatus
        );
        if self.may_have_run && !only_reads {
            if matches!(wants, Wants::Operation(_) | Wants::Stage(_) | Wants::Import(_) | Wants::Retry { .. }) {
                return Error::OutcomeUnknown(cause);
            }
            return Error::OutcomeUnknown(format!("{kind} {key:?}: the method may have run: {cause}"));
        }

        match refusal {
            None if matches!(ended.last, Outcome::Refused(Refusal::Overloaded { .. })) => {
                Error::Overloaded(format!("{kind} {key:?}: {cause}"))
            }
            Some(Error::Unreachable(_) | Error::OutcomeUnknown(_)) | None => {
                let late = if ended.out_of_time { format!("not served within {timeout:?}: ") } else { String::new() };
                Error::Unreachable(format!("{kind} {key:?}: {late}{cause}"))
            }
            Some(refusal) => refusal,
        }
    }

    /// Whether only an outage or an overload has kept the request from being answered.
    pub const fn may_succeed_later(&self) -> bool {
        use Error::{OutcomeUnknown, Overloaded, StoreUnavailable, Unreachable};
        !self.may_crash_owners()
            && matches!(
                self.refusal,
                None | Some(Unreachable(_) | OutcomeUnknown(_) | StoreUnavailable(_) | Overloaded(_))
            )
    }

    /// Whether this is a task's call that has had two breaks, and so may be crashing its owners.
    ///
    /// A task's call is repeated without limit while owners answer that its outcome is unknown. After a break it is
    /// repeated only once, like any other call.
    const fn may_crash_owners(&self) -> bool {
        self.breaks > 1 && matches!(self.request.wants, Wants::AttemptCall { .. })
    }

    /// Makes one attempt. The outer error means that no answer came. The inner error is the owner's refusal.
    async fn ask(&mut self, way: Way, deadline: &Deadline) -> Result<Result<Answer, Error>, Outcome> {
        let remaining = deadline.remaining();
        let within = remaining - margin(remaining);
        self.request.within_ms = within.as_millis().try_into().unwrap_or(u64::MAX);
        if let Wants::Call { is_repeat, .. } | Wants::AttemptCall { is_repeat, .. } = &mut self.request.wants {
            *is_repeat = self.may_have_run;
        }

        match way {
            Way::Here => {
                let owner = self.client.local.as_ref().expect("only an executor has a lease");
                let late = || Outcome::Unknown(format!("it has not ended within {:?}", deadline.within()));
                deadline.limit(pin!(owner.execute(self.request.clone()))).await.ok_or_else(late)
            }
            Way::There(to) => self.ask_other_process(to, deadline).await,
            Way::Tried(refusal) => Ok(Err(refusal)),
        }
    }

    async fn ask_other_process(
        &mut self,
        to: Destination,
        deadline: &Deadline,
    ) -> Result<Result<Answer, Error>, Outcome> {
        let key = match deadline.limit(pin!(self.client.secret.key(self.proof_refused_at.is_some()))).await {
            Some(Ok(key)) => key,
            Some(Err(error)) => return Ok(Err(error)),
            None => return Err(Outcome::unreachable("the secret could not be read in time")),
        };

        let client = self.client;
        let request = &self.request;
        let part = Part::of(request);
        let may_bundle = !self.may_have_run && self.proof_refused_at.is_none();
        let reuse = match self.connection {
            Some(connection) => Reuse::Kept(connection),
            // A call is repeated only once after a break. That repeat must not get a pooled connection that is just
            // being closed.
            None if self.may_have_run => Reuse::Never,
            None => Reuse::Pooled,
        };

        let exchange = async {
            let bundled = if may_bundle { client.bundle(&to, &key, request, &part) } else { None };
            let response = match bundled {
                Some(response) => response.await?,
                None => client.post(&to, &key, reuse, &[&part]).await.remove(0)?,
            };

            // In a bundle, the owner replaces a slow or large response with a placeholder, whose outcome is "unknown".
            // In that case, fetch the real response.
            let Some(number) = response.later else { return Ok(response) };
            let collect = Part::of(&Request { wants: Wants::Collect(number), ..request.clone() });
            match client.post(&to, &key, Reuse::Pooled, &[&collect]).await.remove(0) {
                Ok(collected) if collected.answers.is_some() => Ok(collected),
                // Only the fetch was refused. The request itself has arrived, so its outcome stays unknown.
                Ok(_) => Ok(response),
                // The owner may be dying, so the repeat must wait as after any other break.
                Err(lost) => Err(Outcome::Unknown(lost.words().unwrap_or_else(|| "no answer came".to_owned()))),
            }
        };
        let Response { with, .. } = match (&to, &mut self.course) {
            (Destination::Executor(chosen), Some(course)) => {
                let response = course.attempt((chosen, deadline), &part.is_sent, exchange).boxed().await;
                if response.is_err()
                    && let Some(owner) = &client.local
                {
                    owner.shards.report_failed_call(chosen.address());
                }
                response?
            }
            _ => deadline
                .limit(exchange.boxed())
                .await
                .ok_or_else(|| Outcome::Unknown("no answer came".to_owned()))??,
        };

        Ok(with.map_err(Error::from))
    }
}

impl Call for Attempts<'_> {
    type Way = Way;
    type Answer = Answer;

    /// How often the request is repeated after attempts that may have run. A call is repeated once, so that a call
    /// which crashes its owner cannot crash every executor in turn.
    fn repeats_after_unknown(&self) -> u32 {
        match self.request.wants {
            Wants::Call { .. }
            | Wants::WouldMigrate(_)
            | Wants::Rows { .. }
            | Wants::Stage(_)
            | Wants::Statistics
            | Wants::Ends
            | Wants::LastErrors(_)
            | Wants::Rooms(_)
            | Wants::LiveSummary => 1,
            // These are never repeated. A second deletion, for example, could remove what a turn has stored after the
            // first.
            Wants::Delivery(_)
            | Wants::Collect(_)
            | Wants::Operation(_)
            | Wants::Import(_)
            | Wants::MigrateBy { .. }
            | Wants::Retry { .. } => 0,
            Wants::Query(_)
            | Wants::Turn
            | Wants::LiveStatus
            | Wants::MethodTime(_)
            | Wants::Emit(_)
            | Wants::AttemptCall { .. }
            | Wants::Heartbeat(_)
            | Wants::AttemptEnd { .. } => u32::MAX,
        }
    }

    /// How long before its deadline a call gives up if it finds no owner.
    ///
    /// The call is often made while serving an HTTP request that came through a gateway. By default, the gateway's
    /// timeout equals the call's. The call gives up first, so that the gateway still learns that it has not run.
    fn head_start(&self, deadline: &Deadline) -> Duration {
        (deadline.within() / 30).min(LONGEST_HEAD_START)
    }

    fn locate(&mut self) -> (Target, Result<Way, Outcome>) {
        self.lease = self.client.local.as_ref().and_then(|owner| owner.lease(self.key));
        self.refusal = None;
        if let Some(refusal) = self.tried.take() {
            return (Target { may_burst: true, ..Target::default() }, Ok(Way::Tried(refusal)));
        }

        let is_delivery = matches!(self.request.wants, Wants::Delivery(_));

        if let Some(lease) = &self.lease {
            if is_delivery {
                self.receiver = self.client.local.as_ref().map(|it| it.shards.name().to_owned());
            }
            return (Target { shard: Some(ShardId(lease.shard())), owner: None, may_burst: true }, Ok(Way::Here));
        }

        // Only a testkit has no routing table.
        let Some(direct) = self.client.direct() else {
            let unassigned = || Outcome::unreachable("the test has not assigned its shard");
            let to =
                self.client.test_network.get().map(|network| Destination::Test(Arc::clone(network), self.key.into()));
            return (Target::default(), to.map(Way::There).ok_or_else(unassigned));
        };

        // These requests may still go to the owner of a shard that is being handed over.
        let takes_leaving = matches!(
            self.request.wants,
            Wants::Call { holds: true, .. }
                | Wants::Query(_)
                | Wants::Turn
                | Wants::Heartbeat(_)
                | Wants::AttemptEnd { .. }
        );
        let (target, chosen) = self.course.get_or_insert_with(|| direct.course(self.key, takes_leaving)).locate();
        if is_delivery {
            self.receiver = target.owner.as_ref().map(|it| it.name.to_string());
        }
        (target, chosen.map(Destination::Executor).map(Way::There))
    }

    async fn attempt(&mut self, way: Way, deadline: &Deadline) -> Result<Answer, Outcome> {
        let began = Instant::now();
        self.ask(way, deadline).await?.map_err(|refusal| {
            // An owner whose clock is ahead refuses a call that still has time. So the repeat does not rely on clocks.
            if began.elapsed() < Duration::from_millis(self.request.within_ms) {
                self.request.begin_by = None;
            }

            let why = refusal.to_string();
            let is_unknown = matches!(refusal, Error::OutcomeUnknown(_));
            self.refusal = Some(refusal);
            if is_unknown { Outcome::Unknown(why) } else { Outcome::unreachable(why) }
        })
    }

    fn repeat(&mut self, outcome: &Outcome, history: &History, _: Duration) -> Repeat {
        // The message may be gone by now, so the next receiver must read it.
        self.request.copy = None;

        self.may_have_run |= history.may_have_run;
        let is_broken = self.refusal.is_none() && outcome.may_have_run();
        self.breaks += u32::from(is_broken);

        // This process has left and no other executor remains, so the whole service is stopping. A repeated call would
        // keep the application's server from stopping until it is killed.
        if self.course.as_ref().is_some_and(Course::finds_nobody)
            && self.client.local.as_ref().is_some_and(|it| it.has_left())
        {
            return Repeat::Never;
        }
        if self.may_crash_owners() {
            return Repeat::Never;
        }

        let repeat_helps = match &self.refusal {
            None => !matches!(outcome, Outcome::Refused(Refusal::ShardParked { .. } | Refusal::UnknownMethod { .. })),
            Some(Error::Unreachable(_) | Error::OutcomeUnknown(_)) => true,
            Some(Error::BadSecret(_)) => {
                self.proof_refused_at.get_or_insert_with(Instant::now).elapsed() < SECRET_PATIENCE
            }
            // If an earlier attempt may have run, keep asking: only an owner that looks the id up can say how it ended.
            Some(Error::StoreUnavailable(_) | Error::Overloaded(_)) => self.may_have_run,
            Some(_) => false,
        };
        if !repeat_helps {
            return Repeat::Never;
        }

        if self.lease.is_none()
            && let Some(course) = &self.course
        {
            course.refresh();
        }
        Repeat::After(if is_broken { PAUSE_AFTER_BREAK } else { Duration::ZERO })
    }

    fn rerouted(&self) -> impl Future<Output = ()> {
        match (&self.lease, &self.course) {
            (Some(lease), _) => lease.over().map(drop).boxed(),
            (None, Some(course)) => course.rerouted().boxed(),
            (None, None) => std::future::pending().boxed(),
        }
    }
}
