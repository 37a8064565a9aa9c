//! Reports to `status` the messages, timers and tasks that fail, and the pairs whose backlog is full.
//!
//! The failing ones are read from the database whenever they may have changed, so a new owner shows them at once. Each
//! shown problem also waits for an operator's retry, and carries it out.

use super::Outbox;
use futures::FutureExt;
use leasehold_actors::extension::{LeaseExt, OpenProblem};
use leasehold_model::problem::Problem;
use leasehold_model::text::in_quotes;
use leasehold_objects_storage::limits::MAX_BACKLOG;
use leasehold_objects_storage::problems::{self, Shown, name, show, spawn};
use leasehold_objects_storage::{RETRIED, lock};
use leasehold_persistence::objects::messages::{MessageId, Note, Pair, Waiting};
use leasehold_persistence::objects::tasks::{NEVER, task_of};
use leasehold_persistence::objects::{Error, ObjectStore};
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The most full backlogs that one process reports, and the most failing messages that it reads from each partition.
const MAX_REPORTED: u32 = 256;
/// The most bytes of a key in a problem. A problem's text is short, and the error matters more than the rest of a long
/// key.
const MAX_KEY_SHOWN: usize = 48;
/// The least time between two reads of the failing messages.
const READ_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Problems {
    changed: Notify,
    backlogs: Mutex<HashMap<Pair, (Lease, Shown)>>,
}

/// Identifies a shown failure. When any part changes, the problem is shown anew.
#[derive(PartialEq, Eq, Hash)]
struct FailureId {
    message: MessageId,
    pair: Pair,
    failures: u32,
    /// Whether it is a task without a try left.
    is_final: bool,
    epoch: u64,
}

impl Problems {
    /// Schedules a new read of the failing messages.
    pub fn may_have_changed(&self) {
        self.changed.notify_one();
    }

    pub fn may_have_changed_if(&self, condition: bool) {
        if condition {
            self.may_have_changed();
        }
    }
}

fn advice(message: &Waiting, reporter: &str) -> String {
    let Waiting { id, pair: Pair { to, .. }, method, failures, error, .. } = message;
    let key = in_quotes(&to.key[..to.key.floor_char_boundary(MAX_KEY_SHOWN)]);
    // A task's receiver is its sender, which the problem names already.
    let work = task_of(method).map_or_else(|| format!("{method} of {} {key}", to.kind), str::to_owned);
    let evidence = error.as_ref().and_then(|it| it.evidence.as_ref());
    let subject = if !message.is_task() && message.time() >= NEVER {
        format!("id {id}, {work}, stopped")
    } else {
        format!("id {id}, {work}, attempt {}", evidence.map_or(*failures, |it| it.attempt))
    };
    match evidence {
        Some(evidence) => problems::failure_advice(&subject, evidence, reporter),
        None => problems::advice(&format!("{subject}: {}", error.as_ref().map_or("", |it| &it.summary))),
    }
}

/// Reads one page of the failing messages of `shards`.
///
/// A task without a try left and a stopped message stay stored indefinitely, with the time [`NEVER`]. They could fill
/// the page and hide the other failures. So if the page is full and has any, a second page is read without them.
async fn read_failing(store: &dyn ObjectStore, namespace: &str, shards: &[u32]) -> Result<Vec<Waiting>, Error> {
    let mut failing = store.failing(namespace, shards, MAX_REPORTED, i64::MAX).await?;
    if failing.len() == MAX_REPORTED as usize && failing.iter().any(|it| it.time() >= NEVER) {
        failing.retain(|it| it.time() >= NEVER);
        failing.extend(store.failing(namespace, shards, MAX_REPORTED, NEVER).await?);
    }
    Ok(failing)
}

