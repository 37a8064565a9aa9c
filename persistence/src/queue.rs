//! The group-commit queue: it collects the calls of many agents or objects into batches, each for one durable write.
//!
//! Each call has a *key*, such as its agent's id. The batches that are under way contain at most one call per key. So a
//! key's calls keep their order, and the calls of a batch do not depend on each other. A call whose caller went away is
//! carried out like any other.

use crate::oplog::Error;
use std::collections::{HashSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The capacity of the channel, and also of [`Queue::waiting`]. Further callers wait for room.
const MAX_WAITING: usize = 1024;

/// The longest time that [`Queue::gather`] waits for calls that keep arriving.
const MAX_GATHERING: Duration = Duration::from_micros(500);

/// Where the outcome of a call goes.
pub type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// What the queue must know of a call.
pub trait Queued {
    /// The hash of the call's key, such as [`hash`] of an agent's id.
    fn key(&self) -> KeyHash;
    /// The call's size, which counts towards [`BatchLimits::bytes`].
    fn bytes(&self) -> usize;
}

/// How large a store wants its batches.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// The most calls in a batch.
    pub calls: usize,
    /// The most bytes in a batch. A larger call gets a batch of its own.
    pub bytes: usize,
    /// How often [`Queue::gather`] yields without getting a new call before it gives up. A yield takes about 1 µs.
    pub idle_yields: usize,
}

/// Creates a queue and its callers' side. `place` names the store in errors.
pub fn channel<J>(place: &str, limits: BatchLimits) -> (Submitter<J>, Queue<J>) {
    let (jobs, incoming) = mpsc::channel(MAX_WAITING);
    let submitter = Submitter { jobs, stopped: format!("{place}: the writer of this process has stopped") };
    (submitter, Queue { incoming, limits, waiting: VecDeque::new(), busy: HashSet::new(), answered: 0 })
}

/// The callers' side of a [`Queue`].
#[derive(Debug)]
pub struct Submitter<J> {
    jobs: mpsc::Sender<J>,
    /// The text of the error that callers get once the writer has stopped.
    stopped: String,
}

impl<J> Submitter<J> {
    /// Queues a call. Returns `false` if the writer has stopped.
    pub async fn send(&self, job: J) -> bool {
        self.jobs.send(job).await.is_ok()
    }

    /// Queues a call and waits for its outcome, which is unknown if the call is dropped unanswered.
    pub async fn submit<T>(&self, job: impl FnOnce(Reply<T>) -> J) -> Result<T, Error> {
        let (reply, outcome) = oneshot::channel();
        if !self.send(job(reply)).await {
            return Err(Error::Unavailable(self.stopped.clone()));
        }
        outcome.await.unwrap_or_else(|_| Err(Error::Unknown(self.stopped.clone())))
    }
}

/// A hash of a key, to avoid copying keys. Two keys with the same hash merely take turns.
pub type KeyHash = u64;

/// The hash of `key`.
#[must_use]
pub fn hash(key: &str) -> KeyHash {
    xxh3_64(key.as_bytes())
}

/// The keys of a batch. Their next calls wait until this is given to [`Queue::finish`].
#[derive(Debug, Default)]
#[must_use]
pub struct BusyKeys(Vec<KeyHash>);

/// The writer's side.
pub struct Queue<J> {
    incoming: mpsc::Receiver<J>,
    limits: BatchLimits,
    /// Calls that were taken from the channel and are in no batch yet, oldest first.
    waiting: VecDeque<(KeyHash, J)>,
    /// The keys of the batches that are under way.
    busy: HashSet<KeyHash>,
    /// Calls finished since the last [`Queue::gather`].
    answered: usize,
}

fn keyed<J: Queued>(job: J) -> (KeyHash, J) {
    (job.key(), job)
}

