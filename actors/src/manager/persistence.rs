//! `Persistence` owns the committed state and the history, and makes all writes of a leadership to the store.
//!
//! Each leadership has one. It makes one compare-and-swap at a time. While a write is in flight, commands collect, and
//! the next write carries all of them in their order of arrival. [`leasehold_model::commits`] decides which batches are
//! written together, and what each is answered.
//!
//! A batch is answered only when the outcome of its write is known. An unknown outcome is looked up by the write's random
//! tag. If the store turns out to belong to another leader, or an outcome cannot be learnt in time, every batch is
//! answered with `Lost` from then on, and the leadership ends.
//!
//! The queue is bounded by what the `Leader` sends: one batch for each waiting request or pass, and one acknowledgement
//! for each set of shards.

mod recording;

pub use recording::Record;

use super::history::Recorded;
use super::metrics::ManagerMetrics;
use crate::clock::SharedClock;
use crate::throttle::Throttle;
use actix::prelude::*;
use leasehold_model::Revision;
use leasehold_model::backoff::Backoff;
use leasehold_model::command::{Changes, Command};
use leasehold_model::commits::{Begun, Commits, Ended, Said, WriteEnd, looked_up};
use leasehold_model::history::Recorder;
use leasehold_model::leader::{BatchId, CommitFailure, Committed, Confirmation};
use leasehold_model::state::ClusterState;
use leasehold_persistence::StateStore;
use leasehold_persistence::cluster::{Class, Error, Transaction};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Asks to write a batch of commands atomically. The answer is [`CommitEnded`].
#[derive(Message)]
#[rtype(result = "()")]
pub struct Commit {
    /// Names the batch in the answer.
    pub batch: BatchId,
    /// The commands, in the order in which they apply.
    pub commands: Vec<Command>,
    /// Where the answer goes. Answers keep the order of the writes.
    pub to: Recipient<CommitEnded>,
}

/// The answer to [`Commit`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct CommitEnded {
    /// The batch that is answered.
    pub batch: BatchId,
    /// Its outcome.
    pub result: Result<Committed, CommitFailure>,
}

/// Asks to check, by a request that begins after this message, that this process still owns the store.
#[derive(Message)]
#[rtype(result = "()")]
pub struct ConfirmLeadership {
    /// Where the answer goes.
    pub to: Recipient<Confirmed>,
}

/// The answer to [`ConfirmLeadership`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Confirmed(pub Confirmation);

/// Answered when no write is in flight or waiting: the process may exit without leaving an outcome unknown.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Quiesce;

/// The actor sends this to itself, to begin the next write after the messages that are in its mailbox by now.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Gathered;

/// The actor that writes to the store.
pub struct Persistence {
    store: Arc<dyn StateStore>,
    commits: Commits<Recipient<CommitEnded>>,
    patience: Duration,
    idle: tokio::sync::watch::Sender<bool>,
    metrics: ManagerMetrics,
    clock: SharedClock,
    /// Limits the warnings about refused writes. While a disk is full, the leader tries to commit its placement every
    /// half second.
    refusals: Throttle,
    /// Whether a compaction is under way.
    compacting: bool,
    failed_compactions: Throttle,
    recorder: Recorder,
    recorded: tokio::sync::watch::Sender<Recorded>,
}

impl Persistence {
    /// Prepares to write to `store`, whose state is `committed`.
    ///
    /// `patience` limits the time of a write with its look-ups, and of a confirmation with its retries.
    #[must_use]
    pub(super) fn new(
        store: Arc<dyn StateStore>,
        committed: Arc<ClusterState>,
        patience: Duration,
        recorded: tokio::sync::watch::Sender<Recorded>,
        with: &super::ManagerContext,
    ) -> Self {
        let idle = tokio::sync::watch::Sender::new(true);
        let metrics = with.metrics.clone();
        let clock = Arc::clone(&with.clock);

        Self {
            commits: Commits::new(committed).store_keeps_records(store.keeps_records()),
            store,
            patience,
            idle,
            metrics,
            clock,
            refusals: Throttle::default(),
            compacting: false,
            failed_compactions: Throttle::default(),
            recorder: Recorder::default(),
            recorded,
        }
    }

