//! Objects in memory, for tests. It can lose answers and deliver writes late.

mod database_mark;
mod effects;
mod inbox;
mod marks;
mod memos;
mod message_rows;
mod messages;
mod operations;
mod stages;
mod tables;

use super::evidence::Evidence;
use super::inbox::InboxStore;
use super::messages::StoreTime;
use super::{
    Acquired, Alarm, Change, Encoded, Error, Fence, Found, ObjectId, ObjectStore, RESULTS_KEPT_MS, Read, Row,
    SecretChange, Wanted, Write, Written,
};
use async_trait::async_trait;
use leasehold_model::StoreMark;
use leasehold_model::poison::abort_or_recover;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// What goes wrong with a batch of writes. The caller gets [`Error::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The batch is carried out, but its answer is lost.
    AnswerLost,
    /// The batch arrives only when the test calls [`MemoryObjectStore::deliver_late_writes`].
    Delayed,
}

/// How a [`MemoryObjectStore`] treats all batches of writes, until the test says otherwise.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Health {
    /// They are carried out.
    #[default]
    Well,
    /// They wait.
    Slow,
    /// They fail with [`Error::Unavailable`].
    Away,
}

/// The present time of all stores in memory. Only its order matters, so it is a counter.
fn store_time() -> StoreTime {
    static NEXT: AtomicI64 = AtomicI64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

struct Stored {
    shard: u32,
    row: Row,
    retry: AlarmRetry,
}

/// How an alarm was postponed.
#[derive(Clone, Default)]
struct AlarmRetry {
    until: i64,
    failures: u32,
    evidence: Option<Arc<Evidence>>,
}

impl Stored {
    fn alarm(&self, id: &ObjectId) -> Option<Alarm> {
        let at = self.row.alarm?;
        let due = at.max(self.retry.until);
        Some(Alarm { shard: self.shard, key: id.key.clone(), at, due, failures: self.retry.failures })
    }
}

/// Alarms by due time and key.
type Alarms = BTreeMap<(i64, Arc<str>), Alarm>;

#[derive(Default)]
struct Namespace {
    shard_count: Option<u32>,
    database_mark: Option<StoreMark>,
    fences: BTreeMap<u32, Fence>,
    objects: BTreeMap<ObjectId, Stored>,
    /// An index of the alarms of `objects`, by kind and shard.
    alarms: BTreeMap<(Arc<str>, u32), Alarms>,
    /// By object and idempotency key: the result, and the milliseconds until it expires.
    results: BTreeMap<(ObjectId, Arc<str>), (Arc<str>, i64)>,
    marks: marks::Scopes,
    breakers: BTreeMap<super::messages::Routine, String>,
    effects: effects::Tables,
    users_tables: tables::Scratch,
}

#[derive(Default)]
struct State {
    namespaces: BTreeMap<String, Namespace>,
    /// The fault of each of the next batches of writes, and whether the read after that batch fails.
    faults: VecDeque<(Fault, bool)>,
    fails_next_read: bool,
    refused_discards: u32,
    pages_read: usize,
    messages_and_memos_read: usize,
    /// The delayed writes, each with its namespace.
    late: Vec<(String, Write)>,
}

/// An [`ObjectStore`] in memory, into which a test can inject faults.
#[derive(Default)]
pub struct MemoryObjectStore {
    state: Mutex<State>,
    health: watch::Sender<Health>,
    partitions: Vec<Arc<dyn ObjectStore>>,
}

impl MemoryObjectStore {
    /// A store whose objects are in `partitions`.
    #[must_use]
    pub fn with_partitions(partitions: &[Arc<Self>]) -> Self {
        Self { partitions: partitions.iter().map(|it| Arc::clone(it) as _).collect(), ..Self::default() }
    }

    /// Sets how writes are treated from now on, including those that wait.
    pub fn set_health(&self, health: Health) {
        self.health.send_replace(health);
    }

    /// Fails the next `batches` that discard a message with [`Error::Unavailable`].
    pub fn refuse_discards(&self, batches: u32) {
        self.state().refused_discards += batches;
    }

    /// Injects `fault` into the next batch of writes that has no fault yet. If `hides_outcome` is set, the read after
    /// that batch fails too, so that the writer cannot look up the outcome.
    pub fn fail_next_write(&self, fault: Fault, hides_outcome: bool) {
        self.state().faults.push_back((fault, hides_outcome));
    }

    /// How many pages of entries have been read so far.
    pub fn pages_read(&self) -> usize {
        self.state().pages_read
    }

    /// How many messages and memos have been asked for so far.
    pub fn messages_and_memos_read(&self) -> usize {
        self.state().messages_and_memos_read
    }

    /// Carries out the writes that were [delayed](Fault::Delayed).
    ///
    /// # Panics
    /// If the database of the user's tables fails.
    pub fn deliver_late_writes(&self) -> Vec<Written> {
        let State { namespaces, late, .. } = &mut *self.state();
        let deliver = |(namespace, write)| namespaces.entry(namespace).or_default().write_all(&[&write]);
        late.drain(..).map(deliver).flat_map(|answers| answers.expect("it is in memory")).collect()
    }

    /// Makes all results and outcomes older, and removes those that expire. They do not age in any other way in this
    /// store.
    pub fn age_results(&self, by_ms: i64) {
        for namespace in self.state().namespaces.values_mut() {
            for (_, left_ms) in namespace.results.values_mut() {
                *left_ms = left_ms.saturating_sub(by_ms);
            }
            namespace.results.retain(|_, (_, left)| *left > 0);
            namespace.effects.age_outcomes(by_ms);
        }
    }

    /// The earliest time at which an alarm is due, from `from` on.
    pub fn next_alarm(&self, from: i64) -> Option<i64> {
        let next = |alarms: &Alarms| alarms.range((from, Arc::from(""))..).next().map(|(_, alarm)| alarm.due);
        self.state().namespaces.values().flat_map(|it| it.alarms.values()).filter_map(next).min()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(abort_or_recover)
    }

    fn within<T>(&self, namespace: &str, work: impl FnOnce(&mut Namespace) -> T) -> Result<T, Error> {
        Ok(work(self.state().namespaces.entry(namespace.to_owned()).or_default()))
    }
}

impl Namespace {
    fn acquire(&mut self, fence: &Fence) -> Acquired {
        if let Some(other) = self.fences.get(&fence.shard).filter(|it| !fence.may_replace(it)) {
            return Acquired::Fenced(other.epoch);
        }
        let record = fence.replacing(self.fences.get(&fence.shard));
        let writes = record.writes;
        let previous_epoch = self.fences.insert(fence.shard, record).map_or(0, |it| it.epoch);
        Acquired::Yes { writes, previous_epoch }
    }

    fn read(&self, Read { fence, id, wanted, max_bytes }: &Read) -> Found {
        if !fence.is_confirmed_by(self.fences.get(&fence.shard)) {
            return Found::OtherFence;
        }

        let as_row =
            |(json, _): &(Arc<str>, _)| Row { version: 1, state: Some(Encoded::Json(json.clone())), ..Row::default() };
        let row = match wanted {
            Wanted::Result(key) => self.results.get(&(id.clone(), key.clone())).map(as_row),
            Wanted::Outcome(call) => self.effects.outcomes.get(&(id.clone(), call.clone())).map(as_row),
            Wanted::Row => self.objects.get(id).map(|stored| stored.row.clone()),
        };
        let row = row.unwrap_or_default();

        let size = row.state.as_ref().map_or(0, |state| state.as_bytes().len());
        if size > *max_bytes { Found::Larger(size) } else { Found::Row(row) }
    }

    fn write_batch(&mut self, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        let answers = self.write_all(writes)?;
        if let Some(first) = Written::counted(&answers) {
            let (fence, _) = writes[first];
            self.fences.entry(fence.shard).and_modify(|record| record.writes += 1);
        }
        Ok(answers)
    }

    fn write_all(&mut self, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        if writes.iter().any(|(_, commit)| commit.tables.is_some()) {
            return self.write_with_rows(writes);
        }
        Ok(writes.iter().map(|write| self.write(write)).collect())
    }

    fn write(&mut self, write: &Write) -> Written {
        if let Some(refusal) = self.refusal(write) {
            return refusal;
        }
        self.apply(write);
        Written::Applied
    }

    fn refusal(&self, (fence, commit): &Write) -> Option<Written> {
        if !fence.is_confirmed_by(self.fences.get(&fence.shard)) {
            return Some(Written::OtherFence);
        }

        let version = self.objects.get(&commit.id).map_or(0, |it| it.row.version);
        let has_result =
            commit.result.as_ref().is_some_and(|(key, _)| self.results.contains_key(&(commit.id.clone(), key.clone())));
        if !commit.follows(version) || has_result || self.effects.lacks_taken_memo(fence.shard, &commit.memos) {
            return Some(Written::Conflict);
        }
        self.effects.refusal(fence.shard, commit)
    }

    fn apply(&mut self, (fence, commit): &Write) {
        let stored = self.objects.get(&commit.id);
        let row = stored.map(|it| it.row.clone()).unwrap_or_default();
        let old_retry = stored.map(|it| it.retry.clone()).unwrap_or_default();

        self.effects.apply(fence.shard, commit);
        self.effects.change_memos(fence.shard, &commit.memos);
        let retry = match commit.change {
            Change::Postpone { until, failures, ref error } => {
                AlarmRetry { until, failures, evidence: error.clone().or(old_retry.evidence) }
            }
            Change::Save { alarm: Some(_), .. } | Change::Replace { .. } => AlarmRetry::default(),
            Change::Save { alarm: None, .. } | Change::Keep | Change::Output | Change::Delete => old_retry,
        };
        self.put(&commit.id, Stored { shard: fence.shard, row: commit.applied_to(&row), retry });
        if let Some((key, json)) = commit.result.clone() {
            self.results.insert((commit.id.clone(), key), (json, RESULTS_KEPT_MS));
        }
    }

    /// Replaces an object, and keeps the index of alarms in step. A row of version 0 removes the object.
    fn put(&mut self, id: &ObjectId, stored: Stored) {
        if let Some(old) = self.objects.remove(id).and_then(|it| it.alarm(id)) {
            self.alarms.entry((id.kind.clone(), old.shard)).or_default().remove(&(old.due, old.key));
        }
        if stored.row.version == 0 {
            return;
        }

        if let Some(new) = stored.alarm(id) {
            self.alarms.entry((id.kind.clone(), new.shard)).or_default().insert((new.due, new.key.clone()), new);
        }
        self.objects.insert(id.clone(), stored);
    }

    fn alarms(&self, kind: &str, shard: u32, limit: u32) -> Vec<Alarm> {
        let alarms = self.alarms.get(&(kind.into(), shard)).into_iter().flat_map(BTreeMap::values);
        alarms.take(limit as usize).cloned().collect()
    }
}

#[async_trait]
impl ObjectStore for MemoryObjectStore {
    async fn register(&self, namespace: &str, shard_count: u32) -> Result<u32, Error> {
        self.within(namespace, |it| *it.shard_count.get_or_insert(shard_count))
    }

    fn partitions(&self) -> &[Arc<dyn ObjectStore>] {
        &self.partitions
    }

    fn inbox(&self) -> Result<&dyn InboxStore, Error> {
        Ok(self)
    }

    async fn acquire(&self, namespace: &str, fences: &[&Fence]) -> Result<Vec<Acquired>, Error> {
        self.within(namespace, |it| fences.iter().map(|fence| it.acquire(fence)).collect())
    }

    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error> {
        if std::mem::take(&mut self.state().fails_next_read) {
            return Err(Error::Invalid("the test hides the outcome of a write".to_owned()));
        }
        self.within(namespace, |it| reads.iter().map(|read| it.read(read)).collect())
    }

    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error> {
        if *self.health.borrow() == Health::Slow {
            self.health.subscribe().wait_for(|it| *it != Health::Slow).await.expect("the store has the sender");
        }
        if *self.health.borrow() == Health::Away {
            return Err(Error::Unavailable("the test keeps the database away".to_owned()));
        }

        let write = || self.within(namespace, |it| it.write_batch(writes))?;
        let Some((fault, hides_outcome)) = self.state().faults.pop_front() else { return write() };

        match fault {
            Fault::AnswerLost => drop(write()?),
            Fault::Delayed => {
                self.state().late.extend(writes.iter().map(|it| (namespace.to_owned(), inbox::detached(it))))
            }
        }
        self.state().fails_next_read = hides_outcome;
        Err(Error::Unknown("the connection broke".to_owned()))
    }

    async fn kinds(&self, namespace: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        self.within(namespace, |it| {
            let mut kinds = Vec::from_iter(it.objects.keys().map(|id| id.kind.clone()));
            kinds.dedup();
            kinds.truncate(limit as usize);
            kinds
        })
    }

    async fn keys(&self, namespace: &str, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, Error> {
        let later = (Bound::Excluded(ObjectId { kind: kind.into(), key: after.into() }), Bound::Unbounded);
        self.within(namespace, |it| {
            let ids = it.objects.range(later).map(|(id, _)| id).take_while(|id| *id.kind == *kind);
            ids.take(limit as usize).map(|id| id.key.clone()).collect()
        })
    }

    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error> {
        self.within(namespace, |it| shards.iter().flat_map(|&(shard, limit)| it.alarms(kind, shard, limit)).collect())
    }

    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error> {
        self.within(namespace, |stored| {
            let mut found = Vec::new();
            for &(shard, limit) in shards {
                let latest_first = stored.alarms(kind, shard, u32::MAX).into_iter().rev();
                found.extend(latest_first.filter(|alarm| alarm.due <= now).take(limit as usize));
            }
            found
        })
    }

    /// Does nothing, because [`Self::age_results`] removes results as they expire.
    async fn remove_expired_results(&self, _: u32) -> Result<u64, Error> {
        Ok(0)
    }

    /// Does nothing, because [`Self::age_results`] removes outcomes too.
    async fn remove_expired_outcomes(&self, _: u32) -> Result<u64, Error> {
        Ok(0)
    }

    fn has_effects(&self) -> bool {
        true
    }

    async fn secret(&self, namespace: &str, change: SecretChange<'_>) -> Result<Option<String>, Error> {
        self.within(namespace, |it| match change {
            SecretChange::None => it.effects.secret.clone(),
            SecretChange::Create(new) => Some(it.effects.secret.get_or_insert_with(|| new.to_owned()).clone()),
            SecretChange::Replace(new) => Some(it.effects.secret.insert(new.to_owned()).clone()),
        })
    }
}
