//! Crash marks: finds the alarm or message that keeps crashing its process, and stops it.
//!
//! An alarm that crashes its process is still due afterwards, so it would crash one owner of its shard after another. A
//! crashed process cannot report what it was running. So the owner stores a *mark* for the key before the run, and
//! removes it after the run. A mark that the next owner finds means that the run was under way during a crash.
//!
//! Two writes for every alarm would be too costly, so alarms are marked only after a crash:
//!
//! 1. Before an owner runs its first alarm of a kind in a shard, it stores [`Entry::Begin`]. When it hands the shard over
//!    in good order, it stores [`Entry::End`]. Without a crash, these are the only writes.
//! 2. Each new owner reads what the earlier ones have left, which is called a *survey*. A `Begin` without an `End` means a
//!    crash. The owner then *watches* every key with a pending alarm: it stores a row with room for that key's marks.
//! 3. Each run of a watched key is marked. Once a run finishes, the key loses its marks and is no longer watched.
//! 4. A crash also leaves marks on innocent keys that ran at the same time. So a key with several marks is a *suspect*, and
//!    runs beside no other suspect. If it goes on crashing, it is *stopped* until an operator retries it.
//!
//! There are two limits:
//!
//! - A mark is removed once its callback has returned. A later crash is not attributed to that key, even if the
//!   callback caused it, for example through work that it left running in the background.
//! - A survey returns at most `MAX_SURVEYED` (4,096) marked keys for each shard and kind, those with the most marks
//!   first. The owner treats any further key as having no marks. Such a key runs without a pause, and its count starts
//!   again.
//!
//! [`rules`] has the numbers and makes the decisions, and this module stores them. [`run`] follows one run of an alarm,
//! and [`stopped`] reports stopped alarms. [`messages`] applies the same rules to messages, and explains where a
//! stopped message is reported.

mod messages;
mod rules;
mod run;
mod stopped;

pub use messages::MessageMark;
pub(super) use rules::SUSPECT;
pub use rules::{Ending, RETRIED};
pub(super) use run::Run;

use super::Storage;
use super::batches::{Answers, Batches, Call};
use super::shard::Shard;
use crate::lock;
use leasehold_actors::extension::LeaseExt;
use leasehold_persistence::objects::marks::{Entry, MarkWrite, Marked, Scope, Survey, Work};
use leasehold_persistence::objects::{Error, ObjectId, ObjectStore};
use leasehold_persistence::queue::{self, KeyHash};
use leasehold_shards::Lease;
use rules::{History, Opening};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

/// The most keys that one statement begins to watch.
const WATCHED_AT_ONCE: u32 = 5000;

impl Call for MarkWrite {
    type Answer = Marked;

    fn key(&self) -> KeyHash {
        let (scope, entry) = self;
        queue::hash(&scope.kind) ^ entry.key().map_or(scope.fence.shard.into(), queue::hash)
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Marked> {
        store.write_marks(namespace, calls)
    }
}

/// The part of crash marks that all shards of a process share.
pub(super) struct Shared {
    writes: Batches<MarkWrite>,
    /// Has one permit, so that the process runs one suspect at a time.
    suspect: Arc<Semaphore>,
    /// Whether the tables of marks could be used at the last attempt.
    is_usable: AtomicBool,
    has_warned: AtomicBool,
}

impl Shared {
    pub fn start(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        Self {
            writes: Batches::start(store, namespace),
            suspect: Arc::new(Semaphore::new(1)),
            is_usable: false.into(),
            has_warned: false.into(),
        }
    }

    fn note_unusable(&self, why: &str) {
        self.is_usable.store(false, Ordering::Relaxed);
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(why, "crash marks cannot be stored, so an alarm that ends its process is not stopped");
        }
    }
}

type WorkOfKind = (Work, Arc<str>);

/// The histories of one shard under one lease, by sort of work and kind of object.
#[derive(Default)]
pub(super) struct Histories(Mutex<BTreeMap<WorkOfKind, watch::Sender<History>>>);

/// A handle for the marks of one sort of work, such as alarms, of one kind of object in one shard.
#[derive(Clone)]
pub(super) struct Marks {
    storage: Arc<Storage>,
    shard: Arc<Shard>,
    work: Work,
    kind: Arc<str>,
    history: watch::Sender<History>,
}

