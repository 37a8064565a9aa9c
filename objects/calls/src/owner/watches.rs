//! Watches the running attempts of the tasks of this process's objects (J4).
//!
//! An attempt stays in its process when its shard moves, and sends heartbeats to its key's current owner. That owner
//! keeps a *watch* for it. The watch caches the task's stored *record*, which names the current attempt. It tells an
//! attempt to stop once the record no longer names it, and replaces an attempt that has gone silent.
//!
//! A stale watch cannot let a replaced attempt write, because each commit checks the record in the database.

use super::listening::{Listening, Silence, TICK};
use crate::tasks::{crashed, given_back};
use crate::wire::{AttemptId, Remainder};
use futures::FutureExt;
use futures::future::try_join_all;
use leasehold_objects_storage::{AnyShards, Commit, Error, ObjectId, Storage, lock};
use leasehold_persistence::objects::messages::{Message, MessageId};
use leasehold_persistence::objects::outputs::Offset;
use leasehold_persistence::objects::tasks::{TaskRecord, TaskSwap};
use leasehold_rpc::manager::Manager;
use leasehold_rpc::managers::Managers;
use leasehold_shards::Lease;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

const MAX_WATCHES: usize = 65_536;
/// How often a record is read again, to notice changes that an operator has made in the database.
const REREAD_EVERY: Duration = Duration::from_secs(60);
/// The least time between two requests to the leader for the crashed executors.
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// What a watch has cached of a task, if the task's record named the watched attempt when it was last read.
#[derive(Clone)]
pub(super) struct Current {
    pub task: MessageId,
    /// The text of the task's record. A commit for the attempt is refused unless the database still has this text.
    pub record: Arc<str>,
    pub name: Option<Arc<str>>,
    /// The method name under which the task is stored. It contains the name of the task's definition.
    pub method: Arc<str>,
}

/// What a watch knows of its attempt.
#[derive(Clone)]
enum Known {
    /// The record is being read.
    Nothing,
    Current(Current),
    /// The attempt has ended, or was cancelled or replaced. This is final.
    Ended,
}

pub(crate) struct Watch {
    known: watch::Sender<Known>,
    must_reread: Notify,
    silence: Mutex<Silence>,
    fell_silent: Notify,
    /// Where the attempt's output ends, by the last batch that this owner has stored.
    output_end: Mutex<Option<Offset>>,
}

type Observer = Box<dyn Fn(u32, MessageId, Remainder) + Send + Sync>;
/// The watches of one object, by the owner's epoch and the attempt.
type OfObject = BTreeMap<(u64, AttemptId), Arc<Watch>>;

#[derive(Default)]
struct State {
    all: HashMap<ObjectId, OfObject>,
    count: usize,
    listening: Listening,
    /// An estimate of how many attempts were running in the same crash. An attempt is *overdue* once it has been silent
    /// for half of its limit. This is the largest number that were overdue at once. It is reset when none is overdue.
    most_overdue: u32,
}

pub(crate) struct Watches {
    storage: Arc<Storage>,
    shards: AnyShards,
    state: Mutex<State>,
    opened: Notify,
    crash_suspected: Notify,
    /// Is called with the shard, the task and the remaining work of each attempt that has ended. The outbox sets it.
    pub observer: OnceLock<Observer>,
}

fn ended() -> Error {
    Error::AttemptEnded("the task was cancelled, or has another attempt".to_owned())
}

impl Watch {
    /// Forgets the cached record, and has it read again.
    pub(super) fn reread(&self) {
        self.learn(Known::Nothing);
        self.must_reread.notify_one();
    }

    /// Notes that the attempt's output is stored up to `end`.
    pub(super) fn note_output(&self, end: Offset) {
        *lock(&self.output_end) = Some(end);
    }

    /// Whether the task's record named the attempt when it was last read, and is not being read again.
    fn is_current(&self) -> bool {
        matches!(*self.known.borrow(), Known::Current(_))
    }

    fn learn(&self, news: Known) {
        self.known.send_modify(|known| {
            if !matches!(known, Known::Ended) {
                *known = news;
            }
        });
    }

