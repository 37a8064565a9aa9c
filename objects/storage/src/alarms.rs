//! Finds the alarms that are due.
//!
//! Only the owner writes a shard, so it knows when the shard's next alarm is due. Memory holds only that time, for each
//! shard and kind. When the time comes, the due alarms are read from the store's index.
//!
//! The oldest alarms run first. During a backlog, every second read takes the latest alarms instead, so that an alarm
//! which falls due now does not wait for all the others.
//!
//! A running alarm takes a *slot*. Each kind has `max_alarms` of them.

use super::due::{self, Due};
use super::marks::Marks;
use super::{Storage, shard};
use crate::{Error, ObjectId, Timetable, limits, lock};
use futures::future::{join, ready};
use futures::{FutureExt, StreamExt};
use leasehold_persistence::objects::marks::Work;
use leasehold_persistence::objects::{Alarm, Error as StoreError};
use leasehold_shards::Lease;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

const MAX_RUNNING: u32 = 4096;
/// The most alarms of one shard that begin after one read.
const MAX_SHARE: usize = 32;
/// The least time between two reads, so that alarms that are due together share one.
const READ_PAUSE: Duration = Duration::from_millis(5);
/// The wall clock may jump, so it is read at least this often.
const LONGEST_SLEEP_MS: i64 = 1000;
/// Every shard is read at least this often, to find rows that somebody has repaired by hand.
const REREAD_MS: i64 = 60_000;
/// Alarms that have waited this long are a backlog.
const BACKLOG_MS: i64 = 1000;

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
    reads: Timetable,
    /// The keys whose alarms run, by shard and epoch.
    running: BTreeMap<(u32, u64), BTreeSet<Arc<str>>>,
    is_reading: bool,
}

/// One shard in a read of the index.
struct Reading {
    marks: Marks,
    /// The keys whose alarms were running before the read. Their rows may be outdated when the answer comes.
    running: BTreeSet<Arc<str>>,
}

impl Reading {
    /// The shard's number, and how many rows to read to find `wanted` alarms that can begin. The read also returns
    /// alarms that are running or have crash marks, so their number is added.
    fn limit(&self, wanted: usize) -> (u32, u32) {
        let rows = self.running.len() + self.marks.count_marked() + wanted;
        (self.marks.lease().shard(), u32::try_from(rows).unwrap_or(u32::MAX))
    }

    /// Takes this shard's rows from the front of an answer. Returns those that were not running.
    fn waiting<'a>(&'a self, rest: &mut &'a [Alarm]) -> impl Iterator<Item = &'a Alarm> + use<'a> {
        let shard = self.marks.lease().shard();
        let (own, others) = rest.split_at(rest.partition_point(|alarm| alarm.shard == shard));
        *rest = others;
        own.iter().filter(|alarm| !self.running.contains(&alarm.key))
    }
}

/// The slot of a running alarm. Dropping it schedules a new read of the shard, so the alarm runs again unless it was
/// cleared.
pub(super) struct Slot {
    storage: Arc<Storage>,
    schedule: Arc<Schedule>,
    /// The shard and the epoch.
    place: (u32, u64),
    key: Arc<str>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Slot {
    /// Lets another alarm take the slot. This alarm still counts as running, so it does not begin a second time.
    pub fn make_room(&mut self) {
        self.permit = None;
        self.schedule.changed.notify_one();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut times = lock(&self.schedule.times);
        if let Some(keys) = times.running.get_mut(&self.place) {
            keys.remove(&self.key);
            if keys.is_empty() {
                times.running.remove(&self.place);
            }
        }
        times.reads.note(self.place.0, self.storage.now_ms());
        self.permit = None;
        self.schedule.changed.notify_one();
    }
}

impl Schedule {
    /// Schedules a read of `shard` for the time `at`, unless an earlier read is scheduled.
    fn note(&self, shard: u32, at: i64) {
        if lock(&self.times).reads.note(shard, at) {
            self.changed.notify_one();
        }
    }

