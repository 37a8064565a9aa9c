//! Lets several calls and messages of one object share a commit, so that a busy key is not limited to one call per
//! write.
//!
//! A *run* is one call or message. A *plain* method is one that is not async. Runs of plain methods that arrive one
//! after another join a *batch*, which has one place in the object's queue. When its turn comes, each method runs on
//! the state that the one before it has left. Their changes are stored in one commit, and only then are they answered.
//! If the database refuses a shared commit, its runs are repeated one by one, so that only the faulty one fails.
//!
//! A message brings its *successors*: the next messages from the same sender. They join its commit if they can. If not,
//! they are dropped here, and get a delivery of their own later.

use super::pending::{Ended, Pending};
use super::{Shared, not_here};
use crate::cache::InUse;
use crate::methods::Table;
use crate::object::{Answers, TurnGuard};
use crate::turn::Changes;
use crate::{Error, lock, rest};
use futures::FutureExt;
use leasehold_actors::extension::LeaseExt;
use leasehold_objects_calls::{Run, Successor};
use leasehold_objects_storage::{Change, Row};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most runs in a batch, and in a commit.
pub(crate) const MAX_RUNS: usize = 256;
/// A commit takes no further run once its outcomes have this size.
pub(crate) const MAX_OUTCOME_BYTES: usize = 4 << 20;
/// A commit takes no further run once its methods have run for this long.
pub(crate) const LONGEST_SLICE: Duration = Duration::from_millis(10);
/// No further successor begins once this long has passed since the first message began. The time is short, because
/// successors bypass the limit on background work.
const SUCCESSORS_SLICE: Duration = Duration::from_millis(2);

/// Runs that wait together for one turn. Further runs can join until that turn begins.
pub(crate) struct Batch {
    queue: Mutex<Queue>,
    emptied: Notify,
}

struct Queue {
    waiting: VecDeque<Pending>,
    takes_more: bool,
}

impl Batch {
    /// Adds `pending` to the batch that is last in the object's queue, or else queues a new one.
    pub(super) fn join(shared: &Arc<Shared>, object: InUse, pending: Pending) -> Arc<Self> {
        let own = object.shared();
        let mut last = lock(&own.last_batch);
        if let Some(batch) = last.upgrade() {
            let mut queue = lock(&batch.queue);
            // A timer must be the first run of its batch. All earlier turns are then committed before it begins, so any
            // of them can still cancel it.
            let is_timer = pending.run.due.is_some();
            if queue.takes_more && !pending.is_async && !is_timer && queue.waiting.len() < MAX_RUNS {
                queue.waiting.push_back(pending);
                return Arc::clone(&batch);
            }
        }

        let queue = Queue { takes_more: !pending.is_async, waiting: [pending].into() };
        let batch = Arc::new(Self { queue: queue.into(), emptied: Notify::new() });
        *last = Arc::downgrade(&batch);

        // Poll the wait once here, so that the batch gets its place in the object's queue now. If the spawned task made
        // the first poll, a later batch could overtake this one.
        let waiter = Arc::clone(&own);
        let mut queued = async move { waiter.wait_for_turn().await }.boxed();
        let turn = tokio::task::unconstrained(&mut queued).now_or_never();
        if let Some(turn) = turn {
            queued = std::future::ready(turn).boxed();
        }

        let serving = Serving { batch: Arc::clone(&batch), shared: Arc::clone(shared), object };
        tokio::spawn(serving.serve(queued));
        batch
    }

    /// Takes out the waiting runs that `matches` selects.
    pub(super) fn remove(&self, matches: impl Fn(&Run) -> bool) -> VecDeque<Pending> {
        let mut queue = lock(&self.queue);
        let mut removed = VecDeque::new();
        for pending in std::mem::take(&mut queue.waiting) {
            if matches(&pending.run) {
                removed.push_back(pending);
            } else {
                queue.waiting.push_back(pending);
            }
        }

        if queue.waiting.is_empty() {
            queue.takes_more = false;
            self.emptied.notify_one();
        }
        removed
    }

    fn next(&self) -> Option<Pending> {
        let mut queue = lock(&self.queue);
        queue.takes_more = false;
        queue.waiting.pop_front()
    }

