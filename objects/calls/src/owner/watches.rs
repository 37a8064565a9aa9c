//! Watches the running attempts of the tasks of this process's objects, wherever they run (J2, J4).
//!
//! A watch only saves time: it tells an attempt to stop, and finds a silent one. The commit decides who may write.

use super::listening::{Listening, Silence, TICK};
use crate::tasks::{crashed, given_back};
use crate::wire::{AttemptId, Remainder};
use futures::FutureExt;
use futures::future::try_join_all;
use leasehold_objects_storage::{AnyShards, Change, Commit, Error, ObjectId, Storage, lock};
use leasehold_persistence::objects::messages::{Message, MessageId};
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
/// A record is read this often, for changes by an operator.
const REREAD_EVERY: Duration = Duration::from_secs(60);
/// The least time between two questions to the leader.
const ASK_PAUSE: Duration = Duration::from_secs(1);

/// What the commit of an attempt's call must find.
#[derive(Clone)]
pub(super) struct Current {
    pub task: MessageId,
    pub record: Arc<str>,
    pub name: Option<Arc<str>>,
    /// The method of its timer, which names its definition.
    pub method: Arc<str>,
}

#[derive(Clone)]
enum Known {
    Nothing,
    Current(Current),
    Ended,
}

pub(crate) struct Watch {
    known: watch::Sender<Known>,
    doubted: Notify,
    silence: Mutex<Silence>,
    fell_silent: Notify,
}

type Observer = Box<dyn Fn(u32, MessageId, Remainder) + Send + Sync>;
/// By the owner's epoch, and the attempt.
type OfObject = BTreeMap<(u64, AttemptId), Arc<Watch>>;

#[derive(Default)]
struct State {
    all: HashMap<ObjectId, OfObject>,
    count: usize,
    listening: Listening,
    /// The most attempts that were overdue together, since none was.
    most_overdue: u32,
}

pub(crate) struct Watches {
    storage: Arc<Storage>,
    shards: AnyShards,
    state: Mutex<State>,
    opened: Notify,
    crash_suspected: Notify,
    /// Hears the shard and the task of each attempt that has ended.
    pub observer: OnceLock<Observer>,
}

fn ended() -> Error {
    Error::AttemptEnded("the task was cancelled, or has another attempt".to_owned())
}

impl Watch {
    /// Has the record read again.
    pub(super) fn doubt(&self) {
        self.learn(Known::Nothing);
        self.doubted.notify_one();
    }

    fn learn(&self, news: Known) {
        self.known.send_modify(|known| {
            if !matches!(known, Known::Ended) {
                *known = news;
            }
        });
    }

