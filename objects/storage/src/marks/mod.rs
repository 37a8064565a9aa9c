//! Finds the work that ends processes, by marks in the store. [`rules`] decides, and this module stores what it says.
//!
//! Without a crash, an owner writes twice for each shard and kind: before its first run, and when it hands the shard over.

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

const WATCHED_AT_ONCE: u32 = 5000;

impl Call for MarkWrite {
    type Answer = Marked;

    fn key(&self) -> KeyHash {
        queue::hash(&self.0.kind) ^ self.1.key().map_or(self.0.fence.shard.into(), queue::hash)
    }

    fn bytes(&self) -> usize {
        0
    }

    fn send<'a>(store: &'a dyn ObjectStore, namespace: &'a str, calls: &'a [&Self]) -> Answers<'a, Marked> {
        store.write_marks(namespace, calls)
    }
}

/// What all shards of a process share.
pub(super) struct Shared {
    writes: Batches<MarkWrite>,
    /// Held by the suspect that runs.
    suspect: Arc<Semaphore>,
    /// Whether the last survey found the tables usable.
    is_usable: AtomicBool,
    has_warned: AtomicBool,
}

impl Shared {
    pub fn start(store: &Arc<dyn ObjectStore>, namespace: &Arc<str>) -> Self {
        let (writes, suspect) = (Batches::start(store, namespace), Arc::new(Semaphore::new(1)));
        Self { writes, suspect, is_usable: false.into(), has_warned: false.into() }
    }

    fn note_unusable(&self, why: &str) {
        self.is_usable.store(false, Ordering::Relaxed);
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(why, "crash marks cannot be stored, so an alarm that ends its process is not stopped");
        }
    }
}

type WorkOfKind = (Work, Arc<str>);

/// What is known of one assignment, by sort of work and kind.
#[derive(Default)]
pub(super) struct Histories(Mutex<BTreeMap<WorkOfKind, watch::Sender<History>>>);

/// The marks of one sort of work of one kind, in one assignment.
#[derive(Clone)]
pub(super) struct Marks {
    storage: Arc<Storage>,
    shard: Arc<Shard>,
    work: Work,
    kind: Arc<str>,
    history: watch::Sender<History>,
}

impl Marks {
    /// The marks under each of `leases`. The store is read once for each assignment.
    pub async fn of(storage: &Arc<Storage>, work: Work, kind: &Arc<str>, leases: &[Lease]) -> Result<Vec<Self>, Error> {
        let (shards, name) = (Vec::from_iter(leases.iter().map(|lease| storage.shard(lease))), (work, kind.clone()));
        let marks = |shard: &Arc<Shard>| {
            let (history, kind) = (lock(&shard.histories.0).get(&name)?.clone(), kind.clone());
            Some(Self { storage: Arc::clone(storage), shard: Arc::clone(shard), work, kind, history })
        };
        let new = Vec::from_iter(shards.iter().filter(|shard| marks(shard).is_none()));
        let scopes = new.iter().map(|shard| scope(shard, work, kind)).collect::<Result<Vec<_>, _>>()?;
        for (shard, history) in new.into_iter().zip(survey(storage, &scopes).await?) {
            let stopped = history.stopped();
            // A schedule that replaces another may survey at the same time.
            let is_first = marks(shard).is_none();
            lock(&shard.histories.0).entry(name.clone()).or_insert_with(|| watch::Sender::new(history));
            if let Some(marks) = marks(shard).filter(|_| is_first) {
                stopped.into_iter().for_each(|key| drop(tokio::spawn(marks.clone().await_retry(key))));
            }
        }
        Ok(shards.iter().map(|shard| marks(shard).expect("the store answers each scope")).collect())
    }

    pub fn lease(&self) -> &Lease {
        &self.shard.lease
    }

    /// How many keys may be due and still not run.
    pub fn count_marked(&self) -> usize {
        self.history.borrow().count_marked()
    }

    /// After a crash, has every pending key watched. It must succeed before a run is marked.
    pub async fn watch_after_crash(&self) -> Result<(), Error> {
        let (store, namespace) = (&self.storage.partition(self.lease().shard()).store, &self.storage.namespace);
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

    /// Notes that this owner runs work. It must succeed before a run is marked.
    pub async fn open(&self) -> Result<(), Error> {
        if *self.history.borrow().opening() == Opening::Begin {
            self.write(Entry::Begin).await?;
            self.history.send_modify(|history| history.opened(None));
        }
        Ok(())
    }

    /// Tells the next owner that this one did not crash, once the shard leaves and its runs have ended.
    fn close_at_hand_over(&self) {
        let (marks, release) = (self.clone(), self.lease().delay_release());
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

    /// One attempt. Returns whether the entry was stored.
    async fn write(&self, entry: Entry) -> Result<bool, Error> {
        let (storage, scope) = (&self.storage, scope(&self.shard, self.work, &self.kind)?);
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

    /// Tries until the lease is over, and at least once. Returns whether that has worked.
    async fn insist(&self, entry: Entry) -> bool {
        // The batches have logged why a write fails.
        super::shard::insist(self.lease(), || self.write(entry.clone())).await.is_ok()
    }

    fn disable(&self, why: &str) {
        self.storage.marks.note_unusable(why);
        self.history.send_modify(History::disable);
    }
}

fn scope(shard: &Shard, work: Work, kind: &Arc<str>) -> Result<Scope, Error> {
    let fence = shard.fence().ok_or_else(|| Error::Unavailable(format!("{} is being acquired again", shard.lease)))?;
    Ok(Scope { fence, work, kind: kind.clone() })
}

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
    /// Forgets the crashes of an alarm that an operator has removed, so that the object's next alarm is not stopped for them.
    ///
    /// # Errors
    /// The marks may still be there.
    pub async fn forget_crashes(self: &Arc<Self>, lease: &Lease, id: &ObjectId) -> Result<(), crate::Error> {
        let (shard, work, kind) = (self.shard(lease), Work::Alarm, id.kind.clone());
        let Some(history) = lock(&shard.histories.0).get(&(work, kind.clone())).cloned() else { return Ok(()) };
        if history.borrow().entry_before(&id.key).is_some() {
            let marks = Marks { storage: Arc::clone(self), shard, work, kind, history: history.clone() };
            let written = marks.write(Entry::Forget(id.key.clone())).await;
            written.map_err(|why| crate::Error::StoreUnavailable(format!("crash marks: {why}")))?;
        }
        history.send_modify(|history| history.forget(&id.key));
        Ok(())
    }

    /// Forgets up to `limit` watched keys whose work has not run long after it was due. Stopped ones stay.
    pub(super) async fn remove_expired_marks(&self, store: &dyn ObjectStore, limit: u32) -> Result<u64, Error> {
        if !self.marks.is_usable.load(Ordering::Relaxed) {
            return Ok(0);
        }
        store.remove_expired_marks(rules::STOPPED, limit).await
    }
}
