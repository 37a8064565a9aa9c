//! Makes an agent call a [`Call`], so that the retry policy can run it.
//!
//! Each attempt goes to the owner in the routing table, or follows a *hint*: the owner that the last `WRONG_OWNER`
//! refusal named. An attempt has a time limit of its own, so that a frozen owner cannot use up the whole deadline.

use super::Shared;
use super::error::{Attempts, RouterError, TUNNEL_FAILED};
use super::policy::{self, Facts, Next, Outcome};
use super::request::Request;
use super::table::{Located, Ownership};
use crate::retry::{Call, Deadline, Repeat, Target, Unanswered};
use futures::FutureExt;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::host_verdict::FailedCall;
use leasehold_model::message::{InvocationAnswer, Owner};
use leasehold_model::{ExecutorId, ShardId};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Tells a caller that stops waiting whether its call may have run. That is so while an attempt is under way, and after
/// an attempt whose outcome is unknown.
#[derive(Debug, Default)]
pub struct MayHaveRun(AtomicBool);

impl MayHaveRun {
    /// Whether the call may have run.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// Records whether a call may have run. Only the code that makes the attempts should call this.
pub fn set_may_have_run(doubt: &MayHaveRun, may_have_run: bool) {
    doubt.0.store(may_have_run, Ordering::Release);
}

/// One invocation or deletion, and what its attempts have shown so far.
pub(super) struct AgentCall<'r> {
    router: &'r Shared,
    request: Request,
    doubt: &'r MayHaveRun,
    shard: Option<ShardId>,
    /// Whom the last attempt asked.
    asked: Option<ExecutorId>,
    /// The owner and epoch that the table named when the last attempt began.
    by_table: Option<Ownership>,
    /// The owner that the last refusal named.
    hint: Option<Owner>,
    /// How many hints were followed since the last pause.
    hints: u32,
    pauses: u32,
    /// If the last attempt timed out: its executor, and how many attempts in a row have timed out there.
    slow: Option<(ExecutorId, u32)>,
    /// Whether the last attempt went through a tunnel.
    tunnelled: bool,
    /// Whether the last attempt ended while it waited for a quota. The call keeps its place in the quota's queue for a
    /// moment, so the next attempt follows at once.
    waits_for_quota: bool,
    /// How many attempts were sent and have got no answer.
    unanswered: u32,
}

impl<'r> AgentCall<'r> {
    pub(super) fn new(router: &'r Shared, request: Request, doubt: &'r MayHaveRun) -> Self {
        Self {
            router,
            request,
            doubt,
            shard: None,
            asked: None,
            by_table: None,
            hint: None,
            hints: 0,
            pauses: 0,
            slow: None,
            tunnelled: false,
            waits_for_quota: false,
            unanswered: 0,
        }
    }

    /// Whether an attempt may still reach an agent.
    pub(super) const fn has_unanswered_attempt(&self) -> bool {
        self.unanswered > 0
    }

    pub(super) async fn run(&mut self, mut within: Duration) -> Result<InvocationAnswer, RouterError> {
        if within.is_zero() {
            return Err(self.out_of_time(within, Attempts::default()));
        }

        let deadline = Deadline::after(within);
        let retrier = &self.router.retrier;
        let answer = retrier.run(self, &deadline).await;
        answer.map_err(|Unanswered { last, out_of_time, mut attempts }| {
            match (last, &mut attempts.last_heard) {
                (Outcome::Refused(refusal), _) if !out_of_time => return RouterError::Refused { refusal, attempts },
                (Outcome::Unknown(_), Some((reason, _))) if self.tunnelled => {
                    // The call ended before its deadline, so the error names the time that it really took.
                    *reason = TUNNEL_FAILED;
                    within = within.saturating_sub(deadline.remaining());
                }
                _ => {}
            }
            self.out_of_time(within, attempts)
        })
    }

    /// Chooses whom the next attempt asks: the executor that the request names, else a hint, else the table's owner.
    fn owner(&mut self, located: Option<Located>) -> Result<Owner, Outcome> {
        if let Some(owner) = self.hint.take() {
            return Ok(owner);
        }

        let no_table = || self.router.tables.rejected.borrow().clone().map_or(Outcome::NoTable, Outcome::Refused);
        let Located { shard, owner } = located.ok_or_else(no_table)?;
        if owner.is_none() && self.router.tables.routing().is_some_and(|(it, _)| it.parked.contains(&shard)) {
            return Err(Outcome::Refused(Refusal::ShardParked { shard }));
        }

        let (mut owner, _) = owner.ok_or(Outcome::NoOwner)?;
        // The owner's tunnel may have moved to another gateway while no manager could report that.
        if self.pauses > 0
            && self.router.tables.is_tunnelled(owner.executor)
            && let Some(gateway) = self.router.tables.gateway_to_try(&owner.address, self.pauses)
        {
            owner.address = gateway;
        }
        Ok(owner)
    }

    fn out_of_time(&self, within: Duration, attempts: Attempts) -> RouterError {
        RouterError::DeadlineExceeded { agent: self.request.agent().clone(), shard: self.shard, within, attempts }
    }
}