    /// Puts `runs` back at the front of the batch, in their order, and drops successors. Returns how many were put
    /// back.
    fn put_back(&self, runs: impl IntoIterator<Item = Pending, IntoIter: DoubleEndedIterator>) -> usize {
        let waiting = &mut lock(&self.queue).waiting;
        let before = waiting.len();
        for pending in runs.into_iter().rev() {
            if !pending.is_successor {
                waiting.push_front(pending);
            }
        }
        waiting.len() - before
    }

    fn is_empty(&self) -> bool {
        lock(&self.queue).waiting.is_empty()
    }
}

/// The messages that may follow the one that has just run.
struct Successors {
    first: Run,
    next: std::vec::IntoIter<Successor>,
    until: Instant,
}

impl Successors {
    fn next(&mut self, methods: &Table) -> Option<Pending> {
        let successor = self.next.next()?;
        if Instant::now() >= self.until {
            return None;
        }
        Pending::successor(&self.first, successor, methods)
    }
}

/// A run whose method has ended, and that waits for its commit.
struct Uncommitted {
    pending: Pending,
    ended: Ended,
    /// Whether the method has changed something. `None` if it has returned no result.
    has_changed: Option<bool>,
}

/// The runs of one commit, and what they have done.
struct Group {
    runs: Vec<Uncommitted>,
    changes: Changes,
    /// The outcomes that the commit must store, each with the number of its run.
    outcomes: Vec<(u64, Arc<str>)>,
}

/// The task of one batch.
struct Serving {
    batch: Arc<Batch>,
    shared: Arc<Shared>,
    object: InUse,
}

impl Serving {
    /// Runs the batch, and refuses whatever is left of it.
    async fn serve(self, queued: impl Future<Output = Result<TurnGuard, Error>>) {
        let refusal = self.run_all(queued).await.err().unwrap_or_else(not_here);
        self.refuse(|_| true, &refusal);
    }

    fn refuse(&self, matches: impl Fn(&Run) -> bool, why: &Error) {
        for pending in self.batch.remove(matches) {
            self.shared.refuse(pending, why.clone());
        }
    }

