//! The one retry policy for agent calls, forwarded requests, reservations and calls of methods.
//!
//! Shards move and owners fail, so a call may need several attempts. This loop makes them:
//!
//! ```text
//! locate ─▶ take a place ─▶ attempt ─▶ answer
//!   ▲                          │ refused, not sent, or unknown
//!   └────────── pause ◀── may it be repeated, and is there time?
//! ```
//!
//! Each kind of request implements [`Call`], which says where an attempt goes and what may be repeated. The [`Retrier`]
//! applies the deadline and the pauses, and tracks whether the call may have run. A *place* is one unit of the limit on
//! calls under way. An outcome is *unknown* if the attempt got no answer but may have run.

mod deadline;
mod places;

pub use deadline::Deadline;
pub(crate) use places::Places;
pub use places::Target;

use crate::router::policy::{self, Outcome};
use crate::router::{Attempts, RouterSettings};
use leasehold_model::error::{CallError, Refusal};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The upper limit of the *slack*. A call reserves time before its deadline for a last attempt: as long as its slowest
/// attempt so far has taken, plus the slack.
const MAX_SLACK: Duration = Duration::from_millis(500);
/// The lower limit of the slack. For a call whose whole time is under a second, the limit is a tenth of that time.
const MIN_SLACK: Duration = Duration::from_millis(100);

/// One request of any kind.
pub trait Call {
    /// What [`Self::attempt`] needs to reach the target.
    type Way;
    /// The result of a successful attempt.
    type Answer;

    /// How often the call may be sent again after an unknown outcome.
    fn repeats_after_unknown(&self) -> u32;

    /// Where the next attempt goes, or why none can be made now.
    fn locate(&mut self) -> (Target, Result<Self::Way, Outcome>);

    /// Makes one attempt, which ends by the deadline.
    fn attempt(&mut self, way: Self::Way, deadline: &Deadline) -> impl Future<Output = Result<Self::Answer, Outcome>>;

    /// Whether `outcome` proves for this kind of call that no earlier attempt has run.
    fn is_settled_by(&self, _outcome: &Outcome) -> bool {
        false
    }

    /// Whether another attempt can help. `attempts` includes `outcome`.
    fn repeat(&mut self, outcome: &Outcome, attempts: &Attempts, remaining: Duration) -> Repeat;

    /// Resolves when the next attempt would go to another target. A pause then ends early.
    fn rerouted(&self) -> impl Future<Output = ()>;

    /// How long before its deadline the call gives up, if it has surely not run.
    fn head_start(&self, _deadline: &Deadline) -> Duration {
        Duration::ZERO
    }

    /// Tells the call that another attempt follows the one that ended with `outcome`.
    fn repeating(&mut self, _outcome: &Outcome) {}
}

/// What a [`Call`] wants after an attempt without an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// The outcome is final.
    Never,
    /// Another attempt could help, but too little time is left for it.
    TooLate,
    /// Try again without a pause.
    AtOnce,
    /// Try again after the back-off, and no sooner than after this time.
    After(Duration),
}

/// Why a call has no answer.
#[derive(Debug)]
pub struct Unanswered {
    /// How its last attempt ended.
    pub last: Outcome,
    /// Whether the call ended for lack of time, and would otherwise have been tried again.
    pub out_of_time: bool,
    /// What was tried.
    pub attempts: Attempts,
}

impl Unanswered {
    /// How the last attempt ended.
    #[must_use]
    pub fn error(&self) -> CallError {
        match self.last.clone() {
            Outcome::Refused(refusal) => refusal.into(),
            Outcome::Unreachable(why) => CallError::Unreachable(why),
            Outcome::Unknown(why) => CallError::Unknown(why),
            Outcome::TimedOut | Outcome::Moved => CallError::Unknown(self.attempts.to_string()),
            Outcome::NoOwner | Outcome::NoTable => CallError::unreachable(&self.attempts),
        }
    }

    fn overloaded(refusal: Refusal, attempts: Attempts) -> Self {
        Self { last: Outcome::Refused(refusal), out_of_time: false, attempts }
    }
}

/// Runs the calls of one kind, with their retries and a shared limit on calls under way (F3).
pub struct Retrier {
    pub(crate) places: Places,
    first_pause: Duration,
    longest_pause: Duration,
}

/// What the attempts of one call have shown so far.
#[derive(Default)]
struct History {
    /// See [`Call::head_start`].
    head_start: Duration,
    attempts: Attempts,
    unknown_outcomes: u32,
    /// The number of pauses since the call was last rerouted. The back-off grows with it.
    pauses: u32,
    /// How long the last attempt took.
    took: Duration,
    /// Whether the last attempt was refused.
    was_refused: bool,
    /// The duration of the slowest attempt since the call was last rerouted. Only attempts that were followed by a
    /// pause count.
    slowest: Duration,
}

