//! Sends many calls to the database in one statement. For a small call, the overhead of a statement is most of the
//! cost.
//!
//! Each sort of call has one task for each partition. The task sends one batch at a time, and the calls that arrive
//! meanwhile form the next batch.

use crate::{lock, partitions};
use futures::future::BoxFuture;
use leasehold_persistence::objects::{Acquired, Error, Fence, Found, ObjectStore, Read, Wanted, Write, Written};
use leasehold_persistence::queue::{self, BatchLimits, KeyHash, Queue, Queued, Submitter};
use leasehold_shards::Lease;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

const BATCH: BatchLimits = BatchLimits { calls: 512, bytes: 4 << 20, idle_yields: 2 };
/// With a number of callers in this range, a batch of commits *lingers*: it waits a little for more of them.
const BUSY_CALLERS: RangeInclusive<usize> = 4..=32;
/// A batch lingers for as long as the last one took, but between `MIN_LINGER` and `MAX_LINGER`. So a busy database gets
/// larger batches.
const MIN_LINGER: Duration = Duration::from_millis(2);
const MAX_LINGER: Duration = Duration::from_millis(8);
/// The pause after a batch that failed, so that a database that is away is not dialled for every call.
const PAUSE: Duration = Duration::from_millis(50);
/// The most time that a refusal by the database, such as a lock timeout, is expected to take.
const MAX_REFUSAL_TIME: Duration = Duration::from_secs(3);

pub(super) type Answers<'a, T> = BoxFuture<'a, Result<Vec<T>, Error>>;

/// What the store takes in batches.
pub(super) trait Call: Send + Sync + 'static {
    type Answer: Send;

    /// Whether a batch waits for more calls while many callers are at work.
    const LINGERS: bool = false;

    /// A batch has one call of each key at most.
    fn key(&self) -> KeyHash;
    fn bytes(&self) -> usize;

    /// The call is not sent if less than this is left until its deadline.
    fn time_needed(&self) -> Duration {
        Duration::ZERO
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer>;

    /// Whether the call has failed with its whole batch, perhaps because of another call.
    fn failed_with_batch(_: &Self::Answer) -> bool {
        false
    }
}

impl Call for Fence {
    type Answer = Acquired;

    fn key(&self) -> KeyHash {
        self.shard.into()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Acquired> {
        store.acquire(namespace, calls)
    }
}

impl Call for Read {
    type Answer = Found;

    fn key(&self) -> KeyHash {
        let name = match &self.wanted {
            Wanted::Row => &self.id.kind,
            Wanted::Result(name) | Wanted::Outcome(name) => name,
        };
        queue::hash(name) ^ queue::hash(&self.id.key)
    }

    fn bytes(&self) -> usize {
        self.max_bytes
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Found> {
        store.read(namespace, calls)
    }
}

impl Call for Write {
    /// The answer, and whether this write has raised the count of writes in its shard's record. See `restores` for that
    /// count.
    type Answer = (Written, bool);

    const LINGERS: bool = true;

    fn key(&self) -> KeyHash {
        let (_, commit) = self;
        queue::hash(&commit.id.kind) ^ queue::hash(&commit.id.key)
    }

    fn bytes(&self) -> usize {
        let (_, commit) = self;
        commit.bytes()
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        Box::pin(async move {
            let answers = store.write(namespace, calls).await?;
            let counted = Written::counted(&answers);
            Ok(answers.into_iter().enumerate().map(|(at, answer)| (answer, Some(at) == counted)).collect())
        })
    }

    fn failed_with_batch(answer: &Self::Answer) -> bool {
        let (written, _) = answer;
        *written == Written::BatchLocked || matches!(written, Written::Rows(error) if error.may_be_of_one_commit())
    }
}

/// Whether a call may have an effect. The batch and the caller both change this, so the caller knows it for certain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    Sent,
    /// The caller has timed out.
    GivenUp,
}

struct Job<C: Call> {
    call: C,
    lease: Option<Lease>,
    deadline: Instant,
    stage: Arc<Mutex<Stage>>,
    reply: oneshot::Sender<Result<C::Answer, Error>>,
}

impl<C: Call> Job<C> {
    /// Marks the call as sent, unless it is no longer wanted. Returns whether it has done so.
    fn begin(&self) -> bool {
        let time_needed = self.call.time_needed();
        let has_time = time_needed.is_zero() || Instant::now() + time_needed < self.deadline;
        let has_lease = self.lease.as_ref().is_none_or(|it| !it.valid_for().is_zero());

        let mut stage = lock(&self.stage);
        let is_wanted = *stage == Stage::Waiting && has_time && has_lease && !self.reply.is_closed();
        if is_wanted {
            *stage = Stage::Sent;
        }
        is_wanted
    }

    /// Notes that the call has had no effect, and waits to be sent again.
    fn wait_again(&self) {
        let mut stage = lock(&self.stage);
        if *stage == Stage::Sent {
            *stage = Stage::Waiting;
        }
    }
}

impl<C: Call> Queued for Job<C> {
    fn key(&self) -> KeyHash {
        self.call.key()
    }

