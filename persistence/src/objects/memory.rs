//! Objects in memory, for tests. It can lose answers and deliver writes late.

mod effects;
mod marks;
mod messages;
mod operations;

use super::{
    Acquired, Alarm, Change, Encoded, Error, Fence, Found, ObjectId, ObjectStore, RESULTS_KEPT_MS, Read, Row,
    SecretChange, Wanted, Write, Written,
};
use async_trait::async_trait;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What goes wrong with a batch of writes. Its caller hears [`Error::Unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// It is carried out.
    AnswerLost,
    /// It arrives only at [`MemoryObjectStore::deliver_late_writes`].
    Delayed,
}

struct Stored {
    shard: u32,
    row: Row,
    /// Until when its alarm is postponed, and how often that has failed.
    retry: (i64, u32),
}

#[derive(Default)]
struct Namespace {
    shard_count: Option<u32>,
    fences: BTreeMap<u32, Fence>,
    objects: BTreeMap<ObjectId, Stored>,
    /// Each with the milliseconds that it is still kept.
    results: BTreeMap<(ObjectId, Arc<str>), (Arc<str>, i64)>,
    marks: marks::Scopes,
    breakers: BTreeMap<super::messages::Routine, String>,
    effects: effects::Tables,
}

#[derive(Default)]
struct State {
    namespaces: BTreeMap<String, Namespace>,
    /// With whether the read after it fails.
    fault: Option<(Fault, bool)>,
    fails_next_read: bool,
    late: Vec<(String, Write)>,
}

/// See the module.
#[derive(Default)]
pub struct MemoryObjectStore(Mutex<State>);

impl MemoryObjectStore {
    /// Lets the next batch of writes go wrong. With `hides_outcome`, the read that looks it up is refused.
    pub fn fail_next_write(&self, fault: Fault, hides_outcome: bool) {
        self.state().fault = Some((fault, hides_outcome));
    }

    /// Carries out the writes that were [delayed](Fault::Delayed).
    pub fn deliver_late_writes(&self) -> Vec<Written> {
        let State { namespaces, late, .. } = &mut *self.state();
        late.drain(..).map(|(namespace, write)| namespaces.entry(namespace).or_default().write(&write)).collect()
    }

    /// Makes all results and outcomes older, and removes those that expire. No other time passes here.
    pub fn age_results(&self, by_ms: i64) {
        for namespace in self.state().namespaces.values_mut() {
            namespace.results.values_mut().for_each(|(_, left)| *left = left.saturating_sub(by_ms));
            namespace.results.retain(|_, (_, left)| *left > 0);
            namespace.effects.age_outcomes(by_ms);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
        self.fences.insert(fence.shard, record);
        Acquired::Yes { writes }
    }

    fn read(&self, Read { fence, id, wanted, max_bytes }: &Read) -> Found {
        let result =
            |(json, _): &(Arc<str>, _)| Row { version: 1, state: Some(Encoded::Json(json.clone())), ..Row::default() };
        let row = match wanted {
            Wanted::Result(key) => self.results.get(&(id.clone(), key.clone())).map(result),
            Wanted::Outcome(call) => self.effects.outcomes.get(&(id.clone(), call.clone())).map(result),
            Wanted::Row => self.objects.get(id).map(|stored| stored.row.clone()),
        };
        let row = row.unwrap_or_default();
        match row.state.as_ref().map_or(0, |state| state.as_bytes().len()) {
            _ if !fence.is_confirmed_by(self.fences.get(&fence.shard)) => Found::OtherFence,
            size if size > *max_bytes => Found::Larger(size),
            _ => Found::Row(row),
        }
    }

    fn write_batch(&mut self, writes: &[&Write]) -> Vec<Written> {
        let answers = Vec::from_iter(writes.iter().map(|write| self.write(write)));
        if let Some(first) = Written::counted(&answers) {
            self.fences.entry(writes[first].0.shard).and_modify(|record| record.writes += 1);
        }
        answers
    }

    fn write(&mut self, (fence, commit): &Write) -> Written {
        let (row, retry) = self.objects.get(&commit.id).map(|it| (it.row.clone(), it.retry)).unwrap_or_default();
        let result = commit.result.clone().map(|(key, json)| ((commit.id.clone(), key), (json, RESULTS_KEPT_MS)));
        if !fence.is_confirmed_by(self.fences.get(&fence.shard)) {
            return Written::OtherFence;
        }
        if !commit.follows(row.version) || result.as_ref().is_some_and(|(key, _)| self.results.contains_key(key)) {
            return Written::Conflict;
        }
        if let Some(refusal) = self.effects.refusal(fence.shard, commit) {
            return refusal;
        }
        self.effects.apply(fence.shard, commit);
        let retry = match commit.change {
            Change::Postpone { until, failures } => (until, failures),
            Change::Save { alarm: Some(_), .. } => (0, 0),
            Change::Save { alarm: None, .. } | Change::Keep | Change::Delete => retry,
        };
        match commit.applied_to(&row) {
            Row { version: 0, .. } => self.objects.remove(&commit.id),
            row => self.objects.insert(commit.id.clone(), Stored { shard: fence.shard, row, retry }),
        };
        self.results.extend(result);
        Written::Applied
    }

    fn alarms(&self, kind: &str, (shard, limit): (u32, u32)) -> Vec<Alarm> {
        let alarm = |(id, Stored { row, retry, .. }): (&ObjectId, &Stored)| {
            row.alarm.map(|at| Alarm { shard, key: id.key.clone(), at, due: at.max(retry.0), failures: retry.1 })
        };
        let objects = self.objects.iter().filter(|(id, stored)| *id.kind == *kind && stored.shard == shard);
        let mut alarms = Vec::from_iter(objects.filter_map(alarm));
        alarms.sort_by_key(|alarm| alarm.due);
        alarms.truncate(limit as usize);
        alarms
    }
}

#[async_trait]
impl ObjectStore for MemoryObjectStore {
    async fn register(&self, namespace: &str, shard_count: u32) -> Result<u32, Error> {
        self.within(namespace, |it| *it.shard_count.get_or_insert(shard_count))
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
        let write = || self.within(namespace, |it| it.write_batch(writes));
        let Some((fault, hides_outcome)) = self.state().fault.take() else { return write() };
        match fault {
            Fault::AnswerLost => drop(write()?),
            Fault::Delayed => self.state().late.extend(writes.iter().map(|it| (namespace.to_owned(), (*it).clone()))),
        }
        self.state().fails_next_read = hides_outcome;
        Err(Error::Unknown("the connection broke".to_owned()))
    }

    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error> {
        self.within(namespace, |it| shards.iter().flat_map(|shard| it.alarms(kind, *shard)).collect())
    }

    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error> {
        let latest = |it: &Namespace, &(shard, limit): &(u32, u32)| {
            it.alarms(kind, (shard, u32::MAX)).into_iter().rev().filter(|alarm| alarm.due <= now).take(limit as usize)
        };
        self.within(namespace, |it| shards.iter().flat_map(|shard| latest(it, shard)).collect())
    }

    /// [`Self::age_results`] has removed them.
    async fn remove_expired_results(&self, _: u32) -> Result<u64, Error> {
        Ok(0)
    }

    /// The same.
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