impl Marks {
    /// The marks of each shard in `leases`, in that order. A shard is surveyed only the first time under its lease.
    pub async fn of(storage: &Arc<Storage>, work: Work, kind: &Arc<str>, leases: &[Lease]) -> Result<Vec<Self>, Error> {
        let shards = Vec::from_iter(leases.iter().map(|lease| storage.shard(lease)));
        let name = (work, kind.clone());
        let known_marks = |shard: &Arc<Shard>| {
            let history = lock(&shard.histories.0).get(&name)?.clone();
            Some(Self { storage: Arc::clone(storage), shard: Arc::clone(shard), work, kind: kind.clone(), history })
        };

        let unsurveyed = Vec::from_iter(shards.iter().filter(|shard| known_marks(shard).is_none()));
        let scopes = unsurveyed.iter().map(|shard| scope(shard, work, kind)).collect::<Result<Vec<_>, _>>()?;
        let histories = survey(storage, &scopes).await?;

        for (shard, history) in unsurveyed.into_iter().zip(histories) {
            let stopped = history.stopped();
            // While one schedule of alarms replaces another, both may survey the shard. The first history is kept.
            let is_first = known_marks(shard).is_none();
            lock(&shard.histories.0).entry(name.clone()).or_insert_with(|| watch::Sender::new(history));
            if is_first && let Some(marks) = known_marks(shard) {
                for key in stopped {
                    tokio::spawn(marks.clone().await_retry(key));
                }
            }
        }

        Ok(shards.iter().map(|shard| known_marks(shard).expect("the store answers each scope")).collect())
    }

    pub fn lease(&self) -> &Lease {
        &self.shard.lease
    }

    /// How many keys have marks. Their alarms may be due and still not be allowed to run.
    pub fn count_marked(&self) -> usize {
        self.history.borrow().count_marked()
    }

    /// If an earlier owner has crashed, watches every key with a pending alarm. This must succeed before any alarm
    /// runs.
    pub async fn watch_after_crash(&self) -> Result<(), Error> {
        let store = &self.storage.partition(self.lease().shard()).store;
        let namespace = &self.storage.namespace;
        loop {
            let Opening::Watch(after) = self.history.borrow().opening().clone() else { return Ok(()) };
            let scope = scope(&self.shard, self.work, &self.kind)?;
            match store.watch_alarms(namespace, &scope, after.as_ref(), WATCHED_AT_ONCE).await {
                Ok(rest) => self.history.send_modify(|history| history.opened(rest)),
                Err(Error::Invalid(why)) => self.disable(&why),
                Err(error) => return Err(error),
            }
        }
    }

    /// Stores [`Entry::Begin`] unless it is there, so that the next owner can notice a crash. This must succeed before
    /// any alarm runs.
    pub async fn open(&self) -> Result<(), Error> {
        if *self.history.borrow().opening() == Opening::Begin {
            self.write(Entry::Begin).await?;
            self.history.send_modify(|history| history.opened(None));
        }
        Ok(())
    }

    /// Spawns a task that stores [`Entry::End`] once the shard is leaving and its runs have ended.
    ///
    /// That tells the next owner that this one did not crash. The shard's release waits for the task.
    fn close_at_hand_over(&self) {
        let marks = self.clone();
        let release = self.lease().delay_release();
        tokio::spawn(async move {
            let close = async {
                marks.lease().ending().await;
                marks.history.send_modify(History::leave);
                drop(marks.history.subscribe().wait_for(History::is_idle).await);

                let entry = marks.history.borrow().last_entry();
                if let Some(entry) = entry
                    && let Err(error) = marks.write(entry).await
                {
                    tracing::debug!(lease = %marks.lease(), %error, "the next owner will take this hand-over for a crash");
                }
            };
            let too_late = async {
                marks.lease().over().await;
                sleep(marks.storage.timeout).await;
            };

            tokio::select! {
                () = close => {}
                () = too_late => {}
            }
            drop(release);
        });
    }

