//! Delivers the messages and timers that the objects of this process have sent, and begins their due tasks.
//!
//! All of that work is stored in the database, and may be far more than fits into memory. Only the owner writes a
//! shard, so it knows what is due without polling. Memory holds one time for each shard, a bounded list of pairs, a
//! bounded queue for each method, and [`copies`] of the newest messages.
//!
//! A *pair* is a sender and a receiver. Its messages are delivered in order, so only its first message is ever queued.
//! The *index of times* is the database's index of the timers, tasks and postponed messages of a shard, by when they
//! are due.
//!
//! | Work | Is found by |
//! | --- | --- |
//! | a timer, or a message whose pause ends | the index of times, read when the shard's time comes |
//! | overdue work that those reads have jumped over | a *pass*, which reads that part of the index page by page |
//! | a pair with a new message | the commit that sent it |
//! | a pair's next message | the delivery of the previous message; the receiver may handle both in one commit |
//! | the pairs of a new shard, or those that did not fit the list | a *scan*, which lists a shard's pairs page by page |
//! | what did not fit its method's queue | the index of times, read for that method when the queue is short |

mod bypass;
mod copies;
mod delivery;
mod kept;
mod late;
mod offers;
mod passes;
mod problems;
mod shares;
mod timed;

pub(crate) use delivery::retry_pause;

use crate::client::Client;
use crate::metrics::Metrics;
use crate::owner::Watches;
use crate::tasks::Tasks;
use crate::wire::Remainder;
use copies::Copies;
use futures::FutureExt;
use hashlink::LinkedHashSet;
use late::Late;
use leasehold_objects_storage::{Commit, ObjectId, Storage, Timetable, lock};
use leasehold_persistence::objects::memos::Sort;
use leasehold_persistence::objects::messages::{MessageId, Pair};
use offers::Offers;
use passes::Passes;
use problems::Problems;
use shares::Shares;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

/// The most pairs whose first message is being read at a time.
const MAX_LOOKUPS: usize = 512;
/// The most pairs that wait for their first message to be read. Further pairs are found later by a scan.
const MAX_READY: usize = 65_536;
/// The most pairs that one step of a scan reads from each shard.
const SCAN_PAIRS: u32 = 64;
/// The most shards in one step of a scan.
const SCAN_SHARDS: usize = 256;
/// Every shard is read again this often, to find rows that an operator has changed in the database.
const REREAD_EVERY: Duration = Duration::from_secs(60);
/// The pause after the database has failed.
const STORE_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Outbox {
    storage: Arc<Storage>,
    client: Client,
    tasks: Arc<Tasks>,
    work: Mutex<Work>,
    /// Wakes `serve_pairs`: a pair was added to [`Work::ready`].
    has_ready: Notify,
    /// Wakes `widen_windows`: a queued delivery could not begin.
    has_waiting: Notify,
    /// Wakes `scan`: a shard needs a scan, or [`Work::ready`] has room again.
    may_scan: Notify,
    /// Wakes `serve_timed`: the index of times must be read sooner.
    times_changed: Notify,
    /// Wakes `report_kept`: a message may have been kept or removed.
    kept_changed: Notify,
    problems: Problems,
    metrics: Metrics,
}

#[derive(Default)]
struct Work {
    /// For each shard, the earliest due time of the work that is not in memory. When that time comes, the index of
    /// times is read, starting at that time.
    times: Timetable,
    /// How many rows to read next from the index of a shard whose last page was full.
    pages: HashMap<u32, u32>,
    passes: Passes,
    shares: Shares,
    late: Late,
    offers: Offers,
    copies: Copies,
    /// The pairs whose first message must be read, in order of arrival.
    ready: LinkedHashSet<Pair>,
    /// The scans that are under way, by shard.
    scans: BTreeMap<u32, Scan>,
    /// The pairs whose first message is being read, queued or delivered. The value says whether the pair must be looked
    /// at again afterwards, as when it has got a new message.
    serving: HashMap<Pair, bool>,
    /// The timers and tasks that are queued or being delivered. If a task's attempt ends meanwhile, the value is the
    /// time at which the task is due next.
    timers: HashMap<MessageId, Option<i64>>,
    /// How many deliveries are under way to each receiver.
    receivers: HashMap<ObjectId, u32>,
    /// While the index of times is being read: the deliveries that have ended since that read began. The read may
    /// return outdated rows for them.
    ended: Option<HashSet<MessageId>>,
}

/// The progress of the scan of one shard.
#[derive(Default)]
struct Scan {
    /// The last pair that it has found.
    after: Option<Pair>,
    /// Whether it must start over at its end, because a pair that it has passed may have new messages.
    again: bool,
}

impl Work {
    /// Schedules a read of the first message of `pair`.
    fn note_pair(&mut self, pair: Pair) {
        if let Some(look_again) = self.serving.get_mut(&pair) {
            *look_again = true;
        } else if self.ready.len() >= MAX_READY {
            self.scan(pair.shard);
        } else {
            self.ready.get_or_insert(pair);
        }
    }

    fn scan(&mut self, shard: u32) {
        self.scans.entry(shard).and_modify(|scan| scan.again = true).or_default();
    }
}