impl<J: Queued> Queue<J> {
    /// Waits for the next batch. Returns `None` once the [`Submitter`] is gone and no call waits.
    ///
    /// The batch's keys are freed at once, so the writer must finish each batch before it asks for the next.
    pub async fn next_batch(&mut self) -> Option<Vec<J>> {
        if self.waiting.is_empty() && !self.receive().await {
            return None;
        }
        self.gather().await;
        let (batch, keys) = self.take(self.limits.calls, |_| true);
        self.finish(keys, Vec::new());
        Some(batch)
    }

    /// Waits for one more call, and returns `false` if none can come. Never completes while the queue is full.
    ///
    /// This is safe to cancel.
    pub async fn receive(&mut self) -> bool {
        if self.waiting.len() >= MAX_WAITING {
            return std::future::pending().await;
        }
        let Some(job) = self.incoming.recv().await else { return false };
        self.waiting.push_back(keyed(job));
        true
    }

    /// Receives calls for as long as they keep arriving.
    ///
    /// Callers that were answered together tend to come back together, and splitting them between two batches costs one
    /// more commit.
    pub async fn gather(&mut self) {
        let expected = std::mem::take(&mut self.answered);
        let began = Instant::now();

        let mut idle_yields = 0;
        while idle_yields < self.limits.idle_yields {
            tokio::task::yield_now().await;
            let before = self.waiting.len();
            let arrived = std::iter::from_fn(|| self.incoming.try_recv().ok());
            self.waiting.extend(arrived.take(MAX_WAITING.saturating_sub(before)).map(keyed));

            let is_idle = self.waiting.len() == before;
            let is_full = self.waiting.len() >= self.limits.calls;
            if is_full || (is_idle && before >= expected) || began.elapsed() >= MAX_GATHERING {
                return;
            }
            idle_yields += usize::from(is_idle);
        }
    }

    /// After a batch of `answered` calls, waits up to `limit` for the active callers to queue their next calls.
    ///
    /// The number of active callers is `answered` plus the calls that are already queued. If that number is below
    /// `callers.start()`, this returns at once. Otherwise it waits until that many calls are queued, but for no more
    /// than `callers.end()` calls.
    pub async fn linger(&mut self, answered: usize, callers: RangeInclusive<usize>, limit: Duration) {
        let active = (answered + self.waiting.len() + self.incoming.len()).min(*callers.end());
        if callers.contains(&active) {
            let fill = async { while self.waiting.len() < active && self.receive().await {} };
            tokio::time::timeout(limit, fill).await.ok();
        }
    }

    /// Takes up to `calls` waiting calls, oldest first.
    ///
    /// `accept` is the last check of each call, so every call that it accepts is in the batch.
    pub fn take(&mut self, calls: usize, mut accept: impl FnMut(&J) -> bool) -> (Vec<J>, BusyKeys) {
        let calls = calls.min(self.limits.calls).min(self.waiting.len());
        let mut batch = Vec::with_capacity(calls);
        let mut keys = Vec::with_capacity(calls);
        let mut bytes = 0;

        // A call that is skipped holds up the later calls of its key.
        let mut skipped = Vec::new();
        let mut held_up = HashSet::new();
        while batch.len() < calls
            && let Some((key, job)) = self.waiting.pop_front()
        {
            let fits = batch.is_empty() || bytes + job.bytes() <= self.limits.bytes;
            if fits && !self.busy.contains(&key) && !held_up.contains(&key) && accept(&job) {
                bytes += job.bytes();
                self.busy.insert(key);
                keys.push(key);
                batch.push(job);
            } else {
                held_up.insert(key);
                skipped.push((key, job));
            }
        }

        for job in skipped.into_iter().rev() {
            self.waiting.push_front(job);
        }
        (batch, BusyKeys(keys))
    }

    /// Ends a batch. Its calls in `again` go back to the front of the queue.
    pub fn finish(&mut self, BusyKeys(keys): BusyKeys, again: Vec<J>) {
        self.answered += keys.len();
        for key in keys {
            self.busy.remove(&key);
        }
        for job in again.into_iter().rev() {
            self.waiting.push_front(keyed(job));
        }
    }