impl Outbox {
    /// Keeps the problems of failing messages equal to what the database says. It never returns.
    pub(super) async fn report_failing(self: &Arc<Self>) {
        let mut shown = HashMap::<FailureId, Shown>::new();
        loop {
            self.problems.changed.notified().await;

            // Forget the problem of a failed task once it was retried. The task may fail again with the same count, and
            // must then be shown again.
            shown.retain(|failure, problem| !failure.is_final || problem.now_or_never().is_none());

            let shards = self.storage.reachable();
            let read = self.storage.read_partitions(
                &shards,
                |it| *it,
                |store, name, it| read_failing(store, name, it).boxed(),
            );
            match read.await {
                Ok(failing) => self.update_failing(&mut shown, failing),
                Err(error) => {
                    tracing::debug!(%error, "failing messages cannot be read; trying again");
                    self.problems.may_have_changed();
                }
            }
            sleep(READ_PAUSE).await;
        }
    }

    /// Shows a problem for each of the `failing` messages, and ends all other problems in `shown`.
    fn update_failing(self: &Arc<Self>, shown: &mut HashMap<FailureId, Shown>, failing: Vec<Waiting>) {
        let mut earlier = std::mem::take(shown);
        for message in failing {
            let is_retried_task = message.is_task() && message.retry_at == Some(message.due);
            if message.is_cancelled || is_retried_task {
                continue;
            }
            let Some(lease) = self.storage.served(message.pair.shard) else { continue };

            let failure = FailureId {
                message: message.id,
                pair: message.pair.clone(),
                failures: message.failures,
                is_final: message.is_task() && message.time() >= NEVER,
                epoch: lease.epoch(),
            };
            let problem = earlier.remove(&failure).unwrap_or_else(|| self.show_failing(lease, message));
            shown.insert(failure, problem);
        }
        self.metrics.messages_failing.set(shown.len().try_into().unwrap_or(i64::MAX));

        // An operator may have deleted such a message, and then nothing in the index of times leads to those behind it.
        for ended in earlier.into_keys() {
            self.note_pair(ended.pair);
        }
    }

    /// Shows the problem of a failing message until an operator retries it, or the lease is over.
    fn show_failing(self: &Arc<Self>, lease: Lease, message: Waiting) -> Shown {
        let what = match (message.is_task(), message.is_timer) {
            (true, _) if message.time() >= NEVER => "task failed",
            (true, _) => "task failing",
            (false, true) => "timer failing",
            (false, false) => "message failing",
        };
        let advice = advice(&message, self.storage.process());
        let problem = lease.report(Problem::new(what, Some(name(&message.pair.from)), &advice, true));

        let own = Arc::clone(self);
        let Waiting { id, pair, due, retry_at, .. } = message;
        spawn(async move {
            let retry = async {
                problem.retried().await;
                while own.storage.note(pair.shard, id, Note::Retry(RETRIED)).await.is_err() {
                    sleep(READ_PAUSE).await;
                }
                tracing::info!(
                    kind = &*pair.from.kind,
                    key = &*pair.from.key,
                    id,
                    "an operator has retried a failing message"
                );
                own.note_time(pair.shard, due);
            };

            let pause = async {
                let left_ms = retry_at.unwrap_or(0).saturating_sub(own.storage.now_ms()).max(0);
                sleep(Duration::from_millis(left_ms.unsigned_abs())).await;
                own.problems.may_have_changed();
                std::future::pending().await
            };

            tokio::select! {
                () = retry => {}
                () = pause => {}
                _ = lease.over() => {}
            }
            own.problems.may_have_changed();
        })
    }

    /// Shows or ends the problem of a full backlog, now that `pair` was found to have `backlog` messages.
    pub(super) fn note_backlog(&self, pair: &Pair, backlog: u64) {
        let mut shown = lock(&self.problems.backlogs);
        if backlog < MAX_BACKLOG.into() {
            shown.remove(pair);
            return;
        }

        shown.retain(|_, (lease, _)| !lease.valid_for().is_zero());
        let is_news = !shown.contains_key(pair) && shown.len() < MAX_REPORTED as usize;
        if is_news && let Some(lease) = self.storage.served(pair.shard) {
            let advice = format!("callers are refused while {MAX_BACKLOG} or more wait for {}", name(&pair.to));
            let problem = show(&lease, Problem::new("message backlog", Some(name(&pair.from)), &advice, false));
            shown.insert(pair.clone(), (lease, problem));
        }
    }
}
