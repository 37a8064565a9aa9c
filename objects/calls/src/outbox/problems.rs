//! Has `status` show the messages that fail, and the pairs whose backlog is full (M9).

use super::Outbox;
use futures::FutureExt;
use leasehold_actors::extension::{LeaseExt, OpenProblem};
use leasehold_model::problem::Problem;
use leasehold_objects_storage::limits::MAX_BACKLOG;
use leasehold_objects_storage::problems::{self, Shown, name, show, spawn};
use leasehold_objects_storage::{RETRIED, lock};
use leasehold_persistence::objects::messages::{Note, Pair, Waiting};
use leasehold_persistence::objects::tasks::{NEVER, task_of};
use leasehold_persistence::objects::{Error, ObjectStore};
use leasehold_shards::Lease;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// How many of each sort one process reports. Failing ones are counted for each partition.
const MAX_REPORTED: u32 = 256;
/// A problem's text is short, and the error matters more than the rest of a long key.
const MAX_KEY_SHOWN: usize = 48;
/// The least time between two reads of the failing ones.
const READ_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Problems {
    changed: Notify,
    backlogs: Mutex<HashMap<Pair, (Lease, Shown)>>,
}

impl Problems {
    pub fn may_have_changed(&self) {
        self.changed.notify_one();
    }

    pub fn may_have_changed_if(&self, condition: bool) {
        condition.then(|| self.may_have_changed());
    }
}

fn advice(Waiting { id, pair: Pair { to, .. }, method, failures, error, .. }: &Waiting, reporter: &str) -> String {
    let key = &to.key[..to.key.floor_char_boundary(MAX_KEY_SHOWN)];
    // The problem names a task's object already.
    let work = task_of(method).map_or_else(|| format!("{method} of {} {key:?}", to.kind), str::to_owned);
    let subject = format!("id {id}, {work}, attempt {failures}");
    match error.as_ref().and_then(|it| it.evidence.as_ref()) {
        Some(evidence) => problems::failure_advice(&subject, evidence, reporter),
        None => problems::advice(&format!("{subject}: {}", error.as_ref().map_or("", |it| &it.summary))),
    }
}

/// Failed tasks stay for good, and must not hide what fails later.
async fn read_failing(store: &dyn ObjectStore, namespace: &str, shards: &[u32]) -> Result<Vec<Waiting>, Error> {
    let mut failing = store.failing(namespace, shards, MAX_REPORTED, i64::MAX).await?;
    if failing.len() == MAX_REPORTED as usize && failing.iter().any(|it| it.time() >= NEVER) {
        failing.retain(|it| it.time() >= NEVER);
        failing.extend(store.failing(namespace, shards, MAX_REPORTED, NEVER).await?);
    }
    Ok(failing)
}

impl Outbox {
    /// The database says which ones fail, so a new owner shows them at once.
    pub(super) async fn report_failing(self: &Arc<Self>) {
        let mut shown = HashMap::<(_, _, bool, _), Shown>::new();
        let is_retried_task = |it: &Waiting| it.is_task() && it.retry_at == Some(it.due);
        loop {
            self.problems.changed.notified().await;
            // A failed task that was retried may fail again with the same count.
            shown.retain(|(_, _, has_failed, _), problem| !has_failed || problem.now_or_never().is_none());
            let shards = self.storage.reachable();
            let read = self.storage.read_partitions(
                &shards,
                |it| *it,
                |store, name, it| read_failing(store, name, it).boxed(),
            );
            match read.await {
                Ok(failing) => {
                    let mut earlier = std::mem::take(&mut shown);
                    for message in failing.into_iter().filter(|it| !it.is_cancelled && !is_retried_task(it)) {
                        let Some(lease) = self.storage.served(message.pair.shard) else { continue };
                        let which = (message.id, message.failures, message.time() >= NEVER, lease.epoch());
                        shown
                            .insert(which, earlier.remove(&which).unwrap_or_else(|| self.show_failing(lease, message)));
                    }
                    self.metrics.messages_failing.set(shown.len().try_into().unwrap_or(i64::MAX));
                }
                Err(error) => {
                    tracing::debug!(%error, "failing messages cannot be read; trying again");
                    self.problems.may_have_changed();
                }
            }
            sleep(READ_PAUSE).await;
        }
    }

    fn show_failing(self: &Arc<Self>, lease: Lease, message: Waiting) -> Shown {
        let what = match (message.is_task(), message.is_timer) {
            (true, _) if message.time() >= NEVER => "task failed",
            (true, _) => "task failing",
            (false, true) => "timer failing",
            (false, false) => "message failing",
        };
        let advice = advice(&message, self.storage.process());
        let problem = lease.report(Problem::new(what, Some(name(&message.pair.from)), &advice, true));
        let (own, Waiting { id, pair, due, retry_at, .. }) = (Arc::clone(self), message);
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
                sleep(Duration::from_millis(
                    retry_at.unwrap_or(0).saturating_sub(own.storage.now_ms()).max(0).unsigned_abs(),
                ))
                .await;
                own.look_behind(&pair);
                std::future::pending().await
            };
            tokio::select! {
                () = retry => {}
                () = pause => {}
                _ = lease.over() => {}
            }
            own.look_behind(&pair);
        })
    }

    /// An operator may have dropped the pair's first message, and then the index of times has nothing of it.
    fn look_behind(&self, pair: &Pair) {
        self.note_pair(pair.clone());
        self.problems.may_have_changed();
    }

    /// `pair` was found to have so many messages.
    pub(super) fn note_backlog(&self, pair: &Pair, backlog: u64) {
        let mut shown = lock(&self.problems.backlogs);
        if backlog < MAX_BACKLOG.into() {
            shown.remove(pair);
            return;
        }
        shown.retain(|_, (lease, _)| !lease.valid_for().is_zero());
        let is_news = !shown.contains_key(pair) && shown.len() < MAX_REPORTED as usize;
        if let Some(lease) = self.storage.served(pair.shard).filter(|_| is_news) {
            let advice =
                format!("callers are refused while {MAX_BACKLOG} or more wait for {} {:?}", pair.to.kind, pair.to.key);
            let problem = show(&lease, Problem::new("message backlog", Some(name(&pair.from)), &advice, false));
            shown.insert(pair.clone(), (lease, problem));
        }
    }
}
