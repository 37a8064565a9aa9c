//! Carries out an operator's changes (U9). One that changes the row runs in the object's turn, so no cache is stale.
//!
//! The application only finds that turn. What has happened is known here, so the answer does not depend on what it reports.

use super::runs::Completion;
use super::{Owner, Run};
use crate::wire::{Answer, Operation};
use crate::{Calls, outcome};
use leasehold_objects_storage::{Change, Commit, Error, ObjectId, Routine, Row, error};
use leasehold_persistence::objects::messages::{MessageId, Note};
use leasehold_shards::Lease;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// The method of a run that stores a migration. It returns whether the state has changed.
pub const MIGRATE_METHOD: &str = "#migrate";
/// The method of a run that gets a list of states as JSON texts, and returns for each whether a migration would change it.
pub const WOULD_MIGRATE_METHOD: &str = "#would_migrate";

/// How far an operation on a row is.
pub(super) struct Progress {
    /// Whether it deletes the object. Otherwise it clears the alarm.
    deletes: bool,
    is_begun: AtomicBool,
    /// Whether the row or the alarm was there.
    ended: OnceLock<Result<bool, Error>>,
}

impl Progress {
    /// Returns whether this is the first time.
    pub fn begin(&self) -> bool {
        !self.is_begun.swap(true, Ordering::AcqRel)
    }
}

impl Owner {
    pub(super) async fn operate(
        &self,
        lease: Lease,
        object: ObjectId,
        operation: Operation,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let done = match operation {
            Operation::Migrate => return self.migrate(lease, object, deadline).await.map(Answer::Operated),
            Operation::Delete => self.in_turn(&lease, &object, true, deadline).await,
            Operation::DropAlarm => self.in_turn(&lease, &object, false, deadline).await,
            Operation::RestartTasks => self.watches.restart(&lease, &object, deadline).await,
            Operation::DropMessage(id) => self.drop_message(&lease, &object, id).await,
            Operation::RetryMessage(id) => self.storage.retry_message(lease.shard(), &object, id).await,
        };
        let (kind, key) = (&*object.kind, &*object.key);
        match &done {
            // A warning, because a holder logs nothing lower by default, and this is the only record of it.
            Ok(was_there) => tracing::warn!(kind, key, ?operation, was_there, "an operator's command is carried out"),
            Err(Error::OutcomeUnknown(why)) => {
                tracing::warn!(kind, key, ?operation, why, "an operator's command may be carried out")
            }
            Err(error) => tracing::debug!(kind, key, ?operation, %error, "an operator's command is refused"),
        }
        done.map(Answer::Operated)
    }

    pub(super) async fn retry(&self, routine: Routine, messages: bool, deadline: Instant) -> Result<Answer, Error> {
        let has_any = match messages {
            true => self.storage.retry_failing(&routine, deadline).await?,
            false => self.storage.retry_held(&routine).await?,
        };
        has_any.then(|| tracing::warn!(%routine, "an operator has retried held or failing work"));
        Ok(Answer::Operated(has_any))
    }

    async fn migrate(&self, lease: Lease, object: ObjectId, deadline: Instant) -> Result<bool, Error> {
        let run = Run::new(lease, object, MIGRATE_METHOD.into(), "[]".into());
        outcome::of_migration(&self.run_migration(run, deadline).await?)
    }

    pub(super) async fn would_migrate(
        &self,
        lease: Lease,
        object: ObjectId,
        states: &[String],
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let run = Run::new(lease, object, WOULD_MIGRATE_METHOD.into(), serde_json::json!([states]).to_string().into());
        self.run_migration(run, deadline).await.map(Answer::Outcome)
    }

    /// J11: it runs as a message does, so callers go first.
    async fn run_migration(&self, run: Run, deadline: Instant) -> Result<Arc<str>, Error> {
        let ticket = self.runs.open(&run.object, Completion::Migration)?;
        ticket.run(Run { is_message: true, ..run }, deadline).await.0.ok_or_else(super::crashed)?
    }

