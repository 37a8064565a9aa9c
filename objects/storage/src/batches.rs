//! Gathers calls of one sort into batches, and gives them to each partition one after the other.

use crate::partitions;
use futures::future::BoxFuture;
use leasehold_persistence::objects::{Acquired, Error, Fence, Found, ObjectStore, Read, Wanted, Write, Written};
use leasehold_persistence::queue::{self, BatchLimits, KeyHash, Queue, Queued, Submitter};
use leasehold_shards::Lease;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

const BATCH: BatchLimits = BatchLimits { calls: 512, bytes: 4 << 20, idle_yields: 2 };
/// With so many callers at work, commits wait for each other. Most of a small batch's cost is the statement's.
const BUSY_CALLERS: RangeInclusive<usize> = 4..=32;
/// They wait as long as the last batch took, within these bounds. So a busy database gets larger batches.
const MIN_LINGER: Duration = Duration::from_millis(2);
const MAX_LINGER: Duration = Duration::from_millis(8);
/// The pause after a batch that failed, so that a database that is away is not dialled for every call.
const PAUSE: Duration = Duration::from_millis(50);
/// The most time that is kept free for a slow refusal, such as a lock timeout.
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
    /// With whether the shard's record has counted it.
    type Answer = (Written, bool);

    const LINGERS: bool = true;

    fn key(&self) -> KeyHash {
        queue::hash(&self.1.id.kind) ^ queue::hash(&self.1.id.key)
    }

    fn bytes(&self) -> usize {
        self.1.bytes()
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Self::Answer> {
        Box::pin(async move {
            let answers = store.write(namespace, calls).await?;
            let counted = Written::counted(&answers);
            Ok(answers.into_iter().enumerate().map(|(at, answer)| (answer, Some(at) == counted)).collect())
        })
    }

    fn failed_with_batch((written, _): &Self::Answer) -> bool {
        *written == Written::BatchLocked
    }
}

struct Job<C: Call> {
    call: C,
    lease: Option<Lease>,
    deadline: Instant,
    /// Whether it goes to the store. The batch and the caller's deadline race to set this.
    is_sent: Arc<OnceLock<bool>>,
    reply: oneshot::Sender<Result<C::Answer, Error>>,
}

impl<C: Call> Queued for Job<C> {
    fn key(&self) -> KeyHash {
        self.call.key()
    }

    fn bytes(&self) -> usize {
        self.call.bytes()
    }
}

/// The callers' side. Dropping it ends the tasks.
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

    /// The call goes to the partition of `shard`. It is not sent after its deadline, or after the end of `lease`.
    pub async fn call(
        &self,
        shard: u32,
        call: C,
        lease: Option<&Lease>,
        deadline: Instant,
    ) -> Result<C::Answer, Error> {
        let (is_sent, (reply, answer)) = (Arc::new(OnceLock::new()), oneshot::channel());
        let job = Job { call, lease: lease.cloned(), deadline, is_sent: Arc::clone(&is_sent), reply };
        let jobs = partitions::of_shard(&self.0, shard);
        let answer = async { if jobs.send(job).await { answer.await.ok() } else { None } };
        match timeout_at(deadline, answer).await {
            Ok(Some(answer)) => answer,
            _ if *is_sent.get_or_init(|| false) => Err(Error::Unknown("the database has not answered".to_owned())),
            _ => Err(Error::Unavailable("the database is busy with earlier calls".to_owned())),
        }
    }
}

/// How the last batch has failed.
struct Failure {
    error: Error,
    /// When the next batch would have failed in the same way.
    next_by: Instant,
}

impl Failure {
    /// Refuses the calls that would run into their deadline. Once they are sent, their outcome would be unknown.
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
    jobs.into_iter().for_each(|job| drop(job.reply.send(Err(error.clone()))));
}

async fn run<C: Call>(store: Arc<dyn ObjectStore>, namespace: Arc<str>, mut queue: Queue<Job<C>>) {
    let mut failure: Option<Failure> = None;
    while let Some(mut batch) = queue.next_batch().await {
        if let Some(failure) = &failure {
            failure.hold_back(&*store, &mut batch).await;
        }
        let is_wanted =
            |job: &Job<C>| !job.reply.is_closed() && job.lease.as_ref().is_none_or(|it| !it.valid_for().is_zero());
        batch.retain(|job| *job.is_sent.get_or_init(|| is_wanted(job)));
        let (began, answered, mut parts) = (Instant::now(), batch.len(), vec![batch]);
        while let Some(mut part) = parts.pop().filter(|part| !part.is_empty()) {
            let calls = Vec::from_iter(part.iter().map(|job| &job.call));
            let answers = C::send(&*store, &namespace, &calls).await;
            let may_be_one_call = match &answers {
                Ok(answers) => answers.first().is_some_and(C::failed_with_batch),
                Err(error) => matches!(error, Error::Invalid(_)),
            };
            // A caller that has left needs no answer.
            match answers {
                // K2: halving finds the call whose value the database refuses, or that waits for a lock.
                _ if may_be_one_call && part.len() > 1 => parts.extend([part.split_off(part.len() / 2), part]),
                Ok(answers) => {
                    failure = None;
                    part.into_iter().zip(answers).for_each(|(job, answer)| drop(job.reply.send(Ok(answer))));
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
