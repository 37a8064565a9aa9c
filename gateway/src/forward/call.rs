//! The attempts of one forwarded request. [`Forwarded`] implements [`Call`], so that the retry policy can drive them.
//!
//! The caller reads the text of the last outcome, and must not learn names or addresses of the private network from it.
//! So these texts say only what kind of thing went wrong. The [`Visit`] keeps the whole cause for the operator's log.

use super::access_log::Visit;
use super::overload::Ticket;
use super::replay::Replay;
use super::{Forwarder, Port};
use crate::direct::Reuse;
use crate::direct::hop::{Destination, Way};
use crate::direct::owners::Owners;
use crate::direct::verdict::{self, Verdict};
use crate::retry::{Call, Deadline, Repeat, Target};
use crate::router::Attempts;
use crate::router::policy::Outcome;
use axum::http::{HeaderValue, Method, Response, StatusCode};
use leasehold_model::error::{Barrier, CallError, Refusal};
use leasehold_model::host_verdict::FailedCall;
use leasehold_model::message::Owner;
use leasehold_model::{ExecutorId, ShardId};
use leasehold_rpc::middleware::{IDEMPOTENCY_KEY, MEMBER, REPEAT};
use leasehold_rpc::tunnel::Body;
use std::borrow::Cow;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// How often executors without a shard may refuse a request that has no key. After that, the request is sent without
/// `Expect`, so that they accept it. See `note_refusal_for_no_shard`.
const REFUSALS_FOR_NO_SHARD: u32 = 2;

pub(super) struct Forwarded<'a> {
    forwarder: &'a Forwarder,
    port: Port,
    key: Option<&'a str>,
    request: Replay<'a>,
    /// Limits an attempt once the request has been sent. Until then, the retry policy's deadline applies.
    answer_deadline: &'a Deadline,
    visit: &'a mut Visit,
    shard: Option<ShardId>,
    /// The executor that was chosen for the last attempt.
    owner: Option<ExecutorId>,
    /// The last executor that lapsed or crashed during an attempt, and when that was noticed.
    failed: Option<(ExecutorId, Instant)>,
    /// Whether an earlier attempt may have run.
    may_have_run: bool,
    refusals_for_no_shard: u32,
}

/// What is forwarded, and how long its answer may take.
pub(super) struct Order<'a> {
    pub(super) port: Port,
    pub(super) key: Option<&'a str>,
    pub(super) request: Replay<'a>,
    pub(super) answer_deadline: &'a Deadline,
}

impl<'a> Forwarded<'a> {
    pub(super) fn new(forwarder: &'a Forwarder, order: Order<'a>, visit: &'a mut Visit) -> Self {
        let Order { port, key, request, answer_deadline } = order;
        Self {
            forwarder,
            port,
            key,
            request,
            answer_deadline,
            visit,
            shard: None,
            owner: None,
            failed: None,
            may_have_run: false,
            refusals_for_no_shard: 0,
        }
    }

    const fn only_reads(&self) -> bool {
        matches!(self.request.head.method, Method::GET | Method::HEAD)
    }

    fn owners(&self) -> Option<Owners> {
        let (routing, _) = self.forwarder.router.routing()?;
        Owners::new(routing, self.forwarder.hops.reaches_addresses() && self.port == Port::Http)
    }

    fn destination(&mut self, owners: &Owners) -> Result<Destination, CallError> {
        let tried = self.owner.take();
        let owner = match self.shard {
            Some(shard) => Cow::Borrowed(owners.of(shard)?),
            None => self.executor_without_key(owners, tried)?,
        };

        self.owner = Some(owner.executor);
        owners.destination(&self.forwarder.router, &owner, self.failed).map_err(|error| self.conceal(error))
    }

