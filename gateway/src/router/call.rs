//! One call on its way: attempt, decide, pause, until it is answered, refused for good, or out of time.

use super::error::{Attempts, RouterError, TUNNEL_FAILED};
use super::policy::{self, Facts, Next, Outcome};
use super::request::Request;
use super::table::{Hold, Located};
use super::{RouterSettings, Shared};
use futures::FutureExt;
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::message::{InvocationAnswer, Owner};
use leasehold_model::{ExecutorId, ShardId};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

/// Whether a call may have run, for who stops waiting for it: an attempt is under way, or one ended without an answer that says no.
#[derive(Debug, Default)]
pub struct MayHaveRun(AtomicBool);

impl MayHaveRun {
    /// Whether the call may have run.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Notes whether it may have.
    #[doc(hidden)]
    pub fn set(&self, may_have_run: bool) {
        self.0.store(may_have_run, Ordering::Release);
    }
}

pub(super) struct Call<'r> {
    router: &'r Shared,
    request: Request,
    within: Duration,
    deadline: Instant,
    doubt: &'r MayHaveRun,
    attempts: Attempts,
    shard: Option<ShardId>,
    /// Whom the last refusal named.
    hint: Option<Owner>,
    hints: u32,
    tries: u32,
    /// Who timed out last, and how often in a row.
    slow: Option<(ExecutorId, u32)>,
    /// Its place among the calls whose owner does not answer, once it has one.
    waits: Option<OwnedSemaphorePermit>,
    /// Whether the last attempt went through a tunnel.
    tunnelled: bool,
    /// The last attempt waited for a quota, and its place there is kept for a moment.
    waits_for_quota: bool,
}

/// Whom one attempt asks, and what the table said when it was chosen.
struct Target {
    owner: Owner,
    by_table: Option<Hold>,
}

impl<'r> Call<'r> {
    pub(super) fn new(router: &'r Shared, request: Request, within: Duration, doubt: &'r MayHaveRun) -> Self {
        let deadline = Instant::now() + within;
        let attempts = Attempts::default();
        let (hint, hints, tries, slow, waits) = (None, 0, 0, None, None);
        Self {
            router,
            request,
            within,
            deadline,
            doubt,
            attempts,
            shard: None,
            hint,
            hints,
            tries,
            slow,
            waits,
            tunnelled: false,
            waits_for_quota: false,
        }
    }

    pub(super) async fn run(mut self) -> Result<InvocationAnswer, RouterError> {
        loop {
            let remaining = self.remaining();
            if remaining.is_zero() {
                return Err(self.out_of_time());
            }
            let located = self.router.tables.locate(self.request.agent());
            self.shard = located.as_ref().map(|located| located.shard).or(self.shard);
            let by_table = located.as_ref().and_then(Located::hold);
            let (asked, outcome) = match self.target(located, by_table) {
                Err(outcome) => (None, outcome),
                Ok(target)
                    if self.router.connections.is_silent(&target.owner) && self.is_crowded_out(Some(&target.owner)) =>
                {
                    return Err(self.crowded_out());
                }
                Ok(target) => match self.attempt(&target, remaining).await {
                    Ok(answer) => return Ok(answer),
                    Err(outcome) => (Some(target.owner), outcome),
                },
            };
            self.attempts.note(asked.as_ref(), &outcome);
            self.doubt.set(self.attempts.may_have_run);
            self.waits_for_quota = outcome.waits_for_quota();
            let executor = asked.as_ref().map(|owner| owner.executor);
            if self.tunnelled && matches!(outcome, Outcome::Unknown(_) | Outcome::TimedOut) {
                return Err(self.unanswered_in_tunnel(&outcome));
            }
            let step = policy::decide(&outcome, Facts { keyed: true, asked: executor, hints: self.hints });
            if step.refresh {
                self.router.tables.refresh();
            }
            match step.next {
                Next::GiveUp => return Err(self.given_up(outcome)),
                Next::FollowHint => self.follow(&outcome),
                Next::Wait(_) if self.waits_for_quota && self.remaining() <= policy::QUOTA_WAIT_LEAST => {
                    return Err(self.given_up(outcome));
                }
                Next::Wait(_) if policy::is_too_late(&outcome, self.remaining(), self.tunnelled) => {
                    return Err(self.out_of_time());
                }
                Next::Wait(_) if self.is_crowded_out(asked.as_ref()) => return Err(self.crowded_out()),
                Next::Wait(_) if self.waits_for_quota => {}
                Next::Wait(least) => self.pause(least, by_table).await?,
            }
            self.router.metrics.retried(&outcome);
        }
    }

