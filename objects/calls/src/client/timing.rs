//! Charges a task for the time of the methods that it calls, but not for waiting for their owner or the database.
//!
//! A task's timeout is measured by a stopwatch. That stopwatch is paused during a call, and the time that the owner has
//! measured for the method is added to it. A *disruption* is a failure that is not the task's fault. It is noted on the
//! stopwatch, so that the attempt uses no try if it fails.

use super::Client;
use crate::wire::{Answer, Wants};
use leasehold_actors::stopwatch::{Pause, Stopwatch};
use leasehold_objects_storage::{Error, ObjectId};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The least time that a task is charged for a call, so that an endless loop of calls times out.
const LEAST: Duration = Duration::from_millis(1);
/// The most time that a task is charged for a call whose owner does not measure its methods.
const UNMEASURED: Duration = Duration::from_secs(1);
/// A failed call counts as a disruption if it took at least this long, and spent at least half of that time outside its
/// method.
///
/// The value is just below the default timeout of a call. If a task chooses a shorter timeout and the call exceeds it,
/// that is not a disruption, and the task's failure uses a try.
const LONG_WAIT: Duration = Duration::from_secs(25);
/// The least time between two requests for the time of a method that is still running.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Awaits a read. The stopwatch of the task that makes it, if any, stands still meanwhile.
pub(super) async fn read_for_task<T>(read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let stopwatch = Stopwatch::current();
    let _pause = stopwatch.as_ref().map(Stopwatch::pause);
    read.await.inspect_err(|error| note_outage(stopwatch.as_ref(), error))
}

/// Notes a disruption if `error` is an outage of the database. It must be noted now, because the database may be back
/// by the time the task fails.
pub(super) fn note_outage(stopwatch: Option<&Stopwatch>, error: &Error) {
    if let (Some(stopwatch), Error::StoreUnavailable(_)) = (stopwatch, error) {
        stopwatch.note_disruption();
    }
}

/// The timing of one call. The task's stopwatch is paused until this is dropped.
pub(super) struct Timing<'a> {
    /// For [`Request::timing`](crate::wire::Request::timing).
    pub number: u64,
    stopwatch: &'a Stopwatch,
    pause: Pause,
    /// How much of the call was added to the stopwatch so far.
    counted: Duration,
}

impl<'a> Timing<'a> {
    pub fn begin(stopwatch: &'a Stopwatch) -> Self {
        Self { number: rand::random(), stopwatch, pause: stopwatch.pause(), counted: Duration::ZERO }
    }

    /// Awaits `call`, which goes to `object`, and counts the time of its method.
    pub async fn measure<E>(
        mut self,
        client: &Client,
        object: &ObjectId,
        call: impl Future<Output = Result<Answer, E>>,
    ) -> Result<Answer, E> {
        let answer = tokio::select! {
            biased;
            answer = call => answer,
            never = self.keep_asking(client, object) => match never {},
        };

        let (time, answer) = match answer {
            Ok(Answer::TimedOutcome(outcome, time)) => (time.max(LEAST), Ok(Answer::Outcome(outcome))),
            Ok(other) => (UNMEASURED, Ok(other)),
            Err(error) => (LEAST, Err(error)),
        };
        self.count(time);

        if answer.is_err() && self.pause.length() >= LONG_WAIT.max(2 * self.counted) {
            self.stopwatch.note_disruption();
        }
        answer
    }

    /// Keeps asking the owner how long the method has run. Otherwise a method that hangs would never time the task out,
    /// since it gives no answer that could carry its time.
    async fn keep_asking(&mut self, client: &Client, object: &ObjectId) -> Infallible {
        let began = Instant::now();
        loop {
            sleep(ASK_EVERY.max(began.elapsed() / 10)).await;
            // Any other answer means that the call is still waiting for its owner, which does not count.
            if let Ok(Answer::MethodTime(time)) =
                client.send(&client.0.method_times, object.clone(), Wants::MethodTime(self.number), ASK_EVERY).await
            {
                self.count(time);
            }
        }
    }

    /// Charges the task for this call until the charge is `total` in all. The charge never exceeds the time that the
    /// call has really taken.
    fn count(&mut self, total: Duration) {
        let more = total.min(self.pause.length()).saturating_sub(self.counted);
        self.counted += more;
        self.stopwatch.add(more);
    }
}