    /// Schedules the next write behind the messages that have arrived by now, so that it carries their commands too.
    fn gather(&self, ctx: &mut Context<Self>) {
        self.tell_whether_idle();
        ctx.notify(Gathered);
    }

    fn tell_whether_idle(&self) {
        self.idle.send_replace(!self.commits.in_flight() && self.commits.waiting() == 0);
    }

    /// Writes everything that waits.
    fn write_next(&mut self, ctx: &mut Context<Self>) {
        match self.commits.begin() {
            Begun::Nothing => {}
            Begun::Unchanged(ended) => self.answer(ended, ctx),
            Begun::Write(due) => {
                let commands = self.commits.commands();
                let began = Instant::now();

                let now = self.clock.now();
                let at_ms = self.clock.wall_ms();
                self.recorder.set_remarks(due.remarks);
                let prepared = self.recorder.prepare(now, at_ms, self.commits.committed(), &due.changes);

                let changes = Changes::clone(&due.changes);
                let mut write = Transaction::new(rand::random(), due.expected, due.next, changes);
                write.oplog_store = due.oplog_store;
                write.history = prepared.write.clone();
                write.records = due.records;

                let end = write_and_learn(Arc::clone(&self.store), write, self.patience);
                ctx.spawn(end.into_actor(self).map(move |end, actor, ctx| {
                    actor.measure(&end, commands, began);
                    let ended = actor.commits.end(&end);
                    if end == WriteEnd::Applied {
                        actor.recorder.commit(prepared);
                        actor.publish_history();
                        actor.compact(ctx);
                    }
                    actor.answer(ended, ctx);
                }));
            }
        }
    }

    /// Lets the store forget old revisions, after a write of any kind. A failure is logged and delays nothing.
    fn compact(&mut self, ctx: &mut Context<Self>) {
        if self.compacting {
            return;
        }
        self.compacting = true;

        let store = Arc::clone(&self.store);
        let upto = self.commits.committed().revision;
        let patience = self.patience;
        let compacted = async move {
            let late = |_| Err(Error::Unavailable(format!("no answer within {patience:?}")));
            timeout(patience, store.compact(upto)).await.unwrap_or_else(late)
        };

        ctx.spawn(compacted.into_actor(self).map(move |result, actor, _| {
            actor.compacting = false;
            if let Err(error) = result
                && let Some(suppressed) = actor.failed_compactions.admit(actor.clock.now())
            {
                tracing::warn!(%error, upto = upto.0, suppressed, "compaction failed");
            }
        }));
    }

    fn measure(&mut self, end: &WriteEnd, commands: usize, began: Instant) {
        match end {
            WriteEnd::Applied => self.metrics.committed(commands, began.elapsed()),
            WriteEnd::Refused(why) => {
                self.metrics.commit_failed();
                if let Some(suppressed) = self.refusals.admit(self.clock.now()) {
                    let revision = self.commits.committed().revision.0;
                    tracing::warn!(why, commands, revision, suppressed, "the store did not take a write");
                }
            }
            WriteEnd::Lost(_) => {}
        }
    }

    fn answer(&mut self, ended: Vec<Ended<Recipient<CommitEnded>>>, ctx: &mut Context<Self>) {
        tell_all(ended);
        self.gather(ctx);
    }
}

fn tell_all(ended: Vec<Ended<Recipient<CommitEnded>>>) {
    for Ended { to, batch, result } in ended {
        tell(&to, CommitEnded { batch, result });
    }
}

/// Sends an answer regardless of the mailbox's capacity: each question has one answer, and a stopped `Leader` needs none.
fn tell<M>(to: &Recipient<M>, message: M)
where
    M: Message<Result = ()> + Send + 'static,
{
    to.do_send(message);
}

/// The store's own message, without words such as "unknown outcome". The caller adds the outcome, which it may know by then.
fn evidence(error: Error) -> String {
    match error {
        Error::Unavailable(why) | Error::Unknown(why) => why,
        other @ (Error::Conflict { .. } | Error::NotOwner(_) | Error::Corrupt { .. } | Error::Incompatible(_)) => {
            other.to_string()
        }
    }
}