    /// Waits until `is_news` says so, or until `deadline`.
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
        let (state, opened, crash_suspected, observer) = Default::default();
        Self { storage: Arc::clone(storage), shards: shards.clone(), state, opened, crash_suspected, observer }
    }

    pub fn lease_length(&self) -> Duration {
        lock(&self.state).listening.lease_length(self.shards.health())
    }

    pub fn has(&self, lease: &Lease, object: &ObjectId, task: MessageId) -> bool {
        self.knows(lease, object, task, |it| !matches!(it, Known::Ended))
    }

    /// Whether `task` has an attempt whose end this owner will hear of.
    pub(super) fn is_running(&self, lease: &Lease, object: &ObjectId, task: MessageId) -> bool {
        self.knows(lease, object, task, |it| matches!(it, Known::Current(_)))
    }

    fn knows(&self, lease: &Lease, object: &ObjectId, task: MessageId, that: fn(&Known) -> bool) -> bool {
        let [first, last] = [i64::MIN, i64::MAX].map(|token| (lease.epoch(), AttemptId { task, token }));
        let fits = |(_, watch): (_, &Arc<Watch>)| that(&watch.known.borrow());
        lock(&self.state).all.get(object).is_some_and(|own| own.range(first..=last).any(fits))
    }

    /// Watches `attempt`, whose silence begins now. `time` is that of its task, or `None` if the attempt itself has called.
    pub fn open(
        self: &Arc<Self>,
        lease: &Lease,
        object: &ObjectId,
        attempt: AttemptId,
        time: Option<i64>,
    ) -> Result<Arc<Watch>, Error> {
        let (mut state, place) = (lock(&self.state), (lease.epoch(), attempt));
        if let Some(watch) = state.all.get(object).and_then(|own| own.get(&place)) {
            *lock(&watch.silence) = Silence::begin(state.listening.time, true);
            return Ok(Arc::clone(watch));
        }
        if state.count >= MAX_WATCHES {
            return Err(Error::Overloaded(format!("the owner watches {MAX_WATCHES} running tasks; try again")));
        }
        let (known, silence) =
            (watch::Sender::new(Known::Nothing), Silence::begin(state.listening.time, time.is_none()).into());
        let watch = Arc::new(Watch { known, doubted: Notify::new(), silence, fell_silent: Notify::new() });
        state.all.entry(object.clone()).or_default().insert(place, Arc::clone(&watch));
        state.count += 1;
        drop(state);
        self.opened.notify_one();
        tokio::spawn(Arc::clone(self).keep(Arc::clone(&watch), lease.clone(), (object.clone(), attempt), time));
        Ok(watch)
    }

    /// Holds a heartbeat back, so that the attempt hears of its end at once.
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

    /// The attempt is over. The outbox hears of it afterwards, since it passes over a task that is watched.
    pub(super) fn end(&self, lease: &Lease, object: &ObjectId, attempt: AttemptId, remainder: Remainder) {
        if let Some(watch) = lock(&self.state).all.get(object).and_then(|own| own.get(&(lease.epoch(), attempt))) {
            watch.learn(Known::Ended);
        }
        self.observer.get().inspect(|observer| observer(lease.shard(), attempt.task, remainder));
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
        self.doubt(object, |_| true);
        match restarted {
            Ok(Ok(each)) => Ok(each.contains(&true)),
            Ok(Err(error)) => Err(Error::OutcomeUnknown(error.to_string())),
            Err(_) => Err(Error::OutcomeUnknown("the database has not answered".to_owned())),
        }
    }

    /// `commit` is stored, or may be.
    pub(super) fn note_commit(&self, Commit { id, change, effects, .. }: &Commit) {
        let names = || effects.iter().flat_map(|it| it.ended_timers());
        if *change == Change::Delete {
            self.doubt(id, |_| true);
        } else if names().next().is_some() {
            self.doubt(id, |current| names().any(|name| Some(name) == current.name.as_ref()));
        }
    }

    /// Has the records of `object` read again that are meant, or that are being read.
    pub(super) fn doubt(&self, object: &ObjectId, is_meant: impl Fn(&Current) -> bool) {
        let is_other = |watch: &Watch| matches!(&*watch.known.borrow(), Known::Current(current) if !is_meant(current));
        lock(&self.state)
            .all
            .get(object)
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter(|it| !is_other(it))
            .for_each(|it| it.doubt());
    }

    pub(super) fn doubt_all(&self) {
        lock(&self.state).all.values().flat_map(BTreeMap::values).for_each(|watch| watch.doubt());
    }

    /// Whether a record is being read, or a watch is ending.
    pub fn is_busy(&self) -> bool {
        lock(&self.state)
            .all
            .values()
            .flat_map(BTreeMap::values)
            .any(|it| !matches!(*it.known.borrow(), Known::Current(_)))
    }

    /// Finds the attempts that have been silent for too long. It does not return.
    pub async fn listen(self: Arc<Self>) {
        tokio::join!(self.measure_silences(), self.ask_for_crashes());
    }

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
            let (State { all, listening, most_overdue, .. }, health) = (&mut *lock(&self.state), self.shards.health());
            listening.tick(health);
            let (lease, mut overdue) = (listening.lease_length(health), 0);
            for watch in all.values().flat_map(BTreeMap::values) {
                let silence = lock(&watch.silence);
                let (length, limit) = (silence.length(listening.time), silence.limit(lease));
                overdue += u32::from(length > limit / 2);
                (length >= limit).then(|| watch.fell_silent.notify_waiters());
                silence.suggests_crash(listening.time).then(|| self.crash_suspected.notify_one());
            }
            *most_overdue = if overdue == 0 { 0 } else { overdue.max(*most_overdue) };
        }
    }

    async fn keep(
        self: Arc<Self>,
        watch: Arc<Watch>,
        lease: Lease,
        (object, attempt): (ObjectId, AttemptId),
        time: Option<i64>,
    ) {
        let mut known = watch.known.subscribe();
        tokio::select! {
            biased;
            _ = lease.over() => {}
            _ = known.wait_for(|it| matches!(it, Known::Ended)) => {}
            remainder = self.follow(&watch, lease.shard(), (&object, attempt), time) => self.end(&lease, &object, attempt, remainder),
        }
        let mut state = lock(&self.state);
        state.count -= 1;
        if state
            .all
            .get_mut(&object)
            .is_some_and(|own| own.remove(&(lease.epoch(), attempt)).is_some() && own.is_empty())
        {
            state.all.remove(&object);
        }
    }

    /// Returns when the attempt is not the recorded one.
    async fn follow(
        &self,
        watch: &Watch,
        shard: u32,
        (object, attempt): (&ObjectId, AttemptId),
        mut time: Option<i64>,
    ) -> Remainder {
        loop {
            // The batches have logged why the database fails.
            let Ok(task) = self.storage.task(shard, attempt.task, false).await else {
                sleep(TICK).await;
                continue;
            };
            // One that is gone may have left a result.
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
            // A commit may have overtaken the read.
            if watch.doubted.notified().now_or_never().is_some() {
                continue;
            }
            let Message { name, method, .. } = task.timer;
            watch.learn(Known::Current(Current { task: attempt.task, record: text.clone(), name, method }));
            tokio::select! {
                biased;
                () = watch.doubted.notified() => continue,
                () = watch.fell_silent.notified() => {}
                () = sleep(REREAD_EVERY) => continue,
            }
            let together = lock(&self.state).most_overdue;
            let change = crashed(&record, together, lock(&watch.silence).has_crashed, self.storage.now_ms());
            let (kind, key, id, process) = (&*object.kind, &*object.key, attempt.task, &running.process);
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
