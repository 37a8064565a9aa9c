//! Runs that have one place in the queue of their key. Plain methods share it, and share commits (M5).

use super::pending::{Ended, Pending};
use super::{Shared, not_here};
use crate::cache::InUse;
use crate::methods::Table;
use crate::object::TurnGuard;
use crate::turn::Changes;
use crate::{Error, lock};
use futures::FutureExt;
use leasehold_actors::extension::LeaseExt;
use leasehold_objects_calls::{Run, Successor};
use leasehold_objects_storage::{Change, Row};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// What ends a shared commit: so many runs, so many bytes of their outcomes, or so long on the thread.
const MAX_RUNS: usize = 256;
const MAX_OUTCOME_BYTES: usize = 4 << 20;
const LONGEST_SLICE: Duration = Duration::from_millis(10);
/// Successors wait for no share of the background time, so they get little.
const SUCCESSORS_SLICE: Duration = Duration::from_millis(2);

/// The runs that have not begun. It takes further ones until its turn begins.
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
            // M10: a timer is the first of its batch, so that each commit before it can still withdraw it.
            if queue.takes_more && !pending.is_async && pending.run.due.is_none() && queue.waiting.len() < MAX_RUNS {
                queue.waiting.push_back(pending);
                return Arc::clone(&batch);
            }
        }
        let queue = Queue { takes_more: !pending.is_async, waiting: [pending].into() };
        let (batch, waiter) = (Arc::new(Self { queue: queue.into(), emptied: Notify::new() }), Arc::clone(&own));
        *last = Arc::downgrade(&batch);
        // The first poll takes the place in the queue. A new task might be polled after a later one.
        let mut queued = async move { waiter.wait_for_turn().await }.boxed();
        let turn = tokio::task::unconstrained(&mut queued).now_or_never();
        let queued = turn.map_or(queued, |turn| std::future::ready(turn).boxed());
        tokio::spawn(Serving { batch: Arc::clone(&batch), shared: Arc::clone(shared), object }.serve(queued));
        batch
    }

    /// Takes out those that `is_meant`.
    pub(super) fn remove(&self, is_meant: impl Fn(&Run) -> bool) -> VecDeque<Pending> {
        let (mut queue, mut removed) = (lock(&self.queue), VecDeque::new());
        for pending in std::mem::take(&mut queue.waiting) {
            if is_meant(&pending.run) { removed.push_back(pending) } else { queue.waiting.push_back(pending) }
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

    /// They are the next to run, except for successors. Returns how many that are.
    fn put_back(&self, runs: impl IntoIterator<Item = Pending, IntoIter: DoubleEndedIterator>) -> usize {
        let waiting = &mut lock(&self.queue).waiting;
        let before = waiting.len();
        runs.into_iter().rev().filter(|it| !it.is_successor).for_each(|pending| waiting.push_front(pending));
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
        Pending::successor(&self.first, self.next.next().filter(|_| Instant::now() < self.until)?, methods)
    }
}

/// The runs of one commit, and what they have done.
struct Group {
    /// Each with whether it has changed something, if it has returned a result.
    begun: Vec<(Pending, Ended, Option<bool>)>,
    changes: Changes,
    outcomes: Vec<(u64, Arc<str>)>,
}

/// The task of one batch.
struct Serving {
    batch: Arc<Batch>,
    shared: Arc<Shared>,
    object: InUse,
}

impl Serving {
    async fn serve(self, queued: impl Future<Output = Result<TurnGuard, Error>>) {
        let refusal = self.run_all(queued).await.err().unwrap_or_else(not_here);
        self.refuse(|_| true, &refusal);
    }

    fn refuse(&self, is_meant: impl Fn(&Run) -> bool, why: &Error) {
        self.batch.remove(is_meant).into_iter().for_each(|pending| self.shared.refuse(pending, why.clone()));
    }

    async fn run_all(&self, queued: impl Future<Output = Result<TurnGuard, Error>>) -> Result<(), Error> {
        let (turn, lease) = (self.while_wanted(queued).await?, &self.object.lease);
        // How many of the next runs get a commit of their own.
        let mut alone = 0_usize;
        while !self.batch.is_empty() {
            let row = self.while_wanted(self.load()).await?;
            let _entry = self.shared.shards.enter_leaving(lease.shard())?;
            let group = self.run_methods(&row, if alone > 0 { 1 } else { MAX_RUNS }).await;
            alone = alone.saturating_sub(1) + self.commit(&turn, &row, group).await;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Awaits `work` while a run waits for it. M3: a hand-over refuses the runs, except those whose callers hold a shard.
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
            done = lease.guard(work) => done.ok().filter(|_| !lease.valid_for().is_zero()).ok_or_else(not_here)?,
        }
    }

    async fn load(&self) -> Result<Row, Error> {
        let spans = || Vec::from_iter(lock(&self.batch.queue).waiting.iter().map(|it| it.trace.load()));
        let _spans = self.object.size().is_none().then(spans);
        self.object.row().await
    }

    /// Runs up to `most` methods, each on what the ones before it have left.
    async fn run_methods(&self, committed: &Row, most: usize) -> Group {
        let mut group = Group { begun: Vec::new(), changes: Changes::none(), outcomes: Vec::new() };
        let (object, until, mut outcome_bytes) = (self.object.shared(), Instant::now() + LONGEST_SLICE, 0);
        let mut successors = None::<Successors>;
        while let Some(mut pending) =
            successors.as_mut().and_then(|it| it.next(&self.shared.methods)).or_else(|| self.batch.next())
        {
            let began = *pending.began.insert(Instant::now());
            let is_async = pending.is_async;
            let attempt = object.lease.watched(pending.attempt(&object, group.changes.applied_to(committed)));
            let attempt = if is_async { object.until_cancelled(attempt).await } else { Ok(attempt.await) };
            let (ended, changes) = attempt.unwrap_or_else(|cancelled| (Ended::refused(cancelled), None));
            if ended.failure.is_some() && pending.is_successor {
                successors = None;
                continue;
            }
            let has_changed = changes.as_ref().map(|it| !it.is_empty());
            let deletes = changes.as_ref().is_some_and(|it| it.change == Change::Delete);
            // One turn alone always fits, so this one begins the next commit afresh.
            if changes.is_some_and(|changes| group.changes.add(changes, committed).is_err()) {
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
            group.begun.push((pending, ended, has_changed));
            if deletes || group.begun.len() >= most || outcome_bytes > MAX_OUTCOME_BYTES || Instant::now() > until {
                break;
            }
        }
        group
    }

    /// M5: nothing is answered before the commit is durable. Returns how many runs are to run again, one by one.
    async fn commit(&self, turn: &TurnGuard, row: &Row, Group { begun, changes, outcomes }: Group) -> usize {
        let spans = Vec::from_iter(begun.iter().filter(|_| !outcomes.is_empty()).map(|(it, ..)| it.trace.commit()));
        let committed = match self.object.check_lease() {
            Ok(()) => self.object.commit(turn, row, changes, (None, outcomes)).await,
            Err(cancelled) => Err(cancelled),
        };
        drop(spans);
        let (count, is_final) =
            (begun.len(), matches!(committed, Ok(()) | Err(Error::OutcomeUnknown(_) | Error::TurnCancelled(_))));
        if count > 1 && !is_final {
            return self.batch.put_back(begun.into_iter().map(|(pending, ..)| pending));
        }
        self.object.lease.add_cost(count.try_into().unwrap_or(u32::MAX));
        for (pending, ended, has_changed) in begun {
            let turns = &pending.served.kind.turns;
            match has_changed.filter(|_| committed.is_ok()) {
                Some(true) => turns.committed.inc(),
                Some(false) => turns.unchanged.inc(),
                None => turns.failed.inc(),
            };
            self.shared.answer(pending, committed.clone().map_or_else(Ended::refused, |()| ended));
        }
        0
    }
}