/// Writes to the store. If the outcome is unknown, looks it up by the write's tag, and repeats that until the outcome
/// is known or `patience` has run out.
async fn write_and_learn(store: Arc<dyn StateStore>, write: Transaction, patience: Duration) -> WriteEnd {
    let mut until = Instant::now() + patience;
    let unknown = match answered(&mut until, patience, store.commit(&write)).await.map(said) {
        Some(said) => match said.end() {
            Ok(end) => return end,
            Err(unknown) => unknown,
        },
        None => return WriteEnd::Lost(format!("a write was not answered within {patience:?}")),
    };

    tracing::warn!(why = unknown, revision = write.next.0, "outcome of a write unknown: looking it up");
    let look_up = retry(until, patience, || store.outcome(write.tag));
    looked_up(&unknown, look_up.await)
}

fn said(answer: Result<(), Error>) -> Said {
    match answer {
        Ok(()) => Said::Stored,
        Err(error) => match error.class() {
            Class::Retry => Said::NotStored(evidence(error)),
            Class::Fatal => Said::NotOurs(error.to_string()),
            Class::Unknown => Said::Unknown(evidence(error)),
        },
    }
}

/// If a timer fires this late, assume that the process was paused.
const STOOD_STILL: Duration = Duration::from_secs(1);

/// Awaits `answer` until `until`. If the process was paused past that time, the store has had no chance to answer, so
/// the wait is extended once: `until` is set to `patience` from now.
async fn answered<F: Future>(until: &mut Instant, patience: Duration, answer: F) -> Option<F::Output> {
    let mut answer = std::pin::pin!(answer);
    if let Ok(answer) = timeout_at(*until, answer.as_mut()).await {
        return Some(answer);
    }

    if Instant::now().saturating_duration_since(*until) < STOOD_STILL {
        return None;
    }
    *until = Instant::now() + patience;
    timeout_at(*until, answer).await.ok()
}

/// Repeats `ask` until it succeeds. After a fatal error, or when the time is over, returns the last error's text.
pub(super) async fn retry<T, F>(mut until: Instant, patience: Duration, mut ask: impl FnMut() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
    loop {
        let why = match answered(&mut until, patience, ask()).await {
            Some(Ok(answer)) => return Ok(answer),
            Some(Err(error)) if error.class() == Class::Fatal => return Err(error.to_string()),
            Some(Err(error)) => error.to_string(),
            None => "no answer in time".to_owned(),
        };

        // The pause needs no jitter, because only the leader asks.
        let pause = backoff.next(1.0);
        if Instant::now() + pause >= until {
            return Err(why);
        }
        sleep(pause).await;
    }
}

impl Actor for Persistence {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.load_history(Revision(0), self.commits.committed().revision, ctx);
    }
}

impl Handler<Commit> for Persistence {
    type Result = ();
    fn handle(&mut self, Commit { batch, commands, to }: Commit, ctx: &mut Self::Context) {
        tell_all(self.commits.add(batch, commands, to));
        self.gather(ctx);
    }
}

impl Handler<Gathered> for Persistence {
    type Result = ();
    fn handle(&mut self, _: Gathered, ctx: &mut Self::Context) {
        self.write_next(ctx);
    }
}

impl Handler<ConfirmLeadership> for Persistence {
    type Result = ();
    fn handle(&mut self, ConfirmLeadership { to }: ConfirmLeadership, ctx: &mut Self::Context) {
        if let Some(why) = self.commits.lost() {
            return tell(&to, Confirmed(Confirmation::Lost(why.to_owned())));
        }

        let store = Arc::clone(&self.store);
        let until = Instant::now() + self.patience;
        let patience = self.patience;
        let confirmed = async move { retry(until, patience, || store.confirm_leadership()).await };
        ctx.spawn(confirmed.into_actor(self).map(move |confirmed, actor, _| {
            actor.metrics.confirmed();
            let confirmation = match confirmed {
                Ok(()) => Confirmation::Leads,
                Err(why) => Confirmation::Lost(format!("leadership could not be confirmed: {why}")),
            };
            tell(&to, Confirmed(confirmation));
        }));
    }
}

impl Handler<Quiesce> for Persistence {
    type Result = ResponseFuture<()>;
    fn handle(&mut self, _: Quiesce, _: &mut Self::Context) -> Self::Result {
        let mut idle = self.idle.subscribe();
        Box::pin(async move {
            // The actor owns the sender. An error means that the actor has stopped, and then it has no writes left to
            // wait for.
            let _ = idle.wait_for(|idle| *idle).await;
        })
    }
}
