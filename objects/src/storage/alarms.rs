//! Finds the alarms that are due (K7).
//!
//! Only the owner writes a shard, so it knows when the shard's next alarm is due. Memory holds that one time for each shard
//! and kind, and the store's index is read when it comes.

use super::{Storage, shard};
use crate::{Error, limits, lock};
use futures::FutureExt;
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{Alarm, Change, Commit, Error as StoreError, ObjectId};
use leasehold_shards::Lease;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

const MAX_RUNNING: u32 = 4096;
/// The most alarms that one read begins in a shard.
const MAX_SHARE: usize = 32;
/// The least time between two reads, so that alarms that are due together share one.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The wall clock may jump, so it is read at least this often.
const LONGEST_SLEEP_MS: i64 = 1000;
/// Every shard is read at least this often, for rows that somebody has repaired.
const REREAD_MS: i64 = 60_000;
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(300);

/// The alarms of one kind.
pub(super) struct Schedule {
    kind: Arc<str>,
    slots: Arc<Semaphore>,
    times: Mutex<Times>,
    changed: Notify,
}

#[derive(Default)]
struct Times {
    /// When to read each shard. None of its alarms is due earlier, except those that run.
    by_shard: BTreeMap<u32, i64>,
    by_time: BTreeSet<(i64, u32)>,
    /// The keys whose alarms run, by shard and epoch.
    running: BTreeMap<(u32, u64), BTreeSet<Arc<str>>>,
    is_reading: bool,
}

/// One shard in a read of the index.
struct Reading {
    lease: Lease,
    /// Since when it was to be read.
    since: i64,
    /// What ran before the read. Such a row may be outdated when the answer comes.
    running: BTreeSet<Arc<str>>,
}

/// An alarm that runs. Dropping it frees its slot, and it comes again unless it was cleared.
pub struct Due {
    /// The lease of its shard.
    pub lease: Lease,
    /// Its object.
    pub id: ObjectId,
    /// The time that it is set to, in Unix milliseconds.
    pub at: i64,
    failures: u32,
    storage: Arc<Storage>,
    schedule: Arc<Schedule>,
    slot: Option<OwnedSemaphorePermit>,
}

impl Due {
    /// Holds the alarm back. The pause is stored in its row, so any number of failing alarms cost no memory and no slot.
    pub async fn failed(self) {
        let (storage, pause) = (&self.storage, doubled(FIRST_RETRY, self.failures, LONGEST_RETRY));
        storage.metrics.alarm_failures.get_or_create(&[("kind", self.id.kind.clone())]).inc();
        let until = storage.now_ms().saturating_add_unsigned(pause.as_secs() * 1000);
        let change = Change::Postpone { until, failures: (self.failures + 1).min(i32::MAX.cast_unsigned()) };
        let commit = Commit { id: self.id.clone(), version: 0, change, result: None };
        match storage.write(&self.lease, &commit, storage.deadline()).await {
            Ok(()) | Err(Error::TurnCancelled(_)) => {}
            Err(error) => {
                tracing::warn!(%error, "the pause of a failed alarm was not stored");
                sleep(FIRST_RETRY).await;
            }
        }
    }
}

impl Drop for Due {
    fn drop(&mut self) {
        let (mut times, place) = (lock(&self.schedule.times), (self.lease.shard(), self.lease.epoch()));
        if times.running.get_mut(&place).is_some_and(|keys| keys.remove(&self.id.key) && keys.is_empty()) {
            times.running.remove(&place);
        }
        times.note(place.0, self.storage.now_ms());
        self.slot = None;
        self.schedule.changed.notify_one();
    }
}

impl Times {
    /// Has `shard` read at `at`, unless it is read earlier anyway. Returns whether that is news.
    fn note(&mut self, shard: u32, at: i64) -> bool {
        let is_earlier = self.by_shard.get(&shard).is_none_or(|known| at < *known);
        if is_earlier {
            self.by_shard.insert(shard, at).map(|known| self.by_time.remove(&(known, shard)));
            self.by_time.insert((at, shard));
        }
        is_earlier
    }

    fn first(&self) -> i64 {
        self.by_time.first().map_or(i64::MAX, |(at, _)| *at)
    }
}

impl Schedule {
    fn note(&self, shard: u32, at: i64) {
        if lock(&self.times).note(shard, at) {
            self.changed.notify_one();
        }
    }

    async fn run(self: Arc<Self>, storage: Arc<Storage>, mut begin: impl FnMut(Due)) {
        let backlog = storage.metrics.alarm_backlog.get_or_create(&[("kind", self.kind.clone())]).clone();
        let mut failures = 0_u32;
        loop {
            let wait_ms = lock(&self.times).first().saturating_sub(storage.now_ms());
            backlog.set(-(wait_ms.min(0) / 1000));
            if wait_ms > 0 || self.slots.available_permits() == 0 {
                let wait_ms = if wait_ms > 0 { wait_ms.min(LONGEST_SLEEP_MS) } else { LONGEST_SLEEP_MS };
                drop(timeout(Duration::from_millis(wait_ms.cast_unsigned()), self.changed.notified()).await);
                continue;
            }
            let read = self.read(&storage).await;
            lock(&self.times).is_reading = false;
            match read {
                Ok(due) => {
                    failures = 0;
                    due.into_iter().for_each(&mut begin);
                    sleep(READ_PAUSE).await;
                }
                Err(error) => {
                    if failures == 0 {
                        tracing::warn!(kind = &*self.kind, %error, "alarms cannot be read; trying again");
                    }
                    failures = failures.saturating_add(1);
                    sleep(shard::pause(failures)).await;
                }
            }
        }
    }