    /// Waits until what is known satisfies `is_news`, or until `deadline`. Returns `None` if the record is still being
    /// read, and fails if the attempt has ended.
    async fn wait(
        &self,
        lease: &Lease,
        deadline: Instant,
        is_news: fn(&Known) -> bool,
    ) -> Result<Option<Current>, Error> {
        let mut known = self.known.subscribe();
        tokio::select! {
            biased;
            _ = lease.over() => return Err(Error::Unreachable(format!("{lease} has left the executor"))),
            _ = timeout_at(deadline, known.wait_for(is_news)) => {}
        }
        match self.known.borrow().clone() {
            Known::Nothing => Ok(None),
            Known::Current(current) => Ok(Some(current)),
            Known::Ended => Err(ended()),
        }
    }

    pub(super) async fn current(&self, lease: &Lease, deadline: Instant) -> Result<Current, Error> {
        let current = self.wait(lease, deadline, |it| !matches!(it, Known::Nothing)).await?;
        current.ok_or_else(|| Error::StoreUnavailable("the record of the task cannot be read".to_owned()))
    }
}

impl Watches {
    pub fn new(storage: &Arc<Storage>, shards: &AnyShards) -> Self {
        Self {
            storage: Arc::clone(storage),
            shards: shards.clone(),
            state: Mutex::default(),
            opened: Notify::new(),
            crash_suspected: Notify::new(),
            observer: OnceLock::new(),
        }
    }

    pub fn lease_length(&self) -> Duration {
        lock(&self.state).listening.lease_length(self.shards.health())
    }

    /// Whether `task` has a watched attempt that is not known to have ended.
    pub fn has(&self, lease: &Lease, object: &ObjectId, task: MessageId) -> bool {
        self.any_watch(lease, object, task, |it| !matches!(*it.known.borrow(), Known::Ended))
    }

    /// Whether `task` has a watched attempt that its record names as the current one. This owner will be notified when
    /// that attempt ends.
    pub(super) fn is_running(&self, lease: &Lease, object: &ObjectId, task: MessageId) -> bool {
        self.any_watch(lease, object, task, Watch::is_current)
    }

    /// Whether `task` is running, and the last batch of its output has ended at `offset`.
    pub(super) fn has_output_up_to(&self, lease: &Lease, object: &ObjectId, task: MessageId, offset: Offset) -> bool {
        self.any_watch(lease, object, task, |it| it.is_current() && *lock(&it.output_end) == Some(offset))
    }

    /// Whether the predicate `that` is true for any watched attempt of `task`.
    fn any_watch(&self, lease: &Lease, object: &ObjectId, task: MessageId, that: impl Fn(&Watch) -> bool) -> bool {
        let [first, last] = [i64::MIN, i64::MAX].map(|token| (lease.epoch(), AttemptId { task, token }));
        let fits = |(_, watch): (_, &Arc<Watch>)| that(watch);
        lock(&self.state).all.get(object).is_some_and(|own| own.range(first..=last).any(fits))
    }

    /// Watches `attempt` unless it is watched already, and counts its silence from now.
    ///
    /// If the owner has begun the attempt, or has found it in the database, `time` is when its task was due. If the
    /// watch is opened because a request from the attempt has arrived, `time` is `None`.
    pub fn open(
        self: &Arc<Self>,
        lease: &Lease,
        object: &ObjectId,
        attempt: AttemptId,
        time: Option<i64>,
    ) -> Result<Arc<Watch>, Error> {
        let mut state = lock(&self.state);
        let place = (lease.epoch(), attempt);
        if let Some(watch) = state.all.get(object).and_then(|own| own.get(&place)) {
            *lock(&watch.silence) = Silence::begin(state.listening.time, true);
            return Ok(Arc::clone(watch));
        }
        if state.count >= MAX_WATCHES {
            return Err(Error::Overloaded(format!("the owner watches {MAX_WATCHES} running tasks; try again")));
        }

        let was_heard = time.is_none();
        let watch = Arc::new(Watch {
            known: watch::Sender::new(Known::Nothing),
            must_reread: Notify::new(),
            silence: Mutex::new(Silence::begin(state.listening.time, was_heard)),
            fell_silent: Notify::new(),
            output_end: Mutex::default(),
        });
        state.all.entry(object.clone()).or_default().insert(place, Arc::clone(&watch));
        state.count += 1;
        drop(state);

        self.opened.notify_one();
        tokio::spawn(Arc::clone(self).keep(Arc::clone(&watch), lease.clone(), object.clone(), attempt, time));
        Ok(watch)
    }