    /// Chooses the executor for a request without a key. In a unit (`shard-manager up` or `dev`), the first attempt
    /// goes to the unit's own executor. Later attempts go there only if no other is found, since the unit may not know
    /// yet that its executor has failed.
    fn executor_without_key<'o>(
        &self,
        owners: &'o Owners,
        tried: Option<ExecutorId>,
    ) -> Result<Cow<'o, Owner>, CallError> {
        let own = || self.forwarder.unit.as_ref().and_then(|unit| (unit.executor)()).map(Cow::Owned);
        if tried.is_none()
            && let Some(own) = own()
        {
            return Ok(own);
        }

        match owners.any(&self.forwarder.retrier.places, tried) {
            Ok(any) => Ok(Cow::Borrowed(any)),
            Err(nobody) => own().ok_or(nobody),
        }
    }

    /// Keeps the text of a failed connection for the log, and returns the same outcome without it.
    fn conceal(&mut self, error: CallError) -> CallError {
        let (cause, concealed) = match error {
            CallError::Refused(_) => return error,
            // The caller still learns that credentials or a certificate were refused. docs/reference/errors.md promises
            // that, so that an operator knows what to change.
            CallError::Unreachable(cause) => {
                let why = match cause.barrier {
                    Barrier::GatewayCredentials => return CallError::Unreachable(cause),
                    Barrier::Certificate => "the gateway's log says which certificate, and why",
                    Barrier::Connection => "no connection to the executor",
                };
                (cause.why, CallError::stopped_by(cause.barrier, why))
            }
            CallError::Unknown(cause) => (cause, CallError::Unknown("the connection to the executor broke".to_owned())),
        };
        self.visit.cause = Some(cause);
        concealed
    }

    /// Waits for the request's turn and finds a way to `to`, and sends nothing of the request. Gives up if the shard gets
    /// another owner meanwhile.
    async fn open(&self, to: &Destination, ticket: &mut Ticket<'_>) -> Result<Way<'a>, CallError> {
        // A request is repeated only once after an unknown outcome. That repeat must not risk an idle connection that
        // the service is just closing.
        let reuse = if self.may_have_run { Reuse::Never } else { Reuse::Pooled };
        let open = async {
            ticket.admitted().await;
            self.forwarder.hops.open(to, reuse).await
        };
        tokio::select! {
            biased;
            way = open => way,
            () = async { Box::pin(self.rerouted()).await } => {
                Err(CallError::unreachable(format!("{} lost the shard before it was reached", to.owner.name)))
            }
        }
    }

    /// Connects and sends the request. Returns `None` if the time is up. Sets `sent` before the first byte can be sent.
    async fn send(
        &mut self,
        to: &Destination,
        deadline: &Deadline,
        sent: &mut bool,
    ) -> Option<Result<Response<Body>, CallError>> {
        let mut ticket = Ticket::take(to, self.forwarder.probe_dialer.as_ref());
        let way = deadline.limit(pin!(self.open(to, &mut ticket))).await?;

        let answer = match way {
            Ok(way) => {
                let mut request = self.request.request();
                request.headers_mut().insert(MEMBER, to.host.member.clone());
                if self.may_have_run && !self.only_reads() {
                    request.headers_mut().insert(REPEAT, HeaderValue::from_static("1"));
                }
                self.forwarder.hops.security().prove(&mut request);
                *sent = true;
                self.answer_deadline.limit(pin!(self.forwarder.hops.send(to, way, request))).await?
            }
            Err(error) => Err(error),
        };
        ticket.end();
        Some(answer)
    }

    /// The outcome of an attempt that was cut off, because its time was up or its executor failed.
    fn cut_off(&mut self, to: &Destination, deadline: &Deadline, sent: bool) -> Outcome {
        let why = if to.has_failed() {
            self.failed = Some((to.owner.executor, Instant::now()));
            "the executor lapsed or crashed before it answered".to_owned()
        } else {
            let within = if sent { self.answer_deadline.within() } else { deadline.within() };
            format!("the executor did not answer within {within:?}")
        };
        if sent { Outcome::Unknown(why) } else { Outcome::unreachable(why) }
    }

    /// Counts a refusal by an executor that has no shard, and stops provoking such refusals after a few.
    ///
    /// The handler of a request without a key may create a key, and needs a shard for that. So an executor that has no
    /// shard refuses such a request if it has `Expect`, and the gateway tries another executor. But in an outage no
    /// executor has a shard, and most of these requests need none. Leaving out `Expect` lets them through.
    fn note_refusal_for_no_shard(&mut self) {
        self.refusals_for_no_shard += 1;
        if self.key.is_none() && self.refusals_for_no_shard >= REFUSALS_FOR_NO_SHARD {
            self.request.hide_expect();
        }
    }

    /// Records whether an attempt has reached its executor, for the reports to the leader. `ended` is `None` if
    /// the attempt was cut off.
    fn note_reachability(&self, to: &Destination, ended: Option<&Result<Response<Body>, CallError>>, began: Instant) {
        let host = &to.host;
        match (ended, self.shard) {
            (Some(Ok(answer)), shard) if verdict::of(answer, to, shard) == Some(Verdict::Stranger) => {
                host.note_failed_call(FailedCall::NotConnected("another member answers at its address"));
            }
            (Some(Ok(answer)), _) => {
                host.note_answered_call();
                if host.is_author_of(answer.headers()) {
                    host.note_heard();
                }
            }
            // A caller that shortens its deadline says nothing about a host that passes its probes.
            (None, Some(shard)) if self.answer_deadline.within() >= self.forwarder.answer_time => {
                host.note_failed_call(FailedCall::Hung(shard, began.elapsed()));
            }
            (None, Some(shard)) => host.note_failed_call(FailedCall::TimedOut(shard, began.elapsed())),
            // A broken tunnel needs no report, because the leader knows of it already.
            _ if to.has_tunnel => {}
            (Some(Err(CallError::Unreachable(why))), _) => host.note_failed_call(FailedCall::NotConnected(&why.why)),
            (Some(Err(CallError::Unknown(why))), Some(shard)) => host.note_failed_call(FailedCall::Broken(shard, why)),
            (Some(Err(_)) | None, _) => {}
        }
    }
}