    /// Takes up to `most` shards whose time has come. One that is not served is noted again when it is.
    fn take_due_shards(&self, storage: &Storage, most: usize) -> Vec<Reading> {
        let (mut times, mut readings, now) = (lock(&self.times), Vec::new(), storage.now_ms());
        times.is_reading = true;
        while readings.len() < most
            && times.first() <= now
            && let Some((since, shard)) = times.by_time.pop_first()
        {
            times.by_shard.remove(&shard);
            readings.extend(storage.served(shard).map(|lease| {
                let running = times.running.get(&(shard, lease.epoch())).cloned().unwrap_or_default();
                Reading { lease, since, running }
            }));
        }
        readings
    }

    /// Reads the shards whose time has come. They share the free slots.
    async fn read(self: &Arc<Self>, storage: &Arc<Storage>) -> Result<Vec<Due>, StoreError> {
        let free = self.slots.available_permits();
        let readings = self.take_due_shards(storage, free);
        let Some(share) = free.checked_div(readings.len()).map(|it| it.min(MAX_SHARE)) else { return Ok(Vec::new()) };
        // One more row says when to read the shard next.
        let limit = |it: &Reading| u32::try_from(it.running.len() + share + 1).unwrap_or(u32::MAX);
        let limits = Vec::from_iter(readings.iter().map(|it| (it.lease.shard(), limit(it))));
        let alarms = storage.store.alarms(&storage.namespace, &self.kind, &limits).await;
        let alarms = alarms.inspect_err(|_| readings.iter().for_each(|it| self.note(it.lease.shard(), it.since)))?;
        let (mut rest, mut due, now) = (&alarms[..], Vec::new(), storage.now_ms());
        for Reading { lease, running, .. } in readings {
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|alarm| alarm.shard == lease.shard()));
            let mut waiting = own.iter().filter(|alarm| !running.contains(&alarm.key)).peekable();
            let begun = std::iter::from_fn(|| waiting.next_if(|alarm| alarm.due <= now)).take(share);
            due.extend(begun.map(|alarm| self.begin(storage, &lease, alarm)));
            let next = waiting.next().map_or(i64::MAX, |alarm| alarm.due);
            self.note(lease.shard(), next.min(now.saturating_add(REREAD_MS)));
        }
        Ok(due)
    }

    fn begin(self: &Arc<Self>, storage: &Arc<Storage>, lease: &Lease, alarm: &Alarm) -> Due {
        lock(&self.times).running.entry((lease.shard(), lease.epoch())).or_default().insert(alarm.key.clone());
        storage.metrics.alarm_lateness.observe(storage.now_ms().saturating_sub(alarm.due) as f64 / 1000.0);
        Due {
            lease: lease.clone(),
            id: ObjectId { kind: self.kind.clone(), key: alarm.key.clone() },
            at: alarm.at,
            failures: alarm.failures,
            storage: Arc::clone(storage),
            schedule: Arc::clone(self),
            slot: Some(Arc::clone(&self.slots).try_acquire_owned().expect("the shards have shared the free slots")),
        }
    }
}

impl Storage {
    /// Gives each due alarm of `kind` to `begin`, `max` at a time, for as long as the returned future is polled.
    ///
    /// # Errors
    /// `kind` or `max` is out of bounds.
    pub fn alarms<F: FnMut(Due)>(
        self: &Arc<Self>,
        kind: &str,
        max: u32,
        begin: F,
    ) -> Result<impl Future<Output = ()> + use<F>, Error> {
        limits::check_name("kind", kind)?;
        if !(1..=MAX_RUNNING).contains(&max) {
            return Err(Error::InvalidField(format!("max_alarms: {max}; expected 1 to {MAX_RUNNING}")));
        }
        let slots = Arc::new(Semaphore::new(max as usize));
        let schedule = Arc::new(Schedule { kind: kind.into(), slots, times: Mutex::default(), changed: Notify::new() });
        lock(&self.schedules).push(Arc::downgrade(&schedule));
        let shards = Vec::from_iter(lock(&self.shards).keys().map(|(shard, _)| *shard));
        shards.into_iter().for_each(|shard| schedule.note(shard, self.now_ms()));
        Ok(schedule.run(Arc::clone(self), begin))
    }

    /// The lease of `shard`, if its alarms may run.
    pub(crate) fn served(&self, shard: u32) -> Option<Lease> {
        let shards = lock(&self.shards);
        let (_, shard) = shards.range((shard, 0)..=(shard, u64::MAX)).next_back()?;
        let is_ending = tokio::task::unconstrained(shard.lease.ending()).now_or_never().is_some();
        (shard.is_loaded.load(Ordering::Acquire) && shard.fence().is_some() && !is_ending).then(|| shard.lease.clone())
    }

    /// Has the alarms of `shard` read now.
    pub(crate) fn look_for_alarms(&self, shard: u32) {
        self.schedules().iter().for_each(|schedule| schedule.note(shard, self.now_ms()));
    }

    pub(super) fn note_alarm(&self, kind: &str, shard: u32, at: i64) {
        self.schedules().iter().filter(|it| *it.kind == *kind).for_each(|it| it.note(shard, at.max(self.now_ms())));
    }

    /// Whether an alarm runs, or may be due.
    pub(crate) fn has_due_alarms(&self) -> bool {
        let is_busy = |times: &Times| times.is_reading || !times.running.is_empty() || times.first() <= self.now_ms();
        self.schedules().iter().any(|schedule| is_busy(&lock(&schedule.times)))
    }

    fn schedules(&self) -> Vec<Arc<Schedule>> {
        let mut schedules = lock(&self.schedules);
        schedules.retain(|schedule| schedule.strong_count() > 0);
        schedules.iter().filter_map(Weak::upgrade).collect()
    }
}
