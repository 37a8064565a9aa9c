//! Has `status` show what is held, and carries out an operator's retry.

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

/// If no held work has come this long after its pause, none is left.
const SHOWN_BEYOND_MS: i64 = 30_000;
const RETRIED_AT_ONCE: u32 = 1000;
/// Among so many failing messages of one method and shard, a single one is looked for.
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
        let (problem, storage, name) = (lease.report(problem), Arc::downgrade(self), routine.clone());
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

    /// When the held work of `routine` is tried next. `None` also while the database is away, which the batches log.
    pub async fn held_until(&self, routine: &Routine) -> Option<i64> {
        self.breaker(routine, FRESH / 10).await.ok()?.breaker.held_until()
    }

    /// Has the held work of `routine` tried now. Returns whether it has any.
    ///
    /// # Errors
    /// Here and below, it may be done in part, and may be repeated.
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

    /// Ends the pause of each failing message of `routine` that was sent in this process's shards. Returns whether it has any.
    pub async fn retry_failing(&self, routine: &Routine, deadline: Instant) -> Result<bool, Error> {
        let (mut shards, mut has_any) = (self.held(), false);
        shards.sort_by_key(|shard| (self.partition(*shard).is_away(), self.partition_of(*shard)));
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
        is_noted.then_some(true).ok_or_else(|| Error::Unreachable(format!("message {id} is locked")))
    }

    async fn retry_in_partition(&self, shards: &[u32], routine: &Routine, deadline: Instant) -> Result<bool, Error> {
        let (store, mut has_any) = (&self.partition(shards[0]).store, false);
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
        shards.iter().for_each(|shard| self.look_for_work(*shard));
        retried
    }
}
