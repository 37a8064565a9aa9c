//! What a call costs the task that makes it: the time of the method, and not the wait for its owner or the database.

use super::Client;
use crate::wire::{Answer, Wants};
use leasehold_actors::stopwatch::{Pause, Stopwatch};
use leasehold_objects_storage::{Error, ObjectId};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Each call counts for this long at least, so that an endless loop of calls times out.
const LEAST: Duration = Duration::from_millis(1);
/// A call counts for this long at most if its owner measures no methods.
const UNMEASURED: Duration = Duration::from_secs(1);
/// A call that fails after this long, most of it outside its method, has failed by waiting. It is just below the default
/// deadline, so a shorter deadline of the task's own uses a try.
const LONG_WAIT: Duration = Duration::from_secs(25);
/// The least time between two questions about a slow call.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Awaits a read. The stopwatch of the task that makes it, if any, stands still meanwhile.
pub(super) async fn read_for_task<T>(read: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let stopwatch = Stopwatch::current();
    let _pause = stopwatch.as_ref().map(Stopwatch::pause);
    read.await.inspect_err(|error| note_outage(stopwatch.as_ref(), error))
}

/// Records that a task has met an outage. The database may be back by the time the task fails.
pub(super) fn note_outage(stopwatch: Option<&Stopwatch>, error: &Error) {
    if let (Some(stopwatch), Error::StoreUnavailable(_)) = (stopwatch, error) {
        stopwatch.note_disruption();
    }
}

/// One call. The task's stopwatch stands still until this is dropped.
pub(super) struct Timing<'a> {
    /// For [`Request::timing`](crate::wire::Request::timing).
    pub number: u64,
    stopwatch: &'a Stopwatch,
    pause: Pause,
    counted: Duration,
}

impl<'a> Timing<'a> {
    pub fn begin(stopwatch: &'a Stopwatch) -> Self {
        Self { number: rand::random(), stopwatch, pause: stopwatch.pause(), counted: Duration::ZERO }
    }

    /// Awaits `call`, which goes to `object`, and counts the time of its method.
    pub async fn follow<E>(
        mut self,
        (client, object): (&Client, &ObjectId),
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

    /// A method that hangs gives no answer that could carry its time.
    async fn keep_asking(&mut self, client: &Client, object: &ObjectId) -> Infallible {
        let began = Instant::now();
        loop {
            sleep(ASK_EVERY.max(began.elapsed() / 10)).await;
            // Any other answer means that the call waits for its owner.
            if let Ok(Answer::MethodTime(time)) =
                client.send(&client.0.method_times, object.clone(), Wants::MethodTime(self.number), ASK_EVERY).await
            {
                self.count(time);
            }
        }
    }

    fn count(&mut self, total: Duration) {
        let more = total.min(self.pause.length()).saturating_sub(self.counted);
        self.counted += more;
        self.stopwatch.add(more);
    }
}