impl Call for AgentCall<'_> {
    type Way = Owner;
    type Answer = InvocationAnswer;

    /// There is no limit, because each call has an idempotency key, which the agent checks.
    fn repeats_after_unknown(&self) -> u32 {
        u32::MAX
    }

    fn locate(&mut self) -> (Target, Result<Owner, Outcome>) {
        let located = self.router.tables.locate(self.request.agent());
        self.shard = located.as_ref().map(|located| located.shard).or(self.shard);
        self.by_table = located.as_ref().and_then(Located::ownership);

        let owner = self.owner(located);
        self.asked = owner.as_ref().ok().map(|owner| owner.executor);
        let target = Target { shard: self.shard, owner: owner.as_ref().ok().cloned(), may_burst: true };
        (target, owner)
    }

    async fn attempt(&mut self, owner: Owner, deadline: &Deadline) -> Result<InvocationAnswer, Outcome> {
        let asked = owner.executor;
        let remaining = deadline.remaining();
        let usual = self.router.settings.attempt_timeout;
        let timeouts = self.slow.filter(|(executor, _)| *executor == asked).map_or(0, |(_, times)| times);
        self.tunnelled = self.router.tables.is_tunnelled(asked);
        let bound = if self.tunnelled {
            remaining
        } else if self.waits_for_quota {
            remaining.min(usual)
        } else {
            policy::attempt_bound(remaining, usual, timeouts)
        };

        let began = Instant::now();
        self.router.metrics.attempted();
        set_may_have_run(self.doubt, true);
        self.unanswered += 1;
        let connections = &self.router.connections;
        let request = self.request.clone();
        let call = if self.tunnelled {
            connections.send_through_tunnel(&owner, request, bound).left_future()
        } else {
            connections.send(&owner, request, bound).right_future()
        };

        // Stop waiting for a silent owner as soon as the table gives its shard to another executor.
        let moved_away = self
            .router
            .tables
            .wait_for_owner(self.request.agent(), |ownership| Some(ownership) != self.by_table && ownership.0 != asked);
        let ended = tokio::select! {
            biased;
            ended = timeout(bound, call) => ended,
            () = moved_away => return Err(Outcome::Moved),
        };

        if matches!(ended, Ok(Ok(_) | Err(CallError::Refused(_) | CallError::Unreachable(_)))) {
            self.unanswered -= 1;
        }

        // Record whether the host was reached. A time-out does not count against it, because the method may be slow.
        // Nor does a missing tunnel, of which the leader knows already.
        match &ended {
            _ if self.tunnelled => {}
            Ok(Ok(_) | Err(CallError::Refused(_))) => {
                let host = self.router.tables.hosts.get(asked);
                host.note_answered_call();
                host.note_heard();
            }
            Ok(Err(CallError::Unreachable(why))) => {
                self.router.tables.hosts.get(asked).note_failed_call(FailedCall::NotConnected(&why.why));
            }
            Ok(Err(CallError::Unknown(_))) | Err(_) => {}
        }

        let outcome = match ended {
            Ok(Ok(answer)) => return Ok(answer),
            // The gRPC client has the same time limit, and may report it as an error just before ours fires.
            Ok(Err(CallError::Unknown(_))) if began.elapsed() >= bound - bound / 10 => Outcome::TimedOut,
            Ok(Err(error)) => error.into(),
            Err(_) => Outcome::TimedOut,
        };
        self.slow = if outcome == Outcome::TimedOut { Some((asked, timeouts.saturating_add(1))) } else { None };
        Err(outcome)
    }

    fn repeat(&mut self, outcome: &Outcome, attempts: &Attempts, remaining: Duration) -> Repeat {
        set_may_have_run(self.doubt, attempts.may_have_run);
        self.waits_for_quota = outcome.waits_for_quota();

        let step = policy::decide(outcome, Facts { keyed: true, asked: self.asked, hints: self.hints });
        if step.refresh {
            self.router.tables.refresh();
        }

        match (step.next, outcome) {
            (Next::GiveUp, _) => Repeat::Never,
            // The call may have run behind the tunnel. Its caller decides whether to repeat it.
            (_, Outcome::Unknown(_) | Outcome::TimedOut) if self.tunnelled => Repeat::Never,
            (Next::FollowHint, _) => {
                if let Outcome::Refused(Refusal::WrongOwner { owner, .. }) = outcome {
                    self.hint = owner.clone();
                    self.hints += 1;
                }
                Repeat::AtOnce
            }
            (Next::Wait(_), _) if self.waits_for_quota && remaining <= policy::QUOTA_WAIT_LEAST => Repeat::Never,
            (Next::Wait(_), _) if self.waits_for_quota => Repeat::AtOnce,
            (Next::Wait(_), _) if policy::is_too_late(outcome, remaining, self.tunnelled) => Repeat::TooLate,
            (Next::Wait(least), _) => {
                self.hints = 0;
                self.pauses = self.pauses.saturating_add(1);
                Repeat::After(least)
            }
        }
    }

    async fn rerouted(&self) {
        self.router.tables.wait_for_owner(self.request.agent(), |ownership| Some(ownership) != self.by_table).await;
    }

    fn repeating(&mut self, outcome: &Outcome) {
        self.router.metrics.retried(outcome);
    }
}
