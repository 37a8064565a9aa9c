//! Sends requests about reservations to the leader. A request is retried until the caller's deadline, so it can outlast
//! a failover.

use crate::retry::{Call, Deadline, Repeat, Retrier, Target};
use crate::router::policy::Outcome;
use crate::router::{Attempts, RouterSettings};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::quota::{MAX_PATIENCE, ReservationAction, ReservationRequest, ReservationState};
use leasehold_model::refusal::Class;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::time::Duration;
use tokio::time::Instant;

/// How long the leader may take for a request, beyond the time that the request waits for its quota.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A wait for a quota ends this long before the caller's deadline, so that the caller still learns its outcome.
const TIME_TO_ANSWER: Duration = Duration::from_millis(100);

/// One connection to the leader, and a bound on the requests under way.
struct Lane {
    managers: Managers,
    retrier: Retrier,
}

/// A gateway's client for the reservations that the leader keeps.
pub struct ReservationClient {
    /// Carries the requests that open a reservation. They may wait long for their quota.
    opening: Lane,
    /// Carries the requests that extend or close one. They have their own lane, so that requests that wait for a quota
    /// cannot block the requests that would free it.
    closing: Lane,
    stop: Shared<BoxFuture<'static, ()>>,
}

/// Why a request has no answer.
pub(super) struct Failure {
    /// The error of the last attempt.
    pub error: CallError,
    /// Whether any attempt may have been carried out.
    pub may_have_run: bool,
}

impl ReservationClient {
    /// Creates the client. `dial` is called once for each of the two lanes, and must return new connections each time.
    /// At most `limit` requests wait for a reservation at once. No request is repeated once `stop` has resolved.
    #[must_use]
    pub fn new(dial: impl Fn() -> Managers, limit: u32, stop: impl Future<Output = ()> + Send + 'static) -> Self {
        let bounds = RouterSettings { waiting_most: limit as usize, ..RouterSettings::with_calls(limit as usize) };
        let lane = |deadline| Lane {
            managers: dial().deadline(deadline).cancellable(),
            retrier: Retrier::new("requests about reservations in the gateway", &bounds),
        };
        Self { opening: lane(MAX_PATIENCE + ANSWER_WITHIN), closing: lane(ANSWER_WITHIN), stop: stop.boxed().shared() }
    }

    pub(super) async fn send(
        &self,
        request: ReservationRequest,
        deadline: Instant,
    ) -> Result<ReservationState, Failure> {
        let lane = if matches!(request.action, ReservationAction::Open { .. }) { &self.opening } else { &self.closing };
        let deadline = Deadline::after(deadline.saturating_duration_since(Instant::now()));
        let mut call = LeaderCall {
            managers: &lane.managers,
            request,
            stop: &self.stop,
            is_repeat: false,
            can_wait_longer: false,
        };
        let answer = lane.retrier.run(&mut call, &deadline).await;
        answer.map_err(|ended| Failure { error: ended.error(), may_have_run: ended.attempts.may_have_run })
    }
}

/// A request about a reservation as the retry policy sees it.
struct LeaderCall<'a> {
    managers: &'a Managers,
    request: ReservationRequest,
    stop: &'a Shared<BoxFuture<'static, ()>>,
    is_repeat: bool,
    /// One attempt waits at most `MAX_PATIENCE` for its quota. This says whether the caller had more time than that at
    /// the last attempt, so that another attempt should continue the wait.
    can_wait_longer: bool,
}

impl LeaderCall<'_> {
    fn is_stopped(&self) -> bool {
        self.is_repeat && self.stop.clone().now_or_never().is_some()
    }
}

impl Call for LeaderCall<'_> {
    type Way = ();
    type Answer = ReservationState;

    /// A repeat is always safe, because the leader recognizes a reservation by its key or its id.
    fn repeats_after_unknown(&self) -> u32 {
        u32::MAX
    }

    fn locate(&mut self) -> (Target, Result<(), Outcome>) {
        let stopping = || Outcome::unreachable("this gateway is stopping; repeat the request at another");
        (Target::default(), if self.is_stopped() { Err(stopping()) } else { Ok(()) })
    }

    async fn attempt(&mut self, (): (), deadline: &Deadline) -> Result<ReservationState, Outcome> {
        let within = deadline.within();
        let remaining = deadline.remaining();
        let left = remaining.saturating_sub(TIME_TO_ANSWER.min(within / 2));
        self.can_wait_longer = left > MAX_PATIENCE;
        if let ReservationAction::Open { waited, patience, .. } = &mut self.request.action {
            *waited = within - remaining;
            *patience = left.min(MAX_PATIENCE);
        }

        let late = || Outcome::Unknown("the manager did not answer within the deadline".to_owned());
        Ok(deadline.limit(self.managers.reserve(self.request.clone())).await.ok_or_else(late)??)
    }

    /// The leader looks for a reservation with this key before it says that the quota is exhausted. So that refusal
    /// proves that no earlier attempt has reserved anything.
    fn is_settled_by(&self, outcome: &Outcome) -> bool {
        matches!(outcome, Outcome::Refused(Refusal::QuotaExhausted(_)))
    }

    fn repeat(&mut self, outcome: &Outcome, _: &Attempts, _: Duration) -> Repeat {
        let Outcome::Refused(refusal) = outcome else {
            return if self.is_stopped() { Repeat::Never } else { Repeat::After(Duration::ZERO) };
        };
        match (refusal, refusal.class()) {
            (Refusal::QuotaExhausted(exhausted), _) if exhausted.waited && self.can_wait_longer => Repeat::AtOnce,
            (Refusal::QuotaExhausted(_), _) | (_, Class::Rejected | Class::Fatal) => Repeat::Never,
            (_, Class::Retry) => Repeat::After(Duration::ZERO),
        }
    }

    /// A stop ends the pause between attempts early, so that the caller is sent to another gateway at once.
    async fn rerouted(&self) {
        self.stop.clone().await;
    }

    fn repeating(&mut self, _: &Outcome) {
        self.is_repeat = true;
    }
}