impl Call for Forwarded<'_> {
    type Way = Destination;
    type Answer = (Response<Body>, Destination);

    /// At most one repeat, so that a request that crashes its owner does not go on to crash every executor.
    fn repeats_after_unknown(&self) -> u32 {
        let is_safe_to_repeat = self.only_reads() || self.request.head.headers.contains_key(IDEMPOTENCY_KEY);
        u32::from(is_safe_to_repeat)
    }

    fn locate(&mut self) -> (Target, Result<Destination, Outcome>) {
        let Some(owners) = self.owners() else {
            let why = self.forwarder.router.not_ready().unwrap_or("the gateway has no routing table yet");
            return (Target::default(), Err(Outcome::unreachable(why)));
        };

        self.shard = self.key.map(|key| owners.shard_of(key));
        self.visit.shard = self.shard;
        let to = self.destination(&owners);

        let owner = to.as_ref().ok().map(|to| to.owner.clone());
        let target = Target { shard: self.shard, owner, may_burst: owners.routing.table.owners.len() == 1 };
        (target, to.map_err(Into::into))
    }

    async fn attempt(&mut self, to: Destination, deadline: &Deadline) -> Result<Self::Answer, Outcome> {
        self.visit.attempted(&to.owner);
        let began = Instant::now();
        let mut sent = false;
        let ended = tokio::select! {
            biased;
            ended = self.send(&to, deadline, &mut sent) => ended,
            () = to.failed() => None,
        };
        self.note_reachability(&to, ended.as_ref(), began);

        let response = match ended {
            Some(Ok(response)) => response,
            Some(Err(error)) => return Err(self.conceal(error).into()),
            None => return Err(self.cut_off(&to, deadline, sent)),
        };
        if response.status() == StatusCode::EXPECTATION_FAILED && self.request.stop_expecting() {
            return Err(Outcome::unreachable("the service does not know `Expect: 100-continue`"));
        }
        // Another gateway's refusal must not hide that an earlier attempt may have run.
        if self.may_have_run && Forwarder::is_own_error(&response) {
            return Err(Outcome::unreachable(format!("the executor's gateway answered {}", response.status())));
        }

        let Some(verdict) = verdict::of(&response, &to, self.shard) else { return Ok((response, to)) };
        match verdict {
            // Sending the request again cannot mend this, whatever its method.
            Verdict::RefusedAnotherShard => self.request.forbid_repeats(),
            Verdict::NoShard => self.note_refusal_for_no_shard(),
            Verdict::Stranger | Verdict::Refused(_) | Verdict::Unknown => {}
        }
        Err(Box::pin(verdict.explain(response, self.shard)).await)
    }

    fn repeat(&mut self, outcome: &Outcome, attempts: &Attempts, _: Duration) -> Repeat {
        self.may_have_run = attempts.may_have_run;

        let is_temporary = |refusal: &Refusal| {
            use Refusal::{HandoffInProgress, ShardUnassigned, ShardingNotReady};
            matches!(refusal, HandoffInProgress { .. } | ShardUnassigned { .. } | ShardingNotReady { .. })
        };
        let is_refused_for_good = matches!(outcome, Outcome::Refused(refusal) if !is_temporary(refusal));
        if is_refused_for_good || !self.request.rewind() {
            return Repeat::Never;
        }
        if !self.forwarder.waits_for_owners.load(Ordering::Relaxed) {
            return Repeat::TooLate;
        }

        self.forwarder.router.refresh();
        Repeat::After(Duration::ZERO)
    }

    async fn rerouted(&self) {
        let mut tables = self.forwarder.router.subscribe();
        let has_new_owner = |owners: Owners| match self.key {
            Some(key) => owners.of(owners.shard_of(key)).is_ok_and(|owner| Some(owner.executor) != self.owner),
            None => false,
        };
        while !self.owners().is_some_and(has_new_owner) {
            tables.changed().await.expect("the sender lives as long as the router");
        }
    }
}