    fn settings(&self) -> &'r RouterSettings {
        &self.router.settings
    }

    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn target(&mut self, located: Option<Located>, by_table: Option<Hold>) -> Result<Target, Outcome> {
        let named = self.named_executor();
        if let Some(owner) = self.hint.take().filter(|_| named.is_none()) {
            return Ok(Target { owner, by_table });
        }
        let no_table = || self.router.tables.rejected.borrow().clone().map_or(Outcome::NoTable, Outcome::Refused);
        let owner = located.ok_or_else(no_table)?.owner;
        let mut owner = named.or(owner.map(|(owner, _)| owner)).ok_or(Outcome::NoOwner)?;
        if self.tries > 0
            && self.router.tables.is_tunnelled(owner.executor)
            && let Some(gateway) = self.router.tables.gateway_to_try(&owner.address, self.tries)
        {
            owner.address = gateway;
        }
        Ok(Target { owner, by_table })
    }

    /// The executor that the request names, while it is in the table.
    fn named_executor(&self) -> Option<Owner> {
        let Request::InvokeAt(executor, _) = &self.request else { return None };
        let table = self.router.tables.subscribe().borrow().clone()?;
        table.owners.iter().find(|owner| owner.executor == *executor).cloned()
    }

    async fn attempt(&mut self, target: &Target, remaining: Duration) -> Result<InvocationAnswer, Outcome> {
        let asked = target.owner.executor;
        let timeouts = self.slow.filter(|(executor, _)| *executor == asked).map_or(0, |(_, times)| times);
        self.tunnelled = self.router.tables.is_tunnelled(asked);
        let bound = if self.tunnelled {
            remaining
        } else if self.waits_for_quota {
            remaining.min(self.settings().attempt_timeout)
        } else {
            policy::attempt_bound(remaining, self.settings().attempt_timeout, timeouts)
        };
        let began = Instant::now();
        self.router.metrics.attempted();
        self.doubt.set(true);
        let (connections, request) = (&self.router.connections, self.request.clone());
        let call = if self.tunnelled {
            connections.send_through_tunnel(&target.owner, request, bound).left_future()
        } else {
            connections.send(&target.owner, request, bound).right_future()
        };
        // An owner that went silent is left as soon as the table names another: its shard was taken from it.
        let moved_away =
            self.router.tables.owner(self.request.agent(), |hold| Some(hold) != target.by_table && hold.0 != asked);
        let ended = tokio::select! {
            biased;
            ended = timeout(bound, call) => ended,
            () = moved_away => return Err(Outcome::Moved),
        };
        let answered = matches!(ended, Ok(Ok(_) | Err(CallError::Refused(_))));
        self.router.connections.heard(&target.owner, answered);
        let outcome = match ended {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(CallError::Refused(refusal))) => Outcome::Refused(refusal),
            Ok(Err(CallError::Unreachable(why))) => Outcome::Unreachable(why),
            // The client under us keeps the same time: whether it or we noticed first is no difference.
            Ok(Err(CallError::Unknown(_))) if began.elapsed() >= bound - bound / 10 => Outcome::TimedOut,
            Ok(Err(CallError::Unknown(why))) => Outcome::Unknown(why),
            Err(_) => Outcome::TimedOut,
        };
        self.slow = (outcome == Outcome::TimedOut).then(|| (asked, timeouts.saturating_add(1)));
        Err(outcome)
    }

    fn follow(&mut self, outcome: &Outcome) {
        if let Outcome::Refused(Refusal::WrongOwner { owner, .. }) = outcome {
            self.hint.clone_from(owner);
            self.hints += 1;
        }
    }

    /// Takes its place among those that wait, if there is one. Without one it has to end if it has surely not run, so that its caller
    /// may repeat it; what may be running goes on. Of the calls for each `owner` one has a place apart: else nobody would notice that it is
    /// back while another one's callers take all of them.
    fn is_crowded_out(&mut self, owner: Option<&Owner>) -> bool {
        if self.waits.is_none() {
            let shared = Arc::clone(&self.router.waiting).try_acquire_owned().ok();
            self.waits = shared.or_else(|| self.router.connections.place_apart(owner?));
        }
        self.waits.is_none() && !self.attempts.may_have_run
    }

    fn crowded_out(&mut self) -> RouterError {
        let limit = u64::try_from(self.settings().waiting_most).unwrap_or(u64::MAX);
        let refusal = Refusal::Overloaded { resource: "calls waiting in the router".into(), used: limit, limit };
        RouterError::Refused { refusal, attempts: std::mem::take(&mut self.attempts) }
    }

    /// Backs off, cut short when the table names an owner that it did not name before. After that hints count anew.
    async fn pause(&mut self, least: Duration, by_table: Option<Hold>) -> Result<(), RouterError> {
        self.hints = 0;
        let settings = self.settings();
        let wish = policy::back_off(self.tries, settings.back_off_first, settings.back_off_most, rand::random());
        self.tries = self.tries.saturating_add(1);
        let Some(wait) = policy::pause(wish.max(least), self.remaining(), settings.back_off_first) else {
            return Err(self.out_of_time());
        };
        tokio::select! {
            () = sleep(wait) => {}
            () = self.router.tables.owner(self.request.agent(), |hold| Some(hold) != by_table) => {}
        }
        Ok(())
    }

    fn given_up(&mut self, outcome: Outcome) -> RouterError {
        match outcome {
            Outcome::Refused(refusal) => RouterError::Refused { refusal, attempts: std::mem::take(&mut self.attempts) },
            Outcome::Unreachable(_)
            | Outcome::Unknown(_)
            | Outcome::TimedOut
            | Outcome::Moved
            | Outcome::NoOwner
            | Outcome::NoTable => self.out_of_time(),
        }
    }

    /// The call may have run behind the tunnel. Its caller decides whether to repeat it.
    fn unanswered_in_tunnel(&mut self, outcome: &Outcome) -> RouterError {
        self.router.tables.refresh();
        if let (Outcome::Unknown(_), Some((reason, _))) = (outcome, &mut self.attempts.last_heard) {
            *reason = TUNNEL_FAILED;
            self.within = self.within.saturating_sub(self.remaining());
        }
        self.out_of_time()
    }

    fn out_of_time(&mut self) -> RouterError {
        RouterError::DeadlineExceeded {
            agent: self.request.agent().clone(),
            shard: self.shard,
            within: self.within,
            attempts: std::mem::take(&mut self.attempts),
        }
    }
}