    async fn in_turn(&self, lease: &Lease, object: &ObjectId, deletes: bool, deadline: Instant) -> Result<bool, Error> {
        let progress = Arc::new(Progress { deletes, is_begun: false.into(), ended: OnceLock::new() });
        let ticket = self.runs.open(object, Completion::Operation(Arc::clone(&progress)))?;
        let reported = ticket.operate(lease, object, deadline).await;
        match (progress.ended.get(), reported) {
            (Some(ended), _) => ended.clone(),
            (None, _) if progress.is_begun.load(Ordering::Acquire) => Err(super::crashed()),
            (None, Some(Err(Error::Unreachable(_) | Error::OutcomeUnknown(_)) | Ok(_)) | None) => {
                let why = match self.long_turns.of(object, lease) {
                    Some(turn) => format!("another turn has had the object for {} s", turn.ms / 1000),
                    None => "the owner's application has not given it the object's turn".to_owned(),
                };
                Err(Error::Unreachable(why))
            }
            (None, Some(Err(refusal))) => Err(refusal),
        }
    }

    /// See [`Calls::operate`].
    pub async fn carry_out(
        &self,
        calls: &Calls,
        number: u64,
        (lease, id): (&Lease, &ObjectId),
        deadline: Instant,
    ) -> Result<Row, Error> {
        let progress = self.runs.begin_operation(id, number)?;
        let changed = self.change_row(calls, progress.deletes, (lease, id), deadline).await;
        progress.ended.get_or_init(|| changed.clone().map(|(was_there, _)| was_there));
        changed.map(|(_, row)| row)
    }

    /// The row goes first. Without its results, a repeated request would be applied to the old state a second time.
    async fn change_row(
        &self,
        calls: &Calls,
        deletes: bool,
        (lease, id): (&Lease, &ObjectId),
        deadline: Instant,
    ) -> Result<(bool, Row), Error> {
        let row = self.storage.load(lease, id, deadline).await?;
        let (change, was_there) = match deletes {
            true => (Change::Delete, row.version > 0),
            false => (Change::Save { state: None, alarm: Some(None) }, row.alarm.is_some()),
        };
        let change = if was_there { change } else { Change::Keep };
        let commit = Commit { base: row.stamp, ..Commit::new(id.clone(), row.version, change) };
        let stamp = if was_there { calls.commit(lease, &commit, deadline).await? } else { row.stamp };
        let rest = async {
            if deletes {
                self.storage.erase(lease, id, deadline).await?;
            }
            self.storage.forget_crashes(lease, id).await
        };
        let left = if deletes { "the row is gone, and results" } else { "the alarm is gone, and its crash marks" };
        rest.await.map_err(|why| Error::OutcomeUnknown(format!("{left} may be left ({})", why.code())))?;
        Ok((was_there, Row { stamp, ..commit.applied_to(&row) }))
    }

    /// It needs no turn: the commit of a delivery that runs is refused once its message is gone from its partition.
    async fn drop_message(&self, lease: &Lease, sender: &ObjectId, id: MessageId) -> Result<bool, Error> {
        let waits = || async {
            Ok::<_, Error>(self.storage.message(lease.shard(), id).await?.is_some_and(|it| it.pair.from == *sender))
        };
        if !waits().await? {
            return Ok(false);
        }
        let discarded = self.storage.note(lease.shard(), id, Note::Discard).await;
        self.watches.doubt(sender, |it| it.task == id);
        self.waits.wake_output(sender, id);
        // The messages behind it may go now.
        self.storage.look_for_work(lease.shard());
        match discarded.map_err(|why| Error::OutcomeUnknown(why.to_string()))? {
            false if waits().await? => Err(Error::Unreachable(error::about(sender, lease, "the message is locked"))),
            was_there => Ok(was_there),
        }
    }
}