impl Outbox {
    pub fn new(
        storage: &Arc<Storage>,
        client: Client,
        tasks: Arc<Tasks>,
        watches: &Watches,
        metrics: Metrics,
    ) -> Arc<Self> {
        let outbox = Arc::new(Self {
            storage: Arc::clone(storage),
            client,
            tasks,
            work: Mutex::default(),
            has_ready: Notify::new(),
            has_waiting: Notify::new(),
            may_scan: Notify::new(),
            times_changed: Notify::new(),
            kept_changed: Notify::new(),
            problems: Problems::default(),
            metrics,
        });

        let weak = Arc::downgrade(&outbox);
        outbox.storage.observe(move |shard| {
            if let Some(outbox) = weak.upgrade() {
                outbox.look_at(shard);
            }
        });

        let weak = Arc::downgrade(&outbox);
        let note_attempt_end = move |shard, task, remainder| {
            if let Some(outbox) = weak.upgrade() {
                outbox.note_attempt_end(shard, task, remainder);
            }
        };
        watches.observer.get_or_init(|| Box::new(note_attempt_end));

        outbox.look_at_all();
        outbox
    }

    /// Runs all loops of the outbox. It never returns.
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
            self.report_kept(),
            self.report_late(),
            self.tasks.report_waiting(),
            self.widen_windows(),
            self.fill_slots(),
            reread
        );
    }

    /// Schedules what a commit has sent. The commit is stored, or may be.
    pub fn note_commit(&self, shard: u32, Commit { id: from, change, effects, memos, .. }: &Commit) {
        let ends_timers = change.ends_life() || effects.iter().any(|it| it.ended_timers().next().is_some());
        self.problems.may_have_changed_if(ends_timers && self.metrics.messages_failing.get() > 0);
        if memos.iter().any(|it| it.sort == Sort::KeptMessage) {
            self.kept_changed.notify_one();
        }

        for send in effects.iter().flat_map(|it| &it.sends) {
            if send.is_timer {
                self.note_time(shard, send.due);
            } else {
                self.work().copies.keep(from, send);
                self.note_pair(Pair { shard, from: from.clone(), to: send.to.clone() });
            }
        }
    }

    fn note_attempt_end(&self, shard: u32, task: MessageId, Remainder { time, may_fail }: Remainder) {
        // A task that has succeeded may have been shown as failing until now.
        self.problems.may_have_changed_if(may_fail || self.metrics.messages_failing.get() > 0);
        let Some(time) = time else { return };
        self.work().timers.entry(task).and_modify(|next| *next = Some(next.unwrap_or(time).min(time)));
        self.note_time(shard, time);
    }

    /// Whether any work is being read or delivered, or may be due.
    pub fn is_busy(&self) -> bool {
        let work = self.work();
        let is_idle = work.ready.is_empty()
            && work.scans.is_empty()
            && work.passes.is_empty()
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
        for shard in self.storage.held() {
            self.look_at(shard);
        }
    }

    /// Schedules a new read of all pairs of `shard`, and of its whole index of times.
    fn look_at(&self, shard: u32) {
        // A service that has never used messages, timers or tasks pays for no read.
        let (store, _) = self.storage.store();
        if !store.has_effects() {
            return;
        }

        self.work().copies.clear();
        self.work().scan(shard);
        self.may_scan.notify_one();

        self.note_time(shard, 0);
        // Wake the reader even if the shard's time is unchanged, because a test may have moved the clock.
        self.times_changed.notify_one();
        self.problems.may_have_changed();
        self.kept_changed.notify_one();
    }

    /// Keeps taking pairs from `Work::ready`, and spawns a read of the first message of each. It never returns.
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

    /// Carries the scans on, one step at a time. It never returns.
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

    /// The shards of the next step, each with the pair after which to read.
    fn next_scans(&self) -> Vec<(u32, Option<Pair>)> {
        let mut work = self.work();
        let room = (MAX_READY - work.ready.len()) / SCAN_PAIRS as usize;

        let mut step = Vec::new();
        let mut unserved = Vec::new();
        for (shard, scan) in &work.scans {
            if step.len() >= room.min(SCAN_SHARDS) {
                break;
            }
            match self.storage.served(*shard) {
                Some(_) => step.push((*shard, scan.after.clone())),
                None => unserved.push(*shard),
            }
        }

        // A shard that is not served gets a new scan when it is served again.
        for shard in unserved {
            work.scans.remove(&shard);
        }

        step.sort_by_key(|(shard, _)| self.storage.partition_of(*shard));
        step
    }

    /// Takes the `pairs` that a step has found. They are grouped by shard, in the order of `step`.
    fn take_scanned(&self, step: &[(u32, Option<Pair>)], pairs: &[Pair]) {
        let mut work = self.work();
        let mut rest = pairs;
        for (shard, _) in step {
            let (found, later) = rest.split_at(rest.partition_point(|pair| pair.shard == *shard));
            rest = later;

            if let Some(scan) = work.scans.remove(shard) {
                let may_have_more = found.len() == SCAN_PAIRS as usize;
                if may_have_more {
                    work.scans.insert(*shard, Scan { after: found.last().cloned(), again: scan.again });
                } else if scan.again {
                    work.scan(*shard);
                }
            }

            for pair in found {
                work.note_pair(pair.clone());
            }
        }
        self.has_ready.notify_one();
    }
}
