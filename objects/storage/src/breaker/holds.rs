//! Shows in `status` which work a breaker holds, and carries out an operator's retry of held or failing work.

use super::rules::Breaker;
use super::stored::FRESH;
use crate::{Error, ObjectId, RETRIED, Storage, lock, problems};
use futures::FutureExt;
use futures::future::try_join_all;
use leasehold_actors::extension::LeaseExt;
use leasehold_model::problem::Problem;
use leasehold_persistence::objects::messages::{Note, Routine};
use leasehold_persistence::objects::tasks::task_of;
use leasehold_shards::Lease;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A hold stays in `status` until this long after its pause has ended. If no held work has asked to run by then, assume
/// that none is left.
const SHOWN_BEYOND_MS: i64 = 30_000;
/// The most messages that one round of a retry reads and changes.
const RETRIED_AT_ONCE: u32 = 1000;
/// The most paused messages of one method and shard that are searched when an operator retries a single message.
const MAX_SEARCHED: u32 = 100_000;

fn problem(routine: &Routine) -> Problem {
    let (what, flag) = match &routine.method {
        Some(method) => match task_of(method) {
            Some(task) => ("tasks held", format!("--task {task}")),
            None => ("messages held", format!("--method {method}")),
        },
        None => ("alarms held", "--alarms".to_owned()),
    };
    let advice = format!(
        "{routine} keeps ending processes. Fix it, then run `shard-manager objects retry {} {flag}`",
        routine.kind
    );
    Problem::new(what, None, &advice, false)
}

impl Storage {
    /// Shows the hold of `routine` for as long as it lasts.
    pub(super) fn show_hold(self: &Arc<Self>, lease: &Lease, routine: &Routine) {
        let mut shown = lock(&self.breakers.shown);
        if shown.get_mut(routine).is_some_and(|task| task.now_or_never().is_none()) {
            return;
        }

        let problem = problem(routine);
        tracing::error!(%routine, advice = problem.advice, "work that ends processes under several keys is held");
        let problem = lease.report(problem);

        let storage = Arc::downgrade(self);
        let name = routine.clone();
        let show = async move {
            while let Some(storage) = storage.upgrade()
                && let Some(until) = storage.held_until(&name).await
                && storage.now_ms() < until.saturating_add(SHOWN_BEYOND_MS)
            {
                sleep(FRESH).await;
            }
            drop(problem);
        };
        shown.insert(routine.clone(), problems::spawn(show));
    }

    /// When the held work of `routine` is tried next. `None` if none is held, or the database is unavailable.
    pub async fn held_until(&self, routine: &Routine) -> Option<i64> {
        self.breaker(routine, FRESH / 10).await.ok()?.breaker.held_until()
    }

    /// Ends the pause of the held work of `routine`. Returns whether the routine has a hold.
    ///
    /// # Errors
    /// After an error, this and the other retries may be done in part. They are safe to repeat.
    pub async fn retry_held(&self, routine: &Routine) -> Result<bool, Error> {
        let unavailable = |why| Error::StoreUnavailable(format!("breakers: {why}"));
        let is_held = match self.breaker(routine, Duration::ZERO).await {
            Err(leasehold_persistence::objects::Error::Invalid(_)) => false,
            known => known.map_err(unavailable)?.breaker.held_until().is_some(),
        };
        if is_held {
            self.change_breaker(routine, Breaker::retry).await.map_err(unavailable)?;
        }
        Ok(is_held)
    }

    /// Ends the pause of each failing message of `routine` that was sent from this process's shards. Returns whether
    /// there was any.
    pub async fn retry_failing(&self, routine: &Routine, deadline: Instant) -> Result<bool, Error> {
        // The partitions that are away come last, because the first failure ends the retry.
        let mut shards = self.held();
        shards.sort_by_key(|shard| (self.partition(*shard).is_away(), self.partition_of(*shard)));

        let mut has_any = false;
        for shards in Vec::from_iter(shards.chunk_by(|one, other| self.partition_of(*one) == self.partition_of(*other)))
        {
            has_any |= self.retry_in_partition(shards, routine, deadline).await?;
        }
        Ok(has_any)
    }

    /// Ends the pause of one message, timer or task of `sender`. Returns whether it waited after a failure.
    ///
    /// # Errors
    /// The database is away, or the message is locked.
    pub async fn retry_message(&self, shard: u32, sender: &ObjectId, id: i64) -> Result<bool, Error> {
        let Some(message) = self.message(shard, id).await?.filter(|it| it.pair.from == *sender) else {
            return Ok(false);
        };

        let routine = Routine { kind: message.pair.to.kind, method: Some(message.method) };
        let paused = self.partition(shard).store.paused(&self.namespace, &[shard], &routine, MAX_SEARCHED).await;
        if !paused.map_err(|why| Error::StoreUnavailable(format!("messages: {why}")))?.contains(&id) {
            return Ok(false);
        }

        let noted = self.note(shard, id, Note::Retry(RETRIED)).await;
        self.look_for_work(shard);
        let is_noted = noted.map_err(|why| Error::OutcomeUnknown(why.to_string()))?;
        if is_noted { Ok(true) } else { Err(Error::Unreachable(format!("message {id} is locked"))) }
    }

    async fn retry_in_partition(&self, shards: &[u32], routine: &Routine, deadline: Instant) -> Result<bool, Error> {
        let store = &self.partition(shards[0]).store;
        let mut has_any = false;
        let retry = async {
            while Instant::now() < deadline {
                let paused = store.paused(&self.namespace, shards, routine, RETRIED_AT_ONCE).await;
                let paused = paused.map_err(|why| Error::StoreUnavailable(format!("messages: {why}")))?;
                try_join_all(paused.iter().map(|id| self.note(shards[0], *id, Note::Retry(RETRIED)))).await?;
                has_any |= !paused.is_empty();
                if paused.len() < RETRIED_AT_ONCE as usize {
                    return Ok(has_any);
                }
            }
            Err(Error::Overloaded(format!("more messages of {routine} fail than can be retried within --timeout")))
        };
        let retried = retry.await;

        // Also after an error, some messages may have become due.
        for shard in shards {
            self.look_for_work(*shard);
        }
        retried
    }
}