    /// Takes a heartbeat, and delays the answer for a third of a lease. If the attempt is ended meanwhile, this fails
    /// at once, which tells the attempt to stop.
    pub(super) async fn heartbeat(
        self: &Arc<Self>,
        lease: &Lease,
        object: &ObjectId,
        attempt: AttemptId,
        deadline: Instant,
    ) -> Result<(), Error> {
        let until = deadline.min(Instant::now() + self.lease_length() / 3);
        self.open(lease, object, attempt, None)?.wait(lease, until, |it| matches!(it, Known::Ended)).await.map(drop)
    }

    /// Notes that the attempt is over.
    pub(super) fn end(&self, lease: &Lease, object: &ObjectId, attempt: AttemptId, remainder: Remainder) {
        if let Some(watch) = lock(&self.state).all.get(object).and_then(|own| own.get(&(lease.epoch(), attempt))) {
            watch.learn(Known::Ended);
        }

        // The outbox is told only now, because it skips a task that is still watched.
        if let Some(observer) = self.observer.get() {
            observer(lease.shard(), attempt.task, remainder);
        }
    }

    /// For an operator: replaces the running attempts of `object`. Returns whether it had any.
    pub(super) async fn restart(&self, lease: &Lease, object: &ObjectId, deadline: Instant) -> Result<bool, Error> {
        let restart = |AttemptId { task: id, token }| async move {
            let old = self.storage.task(lease.shard(), id, false).await?.and_then(|task| task.record);
            let record = TaskRecord::read(old.as_deref());
            let swap = TaskSwap::new(id, old, given_back(&record, self.storage.now_ms()));
            let is_running = record.running.is_some_and(|it| it.token == token);
            Ok::<_, Error>(is_running && self.storage.swap_task(lease.shard(), &swap).await?)
        };

        let watched = Vec::from_iter(lock(&self.state).all.get(object).into_iter().flatten().map(|((_, id), _)| *id));
        let restarted = timeout_at(deadline, try_join_all(watched.into_iter().map(restart))).await;
        self.reread(object, |_| true);

        match restarted {
            Ok(Ok(each)) => Ok(each.contains(&true)),
            Ok(Err(error)) => Err(Error::OutcomeUnknown(error.to_string())),
            Err(_) => Err(Error::OutcomeUnknown("the database has not answered".to_owned())),
        }
    }

    /// Makes the watches read their records again, if a commit may have cancelled their tasks. The commit is stored, or
    /// its outcome is unknown.
    pub(super) fn note_commit(&self, Commit { id, change, effects, .. }: &Commit) {
        let names = || effects.iter().flat_map(|it| it.ended_timers());
        if change.ends_life() {
            self.reread(id, |_| true);
        } else if names().next().is_some() {
            self.reread(id, |current| names().any(|name| Some(name) == current.name.as_ref()));
        }
    }

    /// Makes the watches of `object` that `is_meant` selects read their records again. A watch whose read is still
    /// under way always reads again, because that read may return an outdated record.
    pub(super) fn reread(&self, object: &ObjectId, is_meant: impl Fn(&Current) -> bool) {
        let state = lock(&self.state);
        let Some(watches) = state.all.get(object) else { return };
        for watch in watches.values() {
            let is_other = matches!(&*watch.known.borrow(), Known::Current(current) if !is_meant(current));
            if !is_other {
                watch.reread();
            }
        }
    }

    pub(super) fn reread_all(&self) {
        lock(&self.state).all.values().flat_map(BTreeMap::values).for_each(|watch| watch.reread());
    }

    /// Whether a record is being read, or a watch is ending.
    pub fn is_busy(&self) -> bool {
        lock(&self.state).all.values().flat_map(BTreeMap::values).any(|it| !it.is_current())
    }

    /// Finds the attempts that have been silent for too long. It never returns.
    pub async fn listen(self: Arc<Self>) {
        tokio::join!(self.measure_silences(), self.ask_for_crashes());
    }

    /// Asks the leader for the crashed executors whenever a silence suggests a crash. Their attempts are replaced
    /// sooner.
    async fn ask_for_crashes(&self) {
        let Some((dialer, addresses)) = self.shards.reach().map(|reach| reach.managers) else { return };
        loop {
            self.crash_suspected.notified().await;
            match Managers::dial(dialer.clone(), &addresses).list_crashes().await.map(BTreeSet::from_iter) {
                Ok(crashed) => {
                    for watch in lock(&self.state).all.values().flat_map(BTreeMap::values) {
                        lock(&watch.silence).note_crashes(&crashed);
                    }
                }
                Err(error) => tracing::debug!(%error, "no leader says who has crashed; silent attempts get a lease"),
            }
            sleep(ASK_PAUSE).await;
        }
    }

