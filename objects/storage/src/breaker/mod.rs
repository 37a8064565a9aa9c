//! The circuit breaker: postpones a *routine* that crashes processes under many keys. A routine is the messages of one
//! method, or the alarms of one kind.
//!
//! Crash marks stop one key after five crashes, which is too slow if every key crashes. So suspicious runs of a routine
//! are recorded in the database before they begin, as *trials*. When trials of several keys have crashed, the routine
//! is *held*. [`rules`] decides, [`stored`] shares the state among the executors, and [`holds`] serves the operator.
//!
//! | When | Then |
//! | --- | --- |
//! | a trial's shard gets another owner before the trial has ended | The process that wants the next trial counts a crash. |
//! | the write of a trial has no answer | The work does not run, and the trial is taken back. |
//! | the database is away | The work waits, as it would for its commit. |
//! | the login may not use the table | The work runs, protected by crash marks alone. |

mod holds;
mod rules;
mod stored;

pub(crate) use rules::{Pause, after};

use crate::marks::Ending;
use crate::partitions::EPOCHS_WITHIN;
use crate::problems::Shown;
use crate::{Storage, lock, random_id, shard};
use futures::future::OptionFuture;
use leasehold_actors::extension::LeaseExt;
use leasehold_persistence::objects::Error;
use leasehold_persistence::objects::messages::Routine;
use leasehold_persistence::queue;
use leasehold_shards::Lease;
use rules::{Breaker, Candidate, Verdict};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stored::{FRESH, Stored};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How often a waiting trial checks whether the trial of another process has ended.
const POLL: Duration = Duration::from_millis(100);
/// How long work runs without breakers after their table was found unusable.
const UNUSABLE_FOR: Duration = Duration::from_secs(60);

/// The circuit breakers of all routines, as one process sees them.
#[derive(Default)]
pub(super) struct Breakers {
    stored: Stored,
    routines: Mutex<HashMap<Routine, Arc<Local>>>,
    /// A trial's *head start* is its first period, in which no other trial of its routine begins. If the routine has
    /// crashed before, its trial holds this lock during the head start. Two such routines then do not begin at the same
    /// time, so neither is blamed for the other's crash.
    alone: Arc<AsyncMutex<()>>,
    unusable_since: Mutex<Option<Instant>>,
    /// The tasks that show holds in `status`.
    shown: Mutex<HashMap<Routine, Shown>>,
}

/// The trials of one routine in this process.
#[derive(Default)]
struct Local {
    /// Lets one run at a time apply for a trial. It stays locked until that trial's head start is over.
    turns: Arc<AsyncMutex<()>>,
    tried: Mutex<Tried>,
}

/// How long the trials of this process have taken since the routine's last crash.
#[derive(Default)]
struct Tried {
    /// The time of that crash.
    since: i64,
    total: Duration,
}

impl Local {
    fn verdict(&self, breaker: &Breaker, run: &Candidate, now: i64) -> Verdict {
        let mut tried = lock(&self.tried);
        if tried.since != breaker.crashed_at {
            *tried = Tried { since: breaker.crashed_at, total: Duration::ZERO };
        }
        breaker.verdict(run, tried.total, now)
    }
}

/// Why work may not run now.
pub(crate) enum Refusal {
    /// The routine is held until this time, in Unix milliseconds.
    HeldUntil(i64),
    /// The work must run as a trial, and could not begin one before its deadline or before its shard began to leave.
    Busy,
    Store(Error),
}

/// A run that the breaker has recorded. Dropping it without [`end`](Self::end) counts as a crash.
pub struct Trial(oneshot::Sender<Ending>);

impl Trial {
    /// Reports that the run has ended without a crash.
    pub fn end(self, ending: Ending) {
        // The receiving task is gone only if the runtime is shutting down.
        self.0.send(ending).ok();
    }
}

/// The request of one message or alarm to its breaker, for permission to run.
#[derive(Clone)]
pub(crate) struct Admission {
    storage: Arc<Storage>,
    lease: Lease,
    routine: Routine,
    local: Arc<Local>,
    run: Candidate,
}

impl Admission {
    /// `marks` is the work's count of crash marks, or `None` if it cannot have crashed an earlier owner.
    pub fn new(
        storage: &Arc<Storage>,
        lease: &Lease,
        routine: Routine,
        key: &str,
        due: i64,
        marks: Option<u32>,
    ) -> Self {
        let local = Arc::clone(lock(&storage.breakers.routines).entry(routine.clone()).or_default());
        let is_inherited = marks.is_some_and(|marks| marks > 0 || due < storage.shard(lease).since_ms);
        let run = Candidate {
            id: random_id(),
            shard: lease.shard(),
            epoch: lease.epoch(),
            key: queue::hash(key),
            due,
            marks: marks.unwrap_or(0),
            is_inherited,
        };
        Self { storage: Arc::clone(storage), lease: lease.clone(), routine, local, run }
    }

    /// Waits until the work may run, and returns a trial if it must run as one. The caller must not cancel the future.
    pub async fn wait(self, deadline: Instant) -> Result<Option<Trial>, Refusal> {
        let unusable_since = &self.storage.breakers.unusable_since;
        if lock(unusable_since).is_some_and(|since| since.elapsed() < UNUSABLE_FOR) {
            return Ok(None);
        }

        match Box::pin(self.ask(deadline)).await {
            Err(Refusal::Store(Error::Invalid(why))) => {
                if lock(unusable_since).replace(Instant::now()).is_none() {
                    tracing::warn!(why, "breakers cannot be stored, so a method that ends many processes is not held");
                }
                Ok(None)
            }
            admitted => admitted,
        }
    }

