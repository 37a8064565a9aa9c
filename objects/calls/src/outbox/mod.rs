//! Delivers the messages and timers that the objects of this process have sent (M8 to M10), and finds their due tasks.
//!
//! Only the owner writes a shard, so it knows what is due. Memory holds one time for each shard, a bounded list of pairs,
//! and a bounded queue for each method.
//!
//! | Work | Is found by |
//! | --- | --- |
//! | a timer, or a message whose pause ends | the index of times, read when the shard's time comes |
//! | a pair with a new message | the commit that sent it |
//! | a pair's next message | the delivery of the one before, which may consume it too |
//! | the pairs of a new shard, or those that did not fit the list | a scan, which jumps from pair to pair |
//! | what did not fit its method's queue | the index of times, read for that method when the queue is short |

mod bypass;
mod delivery;
mod late;
mod offers;
mod problems;
mod shares;
mod timed;

pub(crate) use delivery::retry_pause;

use crate::client::Client;
use crate::metrics::Metrics;
use crate::owner::Watches;
use crate::tasks::Tasks;
use crate::wire::Remainder;
use futures::FutureExt;
use hashlink::LinkedHashSet;
use late::Late;
use leasehold_objects_storage::{Change, Commit, ObjectId, Storage, Timetable, lock};
use leasehold_persistence::objects::messages::{MessageId, Pair};
use offers::Offers;
use problems::Problems;
use shares::Shares;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

/// Pairs whose first message is being read.
const MAX_LOOKUPS: usize = 512;
/// Pairs that wait for that. Further ones are left to a scan.
const MAX_READY: usize = 65_536;
/// One step of a scan reads so many pairs from each of so many shards.
const SCAN_PAIRS: u32 = 64;
const SCAN_SHARDS: usize = 256;
/// Every shard is read this often, for rows that an operator has changed.
const REREAD_EVERY: Duration = Duration::from_secs(60);
/// The pause after the database has failed.
const STORE_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Outbox {
    storage: Arc<Storage>,
    client: Client,
    tasks: Arc<Tasks>,
    work: Mutex<Work>,
    has_ready: Notify,
    has_waiting: Notify,
    may_scan: Notify,
    times_changed: Notify,
    problems: Problems,
    metrics: Metrics,
}

#[derive(Default)]
struct Work {
    /// For each shard, the time from which its index must be read, once that has come.
    times: Timetable,
    /// The length of a shard's next page, after a full one.
    pages: HashMap<u32, u32>,
    shares: Shares,
    late: Late,
    offers: Offers,
    ready: LinkedHashSet<Pair>,
    /// For each shard, the pair after which its scan goes on, and whether it must then begin again.
    scans: BTreeMap<u32, (Option<Pair>, bool)>,
    /// The pairs that are being served, each with whether a message was sent meanwhile.
    serving: HashMap<Pair, bool>,
    /// The timers that are queued or being delivered. A task whose attempt has ended meanwhile has its next time here.
    timers: HashMap<MessageId, Option<i64>>,
    /// How many deliveries each receiver has.
    receivers: HashMap<ObjectId, u32>,
    /// While the index of times is read, the deliveries that have ended. Their rows may be outdated when the answer comes.
    ended: Option<HashSet<MessageId>>,
}

impl Work {
    /// Has the first message of `pair` looked at.
    fn note_pair(&mut self, pair: Pair) {
        if let Some(has_news) = self.serving.get_mut(&pair) {
            *has_news = true;
        } else if self.ready.len() >= MAX_READY {
            self.scan(pair.shard);
        } else {
            self.ready.get_or_insert(pair);
        }
    }

    fn scan(&mut self, shard: u32) {
        self.scans.entry(shard).and_modify(|(_, again)| *again = true).or_default();
    }
}

impl Outbox {
    pub fn new(
        storage: &Arc<Storage>,
        client: Client,
        (tasks, watches): (Arc<Tasks>, &Watches),
        metrics: Metrics,
    ) -> Arc<Self> {
        let (work, has_ready, has_waiting, may_scan, times_changed, problems) = Default::default();
        let storage = Arc::clone(storage);
        let outbox = Arc::new(Self {
            storage,
            client,
            tasks,
            work,
            has_ready,
            has_waiting,
            may_scan,
            times_changed,
            problems,
            metrics,
        });
        let observer = Arc::downgrade(&outbox);
        outbox.storage.observe(move |shard| observer.upgrade().into_iter().for_each(|outbox| outbox.look_at(shard)));
        let observer = Arc::downgrade(&outbox);
        let note = move |shard, task, left| {
            observer.upgrade().into_iter().for_each(|it| it.note_attempt_end(shard, task, left))
        };
        watches.observer.get_or_init(|| Box::new(note));
        outbox.look_at_all();
        outbox
    }

    /// It does not return.
    pub async fn run(self: Arc<Self>) {
        let reread = async {
            loop {
                sleep(REREAD_EVERY).await;
                self.look_at_all();
            }
        };
        tokio::join!(
            self.serve_pairs(),
            self.scan(),
            self.serve_timed(),
            self.report_failing(),
            self.report_late(),
            self.tasks.report_waiting(),
            self.widen_windows(),
            self.fill_slots(),
            reread
        );
    }

