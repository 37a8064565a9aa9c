//! Holds a method's messages, or a kind's alarms, that end processes under many keys. Crash marks stop only one key each.
//!
//! [`rules`] decides, and [`stored`] shares that with the other executors.
//!
//! | When | Then |
//! | --- | --- |
//! | a trial's shard gets another owner first | Whoever wants the next trial counts a crash. |
//! | the write of a trial has no answer | The work does not run, and the trial is taken back. |
//! | the database is away | The work waits, as it would for its commit. |
//! | the login may not use the table | The work runs, and only crash marks protect. |

mod holds;
mod rules;
mod stored;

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
use tokio::sync::{Mutex as Turns, OwnedMutexGuard, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// How often a process looks whether the trial of another has ended.
const POLL: Duration = Duration::from_millis(100);
/// How long a table that cannot be used is left alone.
const UNUSABLE_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Breakers {
    stored: Stored,
    routines: Mutex<HashMap<Routine, Arc<Local>>>,
    /// Held in the head start of a routine that has crashed, so that two of them do not get each other's blame.
    alone: Arc<Turns<()>>,
    unusable_since: Mutex<Option<Instant>>,
    shown: Mutex<HashMap<Routine, Shown>>,
}

/// The trials of one routine in this process.
#[derive(Default)]
struct Local {
    turns: Arc<Turns<()>>,
    /// The time of the last crash, and how long they have taken since.
    tried_for: Mutex<(i64, Duration)>,
}

impl Local {
    fn verdict(&self, breaker: &Breaker, run: &Candidate, now: i64) -> Verdict {
        let mut tried_for = lock(&self.tried_for);
        if tried_for.0 != breaker.crashed_at {
            *tried_for = (breaker.crashed_at, Duration::ZERO);
        }
        breaker.verdict(run, tried_for.1, now)
    }
}

/// Why work may not run now.
pub(crate) enum Refusal {
    /// In Unix milliseconds.
    HeldUntil(i64),
    /// Its turn has not come in time, or its shard is leaving.
    Busy,
    Store(Error),
}

/// A run that the breaker has recorded. Dropping it without [`end`](Self::end) counts as a crash.
pub struct Trial(oneshot::Sender<Ending>);

impl Trial {
    /// Its process lives on.
    pub fn end(self, ending: Ending) {
        // Its task ends first only with the runtime.
        self.0.send(ending).ok();
    }
}

/// One message or alarm that asks its breaker.
#[derive(Clone)]
pub(crate) struct Admission {
    storage: Arc<Storage>,
    lease: Lease,
    routine: Routine,
    local: Arc<Local>,
    run: Candidate,
}

impl Admission {
    /// `marks` is `None` if no owner can have crashed on this work.
    pub fn new(
        storage: &Arc<Storage>,
        lease: &Lease,
        (routine, key): (Routine, &str),
        due: i64,
        marks: Option<u32>,
    ) -> Self {
        let local = Arc::clone(lock(&storage.breakers.routines).entry(routine.clone()).or_default());
        let is_inherited = marks.is_some_and(|marks| marks > 0 || due < storage.shard(lease).since_ms);
        let (shard, epoch, key, marks) = (lease.shard(), lease.epoch(), queue::hash(key), marks.unwrap_or(0));
        let run = Candidate { id: random_id(), shard, epoch, key, due, marks, is_inherited };
        Self { storage: Arc::clone(storage), lease: lease.clone(), routine, local, run }
    }

    /// Waits until the work may run. Run it to its end.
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
        let (mut turn, mut age) = (None, FRESH);
        loop {
            let known = storage.breaker(routine, age).await.map_err(Refusal::Store)?;
            let (breaker, now) = (&known.breaker, storage.now_ms());
            match local.verdict(breaker, run, now) {
                Verdict::Run => return Ok(None),
                Verdict::HeldUntil(until) => {
                    storage.show_hold(&self.lease, routine);
                    return Err(Refusal::HeldUntil(until));
                }
                Verdict::RunAsTrial if turn.is_none() => {
                    turn = Some(self.before(deadline, Arc::clone(&local.turns).lock_owned()).await?);
                    continue;
                }
                Verdict::RunAsTrial => age = Duration::ZERO,
            }
            if self.has_crashed(breaker.running()).await.map_err(Refusal::Store)? {
                storage.swap_breaker(routine, &known, |it| it.note_crash(now)).await.map_err(Refusal::Store)?;
            } else if !breaker.is_taken(now) {
                let alone = breaker.has_crashes().then(|| Arc::clone(&storage.breakers.alone).lock_owned());
                let alone = self.before(deadline, OptionFuture::from(alone)).await?;
                match storage.swap_breaker(routine, &known, |it| it.begin(*run, storage.now_ms())).await {
                    Ok(true) => return Ok(Some(self.begin(breaker.head_start(), [turn, alone]))),
                    Ok(false) => continue,
                    Err(error @ Error::Unknown(_)) => {
                        self.begin(breaker.head_start(), [turn, alone]).end(Ending::Unfinished);
                        return Err(Refusal::Store(error));
                    }
                    Err(error) => return Err(Refusal::Store(error)),
                }
            }
            self.before(deadline, sleep(POLL)).await?;
        }
    }

    async fn before<T>(&self, deadline: Instant, wait: impl Future<Output = T>) -> Result<T, Refusal> {
        tokio::select! {
            biased;
            () = self.lease.ending() => Err(Refusal::Busy),
            done = timeout_at(deadline, wait) => done.ok().filter(|_| Instant::now() < deadline).ok_or(Refusal::Busy),
        }
    }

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

    /// `turns` are held until the head start is over.
    fn begin(&self, head_start: Duration, turns: [Option<OwnedMutexGuard<()>>; 2]) -> Trial {
        let (own, release, (end, mut ended)) = (self.clone(), self.lease.delay_release(), oneshot::channel());
        tokio::spawn(async move {
            let began = Instant::now();
            let early = timeout(head_start, &mut ended).await;
            match early {
                Ok(Ok(ending)) => own.insist(|it| it.end(&own.run, ending)).await,
                Ok(Err(_)) => return,
                Err(_) => own.insist(|it| it.end_head_start(&own.run)).await,
            }
            lock(&own.local.tried_for).1 += began.elapsed();
            drop(turns);
            if early.is_err()
                && let Ok(ending) = ended.await
            {
                own.insist(|it| it.end(&own.run, ending)).await;
            }
            drop(release);
        });
        Trial(end)
    }

    async fn insist(&self, change: impl Fn(&mut Breaker) + Sync) {
        if let Err(error) = shard::insist(&self.lease, || self.storage.change_breaker(&self.routine, &change)).await {
            tracing::warn!(routine = %self.routine, %error, "the end of a run was not stored, and will count as a crash");
        }
    }
}