    async fn ask(&self, deadline: Instant) -> Result<Option<Trial>, Refusal> {
        let Self { storage, routine, local, run, .. } = self;
        let mut turn = None;
        let mut max_age = FRESH;
        loop {
            let known = storage.breaker(routine, max_age).await.map_err(Refusal::Store)?;
            let breaker = &known.breaker;
            let now = storage.now_ms();
            match local.verdict(breaker, run, now) {
                Verdict::Run => return Ok(None),
                Verdict::HeldUntil(until) => {
                    storage.show_hold(&self.lease, routine);
                    return Err(Refusal::HeldUntil(until));
                }
                Verdict::RunAsTrial if turn.is_none() => {
                    // The verdict may change during the wait for the turn, so it is asked for again.
                    turn = Some(self.before(deadline, Arc::clone(&local.turns).lock_owned()).await?);
                    continue;
                }
                Verdict::RunAsTrial => max_age = Duration::ZERO,
            }

            // The work must run as a trial. It can begin one unless the previous trial has crashed or is in its head
            // start.
            if self.has_crashed(breaker.running()).await.map_err(Refusal::Store)? {
                let has_culprit = breaker.running_since().is_some_and(|since| storage.is_explained(since));
                let count = |it: &mut Breaker| if has_culprit { it.excuse_trial() } else { it.note_crash(now) };
                storage.swap_breaker(routine, &known, count).await.map_err(Refusal::Store)?;
            } else if !breaker.is_taken(now) {
                let alone = breaker.has_crashes().then(|| Arc::clone(&storage.breakers.alone).lock_owned());
                let alone = self.before(deadline, OptionFuture::from(alone)).await?;
                match storage.swap_breaker(routine, &known, |it| it.begin(*run, storage.now_ms())).await {
                    Ok(true) => return Ok(Some(self.begin(breaker.head_start(), [turn, alone]))),
                    Ok(false) => continue,
                    Err(error @ Error::Unknown(_)) => {
                        // The trial may be recorded. It is ended at once, so that it cannot count as a crash.
                        self.begin(breaker.head_start(), [turn, alone]).end(Ending::Unfinished);
                        return Err(Refusal::Store(error));
                    }
                    Err(error) => return Err(Refusal::Store(error)),
                }
            }

            self.before(deadline, sleep(POLL)).await?;
        }
    }

    /// Awaits `wait`, unless the deadline or the end of the lease comes first.
    async fn before<T>(&self, deadline: Instant, wait: impl Future<Output = T>) -> Result<T, Refusal> {
        tokio::select! {
            biased;
            () = self.lease.ending() => Err(Refusal::Busy),
            done = timeout_at(deadline, wait) => match done {
                Ok(done) if Instant::now() < deadline => Ok(done),
                Ok(_) | Err(_) => Err(Refusal::Busy),
            },
        }
    }

    /// Whether the shard of the `running` trial has a later owner. The trial's process then never reported its end.
    async fn has_crashed(&self, running: Option<Candidate>) -> Result<bool, Error> {
        let Some(running) = running else { return Ok(false) };
        let partition = self.storage.partition(running.shard);
        let read = partition.store.epochs(&self.storage.namespace);
        let epochs = match partition.number {
            None => read.await?,
            Some(_) if partition.is_away() => return Ok(false),
            // A partition that fails proves no crash, and must not hold up the work of the others.
            Some(_) => timeout(EPOCHS_WITHIN, read).await.ok().and_then(Result::ok).unwrap_or_default(),
        };
        Ok(epochs.iter().any(|(shard, epoch)| *shard == running.shard && *epoch > running.epoch))
    }

    /// Spawns the task that stores the end of a recorded trial. It releases `locks` when the trial ends or its head
    /// start is over, whichever comes first.
    fn begin(&self, head_start: Duration, locks: [Option<OwnedMutexGuard<()>>; 2]) -> Trial {
        let own = self.clone();
        let release = self.lease.delay_release();
        let (end, mut ended) = oneshot::channel();
        tokio::spawn(async move {
            let began = Instant::now();
            let within_head_start = timeout(head_start, &mut ended).await;
            match within_head_start {
                Ok(Ok(ending)) => own.insist(|it| it.end(&own.run, ending)).await,
                // The `Trial` was dropped. It stays recorded as running, and so counts as a crash.
                Ok(Err(_)) => return,
                Err(_) => own.insist(|it| it.end_head_start(&own.run)).await,
            }
            lock(&own.local.tried).total += began.elapsed();
            drop(locks);

            if within_head_start.is_err()
                && let Ok(ending) = ended.await
            {
                own.insist(|it| it.end(&own.run, ending)).await;
            }
            drop(release);
        });
        Trial(end)
    }

    /// Stores `change`, and tries again until the lease is over.
    async fn insist(&self, change: impl Fn(&mut Breaker) + Sync) {
        if let Err(error) = shard::insist(&self.lease, || self.storage.change_breaker(&self.routine, &change)).await {
            tracing::warn!(routine = %self.routine, %error, "the end of a run was not stored, and will count as a crash");
        }
    }
}