    async fn run_all(&self, queued: impl Future<Output = Result<TurnGuard, Error>>) -> Result<(), Error> {
        let turn = self.while_wanted(queued).await?;
        let lease = &self.object.lease;
        let began = Instant::now();

        // How many of the next runs get a commit of their own, because their shared commit was refused.
        let mut alone = 0_usize;
        while !self.batch.is_empty() {
            // Other steps may run during a rest, so it comes before the checks of the shard and of each deadline.
            let row = self.while_wanted(self.load().then(rest::before)).await?;
            let _entry = self.shared.shards.enter_leaving(lease.shard())?;
            let most = if alone > 0 { 1 } else { MAX_RUNS };
            let group = self.run_methods(&row, most).await;
            let to_repeat = self.commit(&turn, &row, group).await;
            alone = alone.saturating_sub(1) + to_repeat;

            // If the remaining runs went on, each might wait for the same table again.
            if let Err(error @ Error::TableUnavailable(_)) = self.object.check_wait(began) {
                return Err(error);
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Awaits `work` for as long as the batch has runs and the shard is served.
    ///
    /// When a hand-over begins, the waiting runs are refused at once. The exception is a run whose caller is itself
    /// running in a shard. It may wait until half of the hand-over's grace period has passed.
    async fn while_wanted<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let lease = &self.object.lease;
        let hand_over = async {
            lease.ending().await;
            self.refuse(|run| !run.holds, &not_here());
            lease.half_the_grace().await;
        };
        let emptied = async {
            while !self.batch.is_empty() {
                self.batch.emptied.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = hand_over => Err(not_here()),
            () = emptied => Err(not_here()),
            done = lease.guard(work) => match done {
                Ok(done) if !lease.valid_for().is_zero() => done,
                Ok(_) | Err(_) => Err(not_here()),
            },
        }
    }

    /// The committed row. If it must be loaded, that shows as a span in the trace of each waiting run.
    async fn load(&self) -> Result<Row, Error> {
        let spans = || Vec::from_iter(lock(&self.batch.queue).waiting.iter().map(|it| it.trace.load()));
        let _spans = self.object.size().is_none().then(spans);
        self.object.row().await
    }

    /// Runs up to `most` methods, each on the state that the ones before it have left.
    async fn run_methods(&self, committed: &Row, most: usize) -> Group {
        let mut group = Group { runs: Vec::new(), changes: Changes::none(), outcomes: Vec::new() };
        let object = self.object.shared();
        let until = Instant::now() + LONGEST_SLICE;
        let mut outcome_bytes = 0;
        let mut successors = None::<Successors>;

        while let Some(mut pending) =
            successors.as_mut().and_then(|it| it.next(&self.shared.methods)).or_else(|| self.batch.next())
        {
            if let Err(overdue) = pending.run.check_deadline() {
                self.shared.refuse(pending, overdue);
                continue;
            }

            let began = Instant::now();
            pending.began = Some(began);
            let is_async = pending.is_async;
            let attempt = pending.attempt(&object, group.changes.applied_to(committed));
            let attempt = if is_async { object.until_cancelled(attempt).await } else { Ok(attempt.await) };
            let (ended, changes) = attempt.unwrap_or_else(|cancelled| (Ended::refused(cancelled), None));
            if ended.failure.is_some() && pending.is_successor {
                // Its own delivery will report the failure. The successors after it must not overtake it.
                successors = None;
                continue;
            }

            let has_changed = changes.as_ref().map(|it| !it.is_empty());
            let deletes = changes.as_ref().is_some_and(|it| it.change == Change::Delete);
            if deletes && committed.version == 0 {
                // A commit that creates and deletes the object would record no deletion, and older messages would create
                // it again. So the method runs again as the first of the next commit.
                self.batch.put_back([pending]);
                break;
            }
            if let Some(changes) = changes
                && group.changes.add(changes, committed).is_err()
            {
                // The commit is full. The method runs again as the first of the next one, where it always fits.
                self.batch.put_back([pending]);
                break;
            }

            if !pending.is_successor {
                let next = std::mem::take(&mut pending.run.successors).into_iter();
                let may_follow = !is_async && ended.failure.is_none() && next.len() > 0;
                successors = may_follow.then(|| Successors {
                    first: pending.run.clone(),
                    next,
                    until: began + SUCCESSORS_SLICE,
                });
            }

            outcome_bytes += ended.outcome.as_ref().map_or(0, |it| it.len());
            group.outcomes.extend(pending.to_store(&ended, has_changed == Some(true)));
            group.runs.push(Uncommitted { pending, ended, has_changed });
            let is_last = deletes || group.changes.is_erased;
            if is_last || group.runs.len() >= most || outcome_bytes > MAX_OUTCOME_BYTES || Instant::now() > until {
                break;
            }
        }
        group
    }

    /// Commits `group`, and answers its runs only once that is durable. Returns how many runs must be repeated one by
    /// one.
    async fn commit(&self, turn: &TurnGuard, row: &Row, group: Group) -> usize {
        let Group { runs, changes, outcomes } = group;
        let spans = if outcomes.is_empty() {
            Vec::new()
        } else {
            Vec::from_iter(runs.iter().map(|it| it.pending.trace.commit()))
        };
        let committed = match self.object.check_lease() {
            Ok(()) => self.object.commit(turn, row, changes, Answers { runs: outcomes, ..Answers::default() }).await,
            Err(cancelled) => Err(cancelled),
        };
        drop(spans);

        // A shared commit that was refused has stored nothing, and a single run may be the cause.
        let count = runs.len();
        let is_final = matches!(committed, Ok(()) | Err(Error::OutcomeUnknown(_) | Error::TurnCancelled(_)));
        if count > 1 && !is_final {
            return self.batch.put_back(runs.into_iter().map(|it| it.pending));
        }

        self.object.lease.add_cost(count.try_into().unwrap_or(u32::MAX));
        for Uncommitted { pending, ended, has_changed } in runs {
            let turns = &pending.served.kind.turns;
            match has_changed {
                Some(true) if committed.is_ok() => turns.committed.inc(),
                Some(false) if committed.is_ok() => turns.unchanged.inc(),
                Some(_) | None => turns.failed.inc(),
            };
            let ended = match &committed {
                Ok(()) => ended,
                Err(error) => Ended::refused(error.clone()),
            };
            self.shared.answer(pending, ended);
        }
        0
    }
}