    async fn measure_silences(&self) {
        loop {
            if lock(&self.state).count == 0 {
                self.opened.notified().await;
            }
            sleep(TICK).await;
            self.tick();
        }
    }

    /// Advances the clock of silences, and wakes the watches whose attempts have been silent for too long.
    fn tick(&self) {
        let mut state = lock(&self.state);
        let State { all, listening, most_overdue, .. } = &mut *state;
        let health = self.shards.health();
        listening.tick(health);
        let lease = listening.lease_length(health);

        let mut overdue = 0_u32;
        for watch in all.values().flat_map(BTreeMap::values) {
            let silence = lock(&watch.silence);
            let length = silence.length(listening.time);
            let limit = silence.limit(lease);
            if length > limit / 2 {
                overdue += 1;
            }
            if length >= limit {
                watch.fell_silent.notify_waiters();
            }
            if silence.suggests_crash(listening.time) {
                self.crash_suspected.notify_one();
            }
        }

        *most_overdue = if overdue == 0 { 0 } else { overdue.max(*most_overdue) };
    }

    /// Runs a watch until its attempt or the lease is over, and then removes it.
    async fn keep(
        self: Arc<Self>,
        watch: Arc<Watch>,
        lease: Lease,
        object: ObjectId,
        attempt: AttemptId,
        time: Option<i64>,
    ) {
        let mut known = watch.known.subscribe();
        tokio::select! {
            biased;
            _ = lease.over() => {}
            _ = known.wait_for(|it| matches!(it, Known::Ended)) => {}
            remainder = self.follow(&watch, lease.shard(), &object, attempt, time) => self.end(&lease, &object, attempt, remainder),
        }

        let mut state = lock(&self.state);
        state.count -= 1;
        let Some(watches) = state.all.get_mut(&object) else { return };
        watches.remove(&(lease.epoch(), attempt));
        if watches.is_empty() {
            state.all.remove(&object);
        }
    }

    /// Keeps the watch's copy of the record fresh, and replaces the attempt if it goes silent. Returns the work that is
    /// left, once the record no longer names the attempt.
    async fn follow(
        &self,
        watch: &Watch,
        shard: u32,
        object: &ObjectId,
        attempt: AttemptId,
        mut time: Option<i64>,
    ) -> Remainder {
        loop {
            // The storage has logged why the read failed.
            let Ok(task) = self.storage.task(shard, attempt.task, false).await else {
                sleep(TICK).await;
                continue;
            };

            // A task that is gone may have left a timer that delivers its result.
            let Some(task) = task.filter(|it| it.timer.pair.to == *object) else {
                return Remainder { time: time.or(Some(0)), may_fail: false };
            };
            let record = TaskRecord::read(task.record.as_deref());
            let Some((running, text)) = record.running.as_ref().filter(|it| it.token == attempt.token).zip(task.record)
            else {
                return Remainder::unknown(task.time);
            };
            time = Some(task.time.min(running.since));
            lock(&watch.silence).executor = running.executor;

            // A commit during the read may have made the record outdated.
            if watch.must_reread.notified().now_or_never().is_some() {
                continue;
            }
            let Message { name, method, .. } = task.timer;
            watch.learn(Known::Current(Current { task: attempt.task, record: text.clone(), name, method }));

            tokio::select! {
                biased;
                () = watch.must_reread.notified() => continue,
                () = watch.fell_silent.notified() => {}
                () = sleep(REREAD_EVERY) => continue,
            }

            // The attempt has gone silent. Record that as a crash, so that another attempt can begin.
            let together = lock(&self.state).most_overdue;
            let change = crashed(&record, together, lock(&watch.silence).has_crashed, self.storage.now_ms());
            let kind = &*object.kind;
            let key = &*object.key;
            let id = attempt.task;
            let process = &running.process;
            match self.storage.swap_task(shard, &TaskSwap::new(id, Some(text), change)).await {
                Ok(true) => {
                    tracing::warn!(kind, key, id, process, "an attempt of a task has gone silent, and is replaced")
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::error!(kind, key, id, %error, "a silent attempt of a task cannot be replaced");
                    sleep(REREAD_EVERY).await;
                }
            }
        }
    }
}