impl Retrier {
    /// Creates a retrier. An `OVERLOADED` refusal gives `resource` as the name of what is exhausted.
    #[must_use]
    pub fn new(resource: &'static str, settings: &RouterSettings) -> Self {
        let places = Places::new(resource, settings.calls_most, settings.waiting_most);
        Self { places, first_pause: settings.back_off_first, longest_pause: settings.back_off_most }
    }

    /// Tries until there is an answer, repeating is useless or unsafe, or the time is up.
    ///
    /// # Errors
    /// Why there is no answer, and whether the call may have run.
    pub async fn run<C: Call>(&self, call: &mut C, deadline: &Deadline) -> Result<C::Answer, Unanswered> {
        let (mut target, mut way) = call.locate();
        let mut place = self.places.take(&target).map_err(|full| Unanswered::overloaded(full, Attempts::default()))?;
        let mut history = History { head_start: call.head_start(deadline), ..History::default() };

        loop {
            let began = Instant::now();
            let last = match async { call.attempt(way?, deadline).await }.await {
                Ok(answer) => {
                    place.answered();
                    return Ok(answer);
                }
                Err(outcome) => outcome,
            };

            history.took = began.elapsed();
            history.was_refused = matches!(last, Outcome::Refused(_));
            history.unknown_outcomes += u32::from(last.may_have_run());
            history.attempts.note(target.owner.as_ref(), &last);
            if call.is_settled_by(&last) {
                history.attempts.may_have_run = false;
            }

            let repeat = call.repeat(&last, &history.attempts, deadline.remaining());
            if repeat == Repeat::Never || history.unknown_outcomes > call.repeats_after_unknown() {
                return Err(Unanswered { last, out_of_time: false, attempts: history.attempts });
            }

            // If too many calls are waiting, this one is refused. But a call that may have run goes on anyway, because
            // its caller could not safely repeat it.
            if let Err(full) = place.wait()
                && !history.attempts.may_have_run
            {
                return Err(Unanswered::overloaded(full, history.attempts));
            }

            let goes_on = match repeat {
                Repeat::Never | Repeat::TooLate => false,
                Repeat::AtOnce => true,
                Repeat::After(least) => Box::pin(self.pause(call.rerouted(), least, &mut history, deadline)).await,
            };
            if !goes_on || deadline.remaining().is_zero() {
                return Err(Unanswered { last, out_of_time: true, attempts: history.attempts });
            }

            call.repeating(&last);
            (target, way) = call.locate();
            place.move_to(&target);
        }
    }

    /// Backs off. Returns whether there is time for another attempt.
    ///
    /// An attempt that the deadline cuts off would turn a sure refusal into an unknown outcome. So near the deadline, a
    /// call that has surely not run makes another attempt only if it is rerouted.
    async fn pause(
        &self,
        rerouted: impl Future<Output = ()>,
        least: Duration,
        history: &mut History,
        deadline: &Deadline,
    ) -> bool {
        let back_off = policy::back_off(history.pauses, self.first_pause, self.longest_pause, rand::random());
        history.pauses = history.pauses.saturating_add(1);
        history.slowest = history.slowest.max(history.took);

        // An owner that was slow to refuse has made the call wait already, and that time counts as back-off.
        let waited = if history.was_refused { history.took } else { Duration::ZERO };
        let wanted_pause = back_off.saturating_sub(waited).max(least);

        // A call that has surely not run reserves enough time to finish its next attempt.
        let slack = history.slowest.clamp(MIN_SLACK.min(deadline.within() / 10), MAX_SLACK);
        let margin = if history.attempts.may_have_run { Duration::ZERO } else { history.slowest + slack };
        let head_start = if history.attempts.may_have_run { Duration::ZERO } else { history.head_start };
        let remaining = deadline.remaining().saturating_sub(head_start);
        let pause = policy::pause(wanted_pause, remaining.saturating_sub(margin), self.first_pause);

        // Without time for a pause, the call only waits to be rerouted. That wait ends just before the deadline,
        // because the caller has the same deadline and must still receive the refusal.
        let last_wait = remaining.saturating_sub(self.first_pause);
        if timeout(pause.unwrap_or(last_wait), rerouted).await.is_err() {
            return pause.is_some();
        }

        // The call was rerouted, so what it has learned about the old target no longer applies.
        history.slowest = Duration::ZERO;
        history.pauses = 0;
        true
    }
}