    /// Keeps giving due alarms to `begin`. It does not return.
    async fn run(self: Arc<Self>, storage: Arc<Storage>, mut begin: impl FnMut(Due)) {
        let backlog = storage.metrics.add_alarms(&self.kind);
        let mut failures = 0_u32;
        let mut is_turn_of_latest = false;
        let mut latest_not_before = Instant::now();
        loop {
            let clock_moved = storage.clock_moved();
            let wait_ms = lock(&self.times).reads.first().saturating_sub(storage.now_ms());
            backlog.set(-(wait_ms.min(0) / 1000));
            if wait_ms > 0 || self.slots.available_permits() == 0 {
                let wait_ms = if wait_ms > 0 { wait_ms.min(LONGEST_SLEEP_MS) } else { LONGEST_SLEEP_MS };
                tokio::select! {
                    biased;
                    () = self.changed.notified() => {}
                    () = clock_moved => {}
                    () = sleep(Duration::from_millis(wait_ms.cast_unsigned())) => {}
                }
                continue;
            }

            let began = Instant::now();
            let has_backlog = wait_ms <= -BACKLOG_MS;
            let takes_latest = is_turn_of_latest && has_backlog && began >= latest_not_before;
            lock(&self.times).is_reading = true;
            let read = if takes_latest { self.read_latest(&storage).await } else { self.read_oldest(&storage).await };
            lock(&self.times).is_reading = false;
            is_turn_of_latest = !takes_latest;
            if takes_latest {
                // A read of the latest alarms is costly, because it covers every shard with overdue alarms. The next
                // such read waits for as long as this one took, so these reads use half of the time at most.
                latest_not_before = Instant::now() + began.elapsed();
            }

            let started = match read {
                Ok(alarms) => due::start(alarms, &mut begin).await,
                Err(error) => Err(error),
            };
            match started {
                Ok(()) => {
                    failures = 0;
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

    /// Takes up to `most` shards whose time to be read has come, and returns their leases and those times.
    ///
    /// A shard that is not served now is dropped. It is noted again once it is served.
    fn take_due_shards(&self, storage: &Storage, most: usize) -> (Vec<Lease>, Vec<i64>) {
        let mut times = lock(&self.times);
        let mut taken = Vec::new();
        let now = storage.now_ms();
        while taken.len() < most
            && let Some((since, shard)) = times.reads.take_due(now)
        {
            if let Some(lease) = storage.served(shard) {
                taken.push((lease, since));
            }
        }

        taken.sort_by_key(|(lease, _)| storage.partition_of(lease.shard()));
        taken.into_iter().unzip()
    }

    async fn readings(&self, storage: &Arc<Storage>, leases: &[Lease]) -> Result<Vec<Reading>, StoreError> {
        let marks = Marks::of(storage, Work::Alarm, &self.kind, leases).await?;
        let times = lock(&self.times);
        let running = |lease: &Lease| times.running.get(&(lease.shard(), lease.epoch())).cloned().unwrap_or_default();
        Ok(marks.into_iter().map(|marks| Reading { running: running(marks.lease()), marks }).collect())
    }

    /// Admits the oldest alarms of the shards that have waited longest. Those shards share the free slots equally.
    async fn read_oldest(self: &Arc<Self>, storage: &Arc<Storage>) -> Result<Vec<Due>, StoreError> {
        let free = self.slots.available_permits();
        let (leases, since) = self.take_due_shards(storage, free);
        if leases.is_empty() {
            return Ok(Vec::new());
        }
        let share = (free / leases.len()).min(MAX_SHARE);

        // If a read fails, the shards return to the timetable with their old times.
        let put_back = |_: &_| leases.iter().zip(&since).for_each(|(lease, since)| self.note(lease.shard(), *since));
        let readings = self.readings(storage, &leases).await.inspect_err(put_back)?;
        // Read one row more than each shard's share. That row's due time is when the shard must be read next.
        let limits = Vec::from_iter(readings.iter().map(|it| it.limit(share + 1)));
        let alarms = storage.read_partitions(&limits, |it| it.0, |store, name, it| store.alarms(name, &self.kind, it));
        let alarms = alarms.await.inspect_err(put_back)?;
        self.note_failing(storage, &leases, &alarms);

        let mut rest = &alarms[..];
        let mut due = Vec::new();
        let now = storage.now_ms();
        for reading in &readings {
            let mut next_read = now.saturating_add(REREAD_MS);
            let end_of_share = due.len() + share;
            for alarm in reading.waiting(&mut rest) {
                if alarm.due > now || due.len() == end_of_share {
                    next_read = next_read.min(alarm.due);
                    break;
                }
                match self.admit(storage, &reading.marks, alarm) {
                    Ok(admitted) => due.push(admitted),
                    Err(allowed_at) => next_read = next_read.min(allowed_at),
                }
            }
            self.note(reading.marks.lease().shard(), next_read);
        }
        Ok(due)
    }

    /// Reports the alarms that have failed before, so that a new owner shows them without waiting for their next
    /// failure.
    fn note_failing(&self, storage: &Storage, leases: &[Lease], alarms: &[Alarm]) {
        for alarm in alarms.iter().filter(|alarm| alarm.failures > 0) {
            if let Some(lease) = leases.iter().find(|lease| lease.shard() == alarm.shard) {
                let id = || ObjectId { kind: self.kind.clone(), key: alarm.key.clone() };
                storage.failing_alarms.note(lease, id, alarm.failures);
            }
        }
    }

    /// Gives the free slots to the alarms that fell due last, in any shard. The timetable is left unchanged.
    async fn read_latest(self: &Arc<Self>, storage: &Arc<Storage>) -> Result<Vec<Due>, StoreError> {
        let free = self.slots.available_permits();
        let now = storage.now_ms();
        let mut behind = Vec::from_iter(lock(&self.times).reads.due(now));
        behind.sort_by_key(|shard| storage.partition_of(*shard));
        let leases = Vec::from_iter(behind.into_iter().filter_map(|shard| storage.served(shard)));
        if leases.is_empty() {
            return Ok(Vec::new());
        }
        let share = (free / leases.len()).clamp(1, MAX_SHARE);

        let readings = self.readings(storage, &leases).await?;
        let limits = Vec::from_iter(readings.iter().map(|it| it.limit(share)));
        let alarms = storage
            .read_partitions(&limits, |it| it.0, |store, name, it| store.latest_alarms(name, &self.kind, it, now))
            .await?;

        let mut rest = &alarms[..];
        let mut waiting = Vec::new();
        for reading in &readings {
            waiting.extend(reading.waiting(&mut rest).map(|alarm| (&reading.marks, alarm)));
        }
        waiting.sort_by_key(|(_, alarm)| Reverse(alarm.due));

        let mut due = Vec::new();
        for (marks, alarm) in waiting {
            if due.len() == free {
                break;
            }
            if let Ok(admitted) = self.admit(storage, marks, alarm) {
                due.push(admitted);
            }
        }
        Ok(due)
    }

    /// Gives `alarm` a slot. If its crash marks do not let it run now, this fails with the time at which to try again.
    fn admit(self: &Arc<Self>, storage: &Arc<Storage>, marks: &Marks, alarm: &Alarm) -> Result<Due, i64> {
        let run = marks.admit(&alarm.key)?;

        let place = (marks.lease().shard(), marks.lease().epoch());
        lock(&self.times).running.entry(place).or_default().insert(alarm.key.clone());
        let permit =
            Some(Arc::clone(&self.slots).try_acquire_owned().expect("a read begins no more than the free slots"));
        let slot =
            Slot { storage: Arc::clone(storage), schedule: Arc::clone(self), place, key: alarm.key.clone(), permit };
        Ok(Due::new(storage, &self.kind, alarm, run, slot))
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
        for shard in self.held() {
            schedule.note(shard, self.now_ms());
        }

        // The channel needs no bound, because each alarm in it has a slot.
        let (found, waiting) = futures::channel::mpsc::unbounded();
        let find = schedule.run(Arc::clone(self), move |due| drop(found.unbounded_send(due)));
        let admitted = waiting.map(Due::admitted).buffer_unordered(max as usize).filter_map(ready);
        Ok(join(find, admitted.map(begin).collect::<()>()).map(drop))
    }

    /// The lease of `shard`, if its alarms may run.
    pub fn served(&self, shard: u32) -> Option<Lease> {
        if self.partition(shard).is_away() {
            return None;
        }

        let shards = lock(&self.shards);
        let (_, shard) = shards.range((shard, 0)..=(shard, u64::MAX)).next_back()?;
        let is_ending = tokio::task::unconstrained(shard.lease.ending()).now_or_never().is_some();
        let is_served = shard.is_loaded.load(Ordering::Acquire) && shard.fence().is_some() && !is_ending;
        is_served.then(|| shard.lease.clone())
    }

    /// Schedules an immediate read of the alarms, messages and timers of `shard`.
    pub fn look_for_work(&self, shard: u32) {
        self.inbox.sweep_soon(shard);
        if let Some(observer) = self.observer.get() {
            observer(shard);
        }
        for schedule in self.schedules() {
            schedule.note(shard, self.now_ms());
        }
    }

    /// Notes that an alarm of `kind` in `shard` was set to the time `at`.
    pub(super) fn note_alarm(&self, kind: &str, shard: u32, at: i64) {
        for schedule in self.schedules() {
            if *schedule.kind == *kind {
                schedule.note(shard, at.max(self.now_ms()));
            }
        }
    }

    /// Whether an alarm runs, or may be due.
    pub fn has_due_alarms(&self) -> bool {
        let is_busy =
            |times: &Times| times.is_reading || !times.running.is_empty() || times.reads.first() <= self.now_ms();
        self.schedules().iter().any(|schedule| is_busy(&lock(&schedule.times)))
    }

    /// Whether this process has a callback for the alarms of `kind`.
    pub(super) fn runs_alarms_of(&self, kind: &str) -> bool {
        self.schedules().iter().any(|schedule| *schedule.kind == *kind)
    }

    fn schedules(&self) -> Vec<Arc<Schedule>> {
        let mut schedules = lock(&self.schedules);
        schedules.retain(|schedule| schedule.strong_count() > 0);
        schedules.iter().filter_map(Weak::upgrade).collect()
    }
}