    fn bytes(&self) -> usize {
        self.call.bytes()
    }
}

/// The queues for one sort of call, one for each partition. Dropping it ends their tasks.
pub(super) struct Batches<C: Call>(Vec<Submitter<Job<C>>>);

impl<C: Call> Batches<C> {
    pub fn start(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        let start = |store| {
            let (jobs, queue) = queue::channel(namespace, BATCH);
            tokio::spawn(run(Arc::clone(store), Arc::clone(namespace), queue));
            jobs
        };
        Self(partitions::stores(store).iter().map(start).collect())
    }

    /// Sends `call` to the partition of `shard`, and awaits its answer. It is not sent after the deadline or the
    /// lease's end.
    pub async fn call(
        &self,
        shard: u32,
        call: C,
        lease: Option<&Lease>,
        deadline: Instant,
    ) -> Result<C::Answer, Error> {
        let stage = Arc::new(Mutex::new(Stage::Waiting));
        let (reply, answer) = oneshot::channel();
        let job = Job { call, lease: lease.cloned(), deadline, stage: Arc::clone(&stage), reply };

        let jobs = partitions::of_shard(&self.0, shard);
        let answer = async { if jobs.send(job).await { answer.await.ok() } else { None } };
        match timeout_at(deadline, answer).await {
            Ok(Some(answer)) => answer,
            _ => match std::mem::replace(&mut *lock(&stage), Stage::GivenUp) {
                Stage::Sent => Err(Error::Unknown("the database has not answered".to_owned())),
                Stage::Waiting | Stage::GivenUp => {
                    Err(Error::Unavailable("the database is busy with earlier calls".to_owned()))
                }
            },
        }
    }
}

/// How the last batch has failed.
struct Failure {
    error: Error,
    /// The estimated time by which the next batch would fail in the same way. A call with an earlier deadline would
    /// time out before it got that refusal.
    next_by: Instant,
}

impl Failure {
    /// Fails the calls of `batch` that would probably fail like the last batch, without sending them.
    ///
    /// A call that is sent and then runs into its deadline would have an unknown outcome.
    async fn hold_back<C: Call>(&self, store: &dyn ObjectStore, batch: &mut Vec<Job<C>>) {
        if matches!(self.error, Error::Unavailable(_)) {
            fail(batch.extract_if(.., |job| job.deadline < self.next_by), &self.error);
        }
        if let Err(error) = store.reach().await {
            fail(batch.drain(..), &error);
            sleep(PAUSE).await;
        }
    }
}

fn fail<C: Call>(jobs: impl IntoIterator<Item = Job<C>>, error: &Error) {
    for job in jobs {
        // A caller that has left needs no answer.
        drop(job.reply.send(Err(error.clone())));
    }
}

/// Sends the batches of one queue, one after the other.
async fn run<C: Call>(store: Arc<dyn ObjectStore>, namespace: Arc<str>, mut queue: Queue<Job<C>>) {
    let mut failure: Option<Failure> = None;
    while let Some(mut batch) = queue.next_batch().await {
        if let Some(failure) = &failure {
            failure.hold_back(&*store, &mut batch).await;
        }

        let began = Instant::now();
        let answered = batch.len();
        let mut parts = vec![batch];
        while let Some(mut part) = parts.pop() {
            part.retain(Job::begin);
            if part.is_empty() {
                continue;
            }

            let calls = Vec::from_iter(part.iter().map(|job| &job.call));
            let answers = C::send(&*store, &namespace, &calls).await;
            let may_be_one_call = match &answers {
                Ok(answers) => answers.first().is_some_and(C::failed_with_batch),
                Err(error) => matches!(error, Error::Invalid(_)),
            };

            match answers {
                // One call may have failed them all, by a value that the database refuses, a constraint or a lock.
                // Halving finds it.
                _ if may_be_one_call && part.len() > 1 => {
                    part.iter().for_each(Job::wait_again);
                    let second_half = part.split_off(part.len() / 2);
                    parts.push(second_half);
                    parts.push(part);
                }
                Ok(answers) => {
                    failure = None;
                    for (job, answer) in part.into_iter().zip(answers) {
                        drop(job.reply.send(Ok(answer)));
                    }
                }
                Err(error) => {
                    fail(part, &error);
                    if !matches!(error, Error::Invalid(_)) {
                        if failure.is_none() {
                            tracing::warn!(%error, "the store of objects fails; calls are tried again until their deadlines");
                        }
                        let next_by = Instant::now() + (began.elapsed() * 3 / 2).min(MAX_REFUSAL_TIME);
                        failure = Some(Failure { error, next_by });
                        sleep(PAUSE).await;
                    }
                }
            }
        }

        if C::LINGERS {
            queue.linger(answered, BUSY_CALLERS, began.elapsed().clamp(MIN_LINGER, MAX_LINGER)).await;
        }
    }
}