    /// The calls that wait for a batch.
    pub fn waiting(&self) -> impl ExactSizeIterator<Item = &J> {
        self.waiting.iter().map(|(_, job)| job)
    }

    /// How many calls are in unfinished batches.
    pub fn under_way(&self) -> usize {
        self.busy.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests tell calls apart by their sizes.
    type Job = (String, usize);

    impl Queued for Job {
        fn key(&self) -> KeyHash {
            hash(&self.0)
        }

        fn bytes(&self) -> usize {
            self.1
        }
    }

    const LIMITS: BatchLimits = BatchLimits { calls: 4, bytes: 100, idle_yields: 8 };

    fn job(agent: impl std::fmt::Display, bytes: usize) -> Job {
        (agent.to_string(), bytes)
    }

    fn holding(jobs: &[(char, usize)]) -> Queue<Job> {
        let (_, mut queue) = channel("test", LIMITS);
        queue.waiting.extend(jobs.iter().map(|(agent, bytes)| keyed(job(agent, *bytes))));
        queue
    }

    fn sizes(batch: &[Job]) -> Vec<usize> {
        batch.iter().map(Queued::bytes).collect()
    }

    #[test]
    fn batches_keep_their_limits_and_each_agents_order() {
        let mut queue = holding(&[('a', 1), ('b', 200), ('b', 2), ('a', 3), ('c', 4), ('d', 5), ('e', 6), ('f', 7)]);
        for expected in [&[1, 4, 5, 6][..], &[200], &[2, 3, 7]] {
            let (batch, agents) = queue.take(usize::MAX, |_| true);
            assert_eq!(sizes(&batch), expected);
            queue.finish(agents, Vec::new());
        }
    }

    #[test]
    fn a_call_that_is_under_way_or_tried_again_is_not_overtaken() {
        let mut queue = holding(&[('a', 1), ('a', 2), ('b', 3)]);
        let (first, agents) = queue.take(1, |_| true);
        assert_eq!(sizes(&queue.take(4, |_| true).0), [3]);
        queue.finish(agents, first);
        assert!(queue.take(4, |job| job.bytes() != 1).0.is_empty());
        assert_eq!(sizes(&queue.take(4, |_| true).0), [1]);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_keep_arriving_share_a_batch() {
        let (submitter, mut queue) = channel("test", LIMITS);
        let arrive = async {
            for number in 1..=3 {
                submitter.jobs.try_send(job(number, number)).unwrap();
                tokio::task::yield_now().await;
            }
        };
        tokio::join!(biased; queue.gather(), arrive);
        assert_eq!(sizes(&queue.take(4, |_| true).0), [1, 2, 3]);
    }

    /// The milliseconds that a queue lingers after `answered` calls. Each millisecond brings one of `returning` more.
    async fn lingered_ms(answered: usize, returning: usize) -> u128 {
        let ((submitter, mut queue), began) = (channel("test", LIMITS), Instant::now());
        let arrive = async {
            for number in 0..returning {
                tokio::time::sleep(Duration::from_millis(1)).await;
                submitter.jobs.try_send(job(number, 1)).unwrap();
            }
        };
        let linger = async {
            queue.linger(answered, 4..=6, Duration::from_millis(20)).await;
            began.elapsed().as_millis()
        };
        tokio::join!(linger, arrive).0
    }

    #[tokio::test(start_paused = true)]
    async fn few_callers_do_not_wait_for_each_other() {
        assert_eq!(lingered_ms(1, 1).await, 0);
        assert_eq!(lingered_ms(3, 3).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn many_callers_wait_until_all_or_enough_are_back_but_not_beyond_the_limit() {
        assert_eq!(lingered_ms(4, 4).await, 4);
        assert_eq!(lingered_ms(9, 9).await, 6);
        assert_eq!(lingered_ms(4, 3).await, 20);
    }
}
