//! Asks the leader about a reservation, and repeats the request through a failover until the caller's deadline.

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use leasehold_model::error::{CallError, Refusal};
use leasehold_model::quota::{MAX_PATIENCE, ReservationAction, ReservationRequest, ReservationState};
use leasehold_model::refusal::Class;
use leasehold_rpc::backoff::Backoff;
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

/// How long the leader may take for a request, beside the time that it waits in line.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// A wait ends this long before the caller's deadline, so that its outcome is known.
const TIME_TO_ANSWER: Duration = Duration::from_millis(100);

/// One connection to the leader, and a bound on the requests under way.
struct Lane {
    managers: Managers,
    room: Semaphore,
}

/// A gateway's way to the reservations that the leader keeps.
pub struct ReservationClient {
    opening: Lane,
    /// Requests that wait for a slot must not hold up those that free one.
    closing: Lane,
    limit: u32,
    stop: Shared<BoxFuture<'static, ()>>,
}

/// Why a request has no answer.
pub(super) struct Failure {
    /// Of the last attempt.
    pub error: CallError,
    /// An attempt may have been carried out.
    pub may_have_run: bool,
}

impl ReservationClient {
    /// Each call of `dial` must give new connections. At most `limit` requests wait for a reservation at once, and none
    /// asks again after `stop`.
    #[must_use]
    pub fn new(dial: impl Fn() -> Managers, limit: u32, stop: impl Future<Output = ()> + Send + 'static) -> Self {
        let lane =
            |deadline| Lane { managers: dial().deadline(deadline).cancellable(), room: Semaphore::new(limit as usize) };
        Self {
            opening: lane(MAX_PATIENCE + ANSWER_WITHIN),
            closing: lane(ANSWER_WITHIN),
            limit,
            stop: stop.boxed().shared(),
        }
    }

    pub(super) async fn send(
        &self,
        mut request: ReservationRequest,
        deadline: Instant,
    ) -> Result<ReservationState, Failure> {
        let lane = if matches!(request.action, ReservationAction::Open { .. }) { &self.opening } else { &self.closing };
        let _room = lane.room.try_acquire().map_err(|_| self.overloaded())?;
        let (began, mut may_have_run) = (Instant::now(), false);
        let last_moment = deadline - TIME_TO_ANSWER.min((deadline - began) / 2);
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));
        loop {
            let left = last_moment.saturating_duration_since(Instant::now());
            if let ReservationAction::Open { waited, patience, .. } = &mut request.action {
                (*waited, *patience) = (began.elapsed(), left.min(MAX_PATIENCE));
            }
            let late = |_| Err(CallError::Unknown("the manager did not answer within the deadline".to_owned()));
            let error = match timeout_at(deadline, lane.managers.reserve(request.clone())).await.unwrap_or_else(late) {
                Ok(state) => return Ok(state),
                Err(error) => error,
            };
            let pause = match &error {
                // The leader has looked for the key, so no earlier attempt has reserved anything.
                CallError::Refused(Refusal::QuotaExhausted(exhausted)) => {
                    may_have_run = false;
                    (exhausted.waited && left > MAX_PATIENCE).then_some(Duration::ZERO)
                }
                CallError::Refused(refusal) if refusal.class() != Class::Retry => None,
                CallError::Refused(_) | CallError::Unreachable(_) | CallError::Unknown(_) => {
                    may_have_run |= matches!(error, CallError::Unknown(_));
                    Some(backoff.next(rand::random()))
                }
            };
            match pause.filter(|pause| Instant::now() + *pause < last_moment) {
                Some(_) if self.stop.clone().now_or_never().is_some() => {
                    let why = "this gateway is stopping; repeat the request at another".to_owned();
                    return Err(Failure { error: CallError::Unreachable(why), may_have_run });
                }
                Some(Duration::ZERO) => {}
                Some(pause) => sleep(pause).await,
                None => return Err(Failure { error, may_have_run }),
            }
        }
    }

    fn overloaded(&self) -> Failure {
        let (resource, limit) = ("requests about reservations in the gateway".to_owned(), self.limit.into());
        Failure { error: Refusal::Overloaded { resource, used: limit, limit }.into(), may_have_run: false }
    }
}