    /// `commit` is stored, or may be.
    pub fn note_commit(&self, shard: u32, Commit { id: from, change, effects, .. }: &Commit) {
        let ends_timers = *change == Change::Delete || effects.iter().any(|it| it.ended_timers().next().is_some());
        self.problems.may_have_changed_if(ends_timers && self.metrics.messages_failing.get() > 0);
        for send in effects.iter().flat_map(|it| &it.sends) {
            match send.is_timer {
                true => self.note_time(shard, send.due),
                false => self.note_pair(Pair { shard, from: from.clone(), to: send.to.clone() }),
            }
        }
    }

    fn note_attempt_end(&self, shard: u32, task: MessageId, Remainder { time, may_fail }: Remainder) {
        self.problems.may_have_changed_if(may_fail);
        let Some(time) = time else { return };
        self.work().timers.entry(task).and_modify(|next| *next = Some(next.unwrap_or(time).min(time)));
        self.note_time(shard, time);
    }

    pub fn is_busy(&self) -> bool {
        let work = self.work();
        let is_idle = work.ready.is_empty()
            && work.scans.is_empty()
            && work.serving.is_empty()
            && work.shares.is_idle(&self.tasks);
        !is_idle || work.ended.is_some() || work.times.first() <= self.storage.now_ms()
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        lock(&self.work)
    }

    fn note_pair(&self, pair: Pair) {
        self.work().note_pair(pair);
        self.has_ready.notify_one();
    }

    fn note_time(&self, shard: u32, at: i64) {
        if self.work().times.note(shard, at) {
            self.times_changed.notify_one();
        }
    }

    fn look_at_all(&self) {
        self.storage.held().into_iter().for_each(|shard| self.look_at(shard));
    }

    /// A service that uses none of this costs no read.
    fn look_at(&self, shard: u32) {
        if self.storage.store().0.has_effects() {
            self.work().scan(shard);
            self.may_scan.notify_one();
            self.note_time(shard, 0);
            // The clock of a test may have moved.
            self.times_changed.notify_one();
            self.problems.may_have_changed();
        }
    }

    async fn serve_pairs(self: &Arc<Self>) {
        let lookups = Arc::new(Semaphore::new(MAX_LOOKUPS));
        loop {
            if self.work().ready.is_empty() {
                self.may_scan.notify_one();
                self.has_ready.notified().await;
                continue;
            }
            let lookup = Arc::clone(&lookups).acquire_owned().await.expect("it is never closed");
            let mut work = self.work();
            if let Some(pair) = work.ready.pop_front() {
                work.serving.insert(pair.clone(), false);
                tokio::spawn(Arc::clone(self).serve_pair(pair).map(|()| drop(lookup)));
            }
            if work.ready.len() == MAX_READY / 2 {
                self.may_scan.notify_one();
            }
        }
    }

    async fn scan(&self) {
        loop {
            let step = self.next_scans();
            if step.is_empty() {
                self.may_scan.notified().await;
                continue;
            }
            match self
                .storage
                .read_partitions(&step, |it| it.0, |store, name, it| store.pairs(name, it, SCAN_PAIRS))
                .await
            {
                Ok(pairs) => self.take_scanned(&step, &pairs),
                Err(error) => {
                    tracing::debug!(%error, "messages cannot be read; trying again");
                    sleep(STORE_PAUSE).await;
                }
            }
        }
    }

    /// Where the next step reads. A shard that is not served is looked at again when it is.
    fn next_scans(&self) -> Vec<(u32, Option<Pair>)> {
        let mut work = self.work();
        let (mut step, mut unserved) = (Vec::new(), Vec::new());
        let room = (MAX_READY - work.ready.len()) / SCAN_PAIRS as usize;
        for (shard, (after, _)) in &work.scans {
            match self.storage.served(*shard) {
                _ if step.len() >= room.min(SCAN_SHARDS) => break,
                Some(_) => step.push((*shard, after.clone())),
                None => unserved.push(*shard),
            }
        }
        unserved.iter().for_each(|shard| drop(work.scans.remove(shard)));
        step.sort_by_key(|(shard, _)| self.storage.partition_of(*shard));
        step
    }

    fn take_scanned(&self, step: &[(u32, Option<Pair>)], mut rest: &[Pair]) {
        let mut work = self.work();
        for (shard, _) in step {
            let found;
            (found, rest) = rest.split_at(rest.partition_point(|pair| pair.shard == *shard));
            match (work.scans.remove(shard), found.len() == SCAN_PAIRS as usize) {
                (Some((_, again)), true) => drop(work.scans.insert(*shard, (found.last().cloned(), again))),
                (Some((_, true)), false) => work.scan(*shard),
                (Some((_, false)) | None, _) => {}
            }
            found.iter().for_each(|pair| work.note_pair(pair.clone()));
        }
        self.has_ready.notify_one();
    }
}
