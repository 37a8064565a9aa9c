//! The task that gives batches to the writing sessions. A batch has calls of one kind.

use super::dispatch::{Dispatcher, Job};
use super::writes::Kind;
use crate::queue::{BatchLimits, BusyKeys, Queue};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until};

/// The limits of a batch, which is one statement.
pub(super) const BATCH: BatchLimits = BatchLimits { calls: 512, bytes: 4 << 20, idle_yields: 50 };

/// Waiting calls are split over several free sessions only if each session gets at least this many calls.
const WORTH_A_SESSION: usize = 64;

/// A few calls are held back while a much larger batch is running, for at most this long after that batch started. The
/// callers of that batch will probably write again, and all can then share one commit.
///
/// The server flushes commits one after the other, and a small commit delays the others as much as a large one.
const JOIN_WITHIN: Duration = Duration::from_millis(10);

/// The agents of a batch that has ended, and its calls that are to be tried again.
type Ended = (BusyKeys, Vec<Job>);

struct Scheduler {
    dispatcher: Arc<Dispatcher>,
    queue: Queue<Job>,
    batches: JoinSet<Ended>,
    last_start: Instant,
}

/// Serves until the store is dropped and every call is answered.
pub(super) async fn run(dispatcher: Arc<Dispatcher>, queue: Queue<Job>) {
    let mut scheduler = Scheduler { dispatcher, queue, batches: JoinSet::new(), last_start: Instant::now() };
    let mut open = true;
    loop {
        scheduler.queue.gather().await;
        while let Some(ended) = scheduler.batches.try_join_next() {
            scheduler.finish(ended);
        }
        let wake = scheduler.start_batches();

        let receiving = open && scheduler.free_sessions() > 0;
        tokio::select! {
            received = scheduler.queue.receive(), if receiving => open = received,
            Some(ended) = scheduler.batches.join_next() => scheduler.finish(ended),
            () = sleep_until(wake.unwrap_or(scheduler.last_start)), if wake.is_some() => {}
            else => break,
        }
    }
    scheduler.dispatcher.sessions.close().await;
}

impl Scheduler {
    fn free_sessions(&self) -> usize {
        self.dispatcher.settings.writers - self.batches.len()
    }

    /// Starts as many batches as it can. If calls are held back until a certain time, returns the earliest such time.
    fn start_batches(&mut self) -> Option<Instant> {
        let now = Instant::now();
        while self.free_sessions() > 0 && self.queue.waiting().len() > 0 {
            let waiting = self.queue.waiting().len();
            let join_until = self.last_start + JOIN_WITHIN;
            if waiting < WORTH_A_SESSION && 2 * waiting < self.queue.under_way() && now < join_until {
                return Some(join_until);
            }

            let sessions = (waiting / WORTH_A_SESSION).clamp(1, self.free_sessions());
            // The first call that is due sets the batch's kind.
            let mut kind = None;
            let (batch, agents) = self.queue.take(waiting.div_ceil(sessions), |job| {
                let own = Kind::of(&job.call);
                job.not_before.is_none_or(|at| at <= now) && *kind.get_or_insert(own) == own
            });
            if batch.is_empty() {
                return self.queue.waiting().filter_map(|job| job.not_before).filter(|at| *at > now).min();
            }

            let dispatcher = Arc::clone(&self.dispatcher);
            self.batches.spawn(async move { (agents, dispatcher.run_batch(batch).await) });
            self.last_start = now;
        }
        None
    }

    fn finish(&mut self, ended: Result<Ended, JoinError>) {
        // If a batch has panicked, nothing is known of its writes. Its agents then stay marked as busy, so none of
        // their later calls is started.
        let (agents, again) = ended.unwrap_or_default();
        self.queue.finish(agents, again);
    }
}