    /// Makes one attempt to store `entry`. Returns `false` if its key is not watched, or the tables cannot be used.
    async fn write(&self, entry: Entry) -> Result<bool, Error> {
        let storage = &self.storage;
        let scope = scope(&self.shard, self.work, &self.kind)?;
        match storage.marks.writes.call(scope.fence.shard, (scope.clone(), entry), None, storage.deadline()).await {
            Ok(Marked::Applied) => Ok(true),
            Ok(Marked::NotWatched) => Ok(false),
            Ok(Marked::OtherFence) => {
                self.shard.retire(&scope.fence);
                Err(Error::Unavailable(format!("the database has another record of {}", self.lease())))
            }
            Err(Error::Invalid(why)) => {
                self.disable(&why);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Repeats [`write`](Self::write) until it succeeds or the lease is over. Returns whether it has succeeded.
    async fn insist(&self, entry: Entry) -> bool {
        // The batches have logged why a write fails.
        super::shard::insist(self.lease(), || self.write(entry.clone())).await.is_ok()
    }

    /// Goes on without storing marks, because their tables cannot be used.
    fn disable(&self, why: &str) {
        self.storage.marks.note_unusable(why);
        self.history.send_modify(History::disable);
    }
}

fn scope(shard: &Shard, work: Work, kind: &Arc<str>) -> Result<Scope, Error> {
    let fence = shard.fence().ok_or_else(|| Error::Unavailable(format!("{} is being acquired again", shard.lease)))?;
    Ok(Scope { fence, work, kind: kind.clone() })
}

/// Reads what earlier owners have left in each scope. If the tables cannot be used, the histories are empty and
/// disabled.
async fn survey(storage: &Storage, scopes: &[Scope]) -> Result<Vec<History>, Error> {
    if scopes.is_empty() {
        return Ok(Vec::new());
    }

    let scopes = Vec::from_iter(scopes);
    match storage.read_partitions(&scopes, |it| it.fence.shard, |store, name, it| store.survey(name, it)).await {
        Ok(surveys) => {
            storage.marks.is_usable.store(true, Ordering::Relaxed);
            Ok(surveys.into_iter().map(|survey| History::new(survey, storage.now_ms())).collect())
        }
        Err(Error::Invalid(why)) => {
            storage.marks.note_unusable(&why);
            let mut histories = Vec::from_iter(scopes.iter().map(|_| History::new(Survey::default(), 0)));
            histories.iter_mut().for_each(History::disable);
            Ok(histories)
        }
        Err(error) => Err(error),
    }
}

impl Storage {
    /// Forgets the crashes of an alarm that was dropped or erased, so that the object's next alarm is not stopped for them.
    ///
    /// # Errors
    /// The marks may still be there.
    pub async fn forget_crashes(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> Result<(), crate::Error> {
        let shard = self.shard(lease);
        let work = Work::Alarm;
        let kind = id.kind.clone();

        // A new owner may not have read the marks yet.
        if self.runs_alarms_of(&kind) {
            let surveyed = Marks::of(self, work, &kind, std::slice::from_ref(lease)).await;
            surveyed.map_err(|why| crate::Error::StoreUnavailable(format!("crash marks: {why}")))?;
        }
        let Some(history) = lock(&shard.histories.0).get(&(work, kind.clone())).cloned() else { return Ok(()) };

        let may_be_watched = history.borrow().is_watched();
        if may_be_watched {
            let marks = Marks { storage: Arc::clone(self), shard, work, kind, history: history.clone() };
            let written = marks.write(Entry::Forget(id.key.clone())).await;
            written.map_err(|why| crate::Error::StoreUnavailable(format!("crash marks: {why}")))?;
        }
        history.send_modify(|history| history.forget(&id.key));
        Ok(())
    }

    /// Stops watching up to `limit` keys that have expired. A key expires `MARKS_KEPT_MS` after its alarm was due, or
    /// after it was last marked. Stopped keys keep their marks.
    pub(super) async fn remove_expired_marks(&self, store: &dyn ObjectStore, limit: u32) -> Result<u64, Error> {
        if !self.marks.is_usable.load(Ordering::Relaxed) {
            return Ok(0);
        }
        store.remove_expired_marks(rules::STOPPED, limit).await
    }
}
