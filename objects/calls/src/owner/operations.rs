//! Carries out an operator's commands, such as deleting an object or dropping a message.
//!
//! An operation that changes the object's row runs in the object's turn, so that the application's cache does not
//! become stale. The application only waits for that turn, and then calls back into [`Owner::carry_out`]. The result is
//! recorded here, so the operator's answer does not depend on what the application reports.

use super::imports::Tried;
use super::runs::Completion;
use super::{Owner, Run};
use crate::import::Import;
use crate::wire::{Answer, Operation};
use crate::{Calls, outcome};
use leasehold_objects_storage::{Change, Commit, Draft, Error, ObjectId, Routine, Row, error};
use leasehold_persistence::objects::messages::{MessageId, Note};
use leasehold_shards::Lease;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

/// The method of a run that stores a migration. It returns whether the state has changed.
pub const MIGRATE_METHOD: &str = "#migrate";
/// The method of a run that gets a list of states as JSON texts, and returns for each whether a migration would change
/// it.
pub const WOULD_MIGRATE_METHOD: &str = "#would_migrate";

/// What an operation does to a row, in the object's turn.
enum Action {
    Delete,
    DropAlarm,
    Import(Import),
}

/// What an operation leaves to the application.
pub struct Operated {
    /// The object's row.
    pub row: Row,
    /// Whether an import has replaced the object. Its live instance must then end without saving.
    pub is_replaced: bool,
}

/// How far an operation that changes a row has come.
pub(super) struct Progress {
    action: Action,
    is_begun: AtomicBool,
    /// Its result: whether the row or the alarm existed, or whether the import is stored.
    ended: OnceLock<Result<bool, Error>>,
}

impl Progress {
    /// Notes that the operation begins. Returns `false` if it has begun before.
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
            Operation::Delete => self.in_turn(&lease, &object, Action::Delete, deadline).await,
            Operation::DropAlarm => self.in_turn(&lease, &object, Action::DropAlarm, deadline).await,
            Operation::RestartTasks => self.watches.restart(&lease, &object, deadline).await,
            Operation::DropMessage(id) => match self.drop_message(&lease, &object, id).await {
                Ok(false) => self.drop_kept(&lease, &object, id, deadline).await,
                done => done,
            },
            Operation::RetryMessage(id) => match self.storage.retry_message(lease.shard(), &object, id).await {
                Ok(false) => self.retry_kept(&lease, &object, id, deadline).await,
                done => done,
            },
        };

        let kind = &*object.kind;
        let key = &*object.key;
        match &done {
            // This line is the only record of the command. It is a warning because a holder logs nothing lower by
            // default.
            Ok(was_there) => tracing::warn!(kind, key, ?operation, was_there, "an operator's command is carried out"),
            Err(Error::OutcomeUnknown(why)) => {
                tracing::warn!(kind, key, ?operation, why, "an operator's command may be carried out")
            }
            Err(error) => tracing::debug!(kind, key, ?operation, %error, "an operator's command is refused"),
        }
        done.map(Answer::Operated)
    }

    pub(super) async fn import(
        &self,
        lease: Lease,
        object: ObjectId,
        import: Import,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        self.in_turn(&lease, &object, Action::Import(import), deadline).await.map(Answer::Operated)
    }

    /// If `messages` is set, ends the pauses of the failing messages of `routine`. Otherwise it ends the pause of the
    /// routine's circuit breaker.
    pub(super) async fn retry(&self, routine: Routine, messages: bool, deadline: Instant) -> Result<Answer, Error> {
        let has_any = if messages {
            self.storage.retry_failing(&routine, deadline).await?
        } else {
            self.storage.retry_held(&routine).await?
        };
        if has_any {
            tracing::warn!(%routine, "an operator has retried held or failing work");
        }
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

    /// Runs a method of migration. It is queued like a message, so that callers go first.
    pub(super) async fn run_migration(&self, run: Run, deadline: Instant) -> Result<Arc<str>, Error> {
        let ticket = self.runs.open(&run.object, Completion::Migration)?;
        let (ended, _) = ticket.run(Run { is_message: true, ..run }, deadline).await;
        ended.ok_or_else(super::crashed)?
    }

    /// Waits for the object's turn, in which `action` is carried out. Returns the action's result.
    async fn in_turn(
        &self,
        lease: &Lease,
        object: &ObjectId,
        action: Action,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let deletes = matches!(action, Action::Delete);
        let progress = Arc::new(Progress { action, is_begun: false.into(), ended: OnceLock::new() });
        let ticket = self.runs.open(object, Completion::Operation(Arc::clone(&progress)))?;
        let reported = ticket.operate(lease, object, deletes, deadline).await;

        // The application's report matters only if the operation has never begun.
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
        lease: &Lease,
        id: &ObjectId,
        deadline: Instant,
    ) -> Result<Operated, Error> {
        let progress = self.runs.begin_operation(id, number)?;
        let Action::Import(import) = &progress.action else {
            let changed = self.change_row(calls, matches!(progress.action, Action::Delete), lease, id, deadline).await;
            progress.ended.get_or_init(|| changed.clone().map(|(was_there, _)| was_there));
            return changed.map(|(_, row)| Operated { row, is_replaced: false });
        };

        let tried = self.try_import(calls, lease, id, import, deadline).await;
        let Tried { row, replaced } = tried.inspect_err(|error| drop(progress.ended.set(Err(error.clone()))))?;
        progress.ended.get_or_init(|| replaced.clone().map(|new| new.is_some()));

        match replaced {
            Ok(Some(row)) => Ok(Operated { row, is_replaced: true }),
            Err(error @ (Error::OutcomeUnknown(_) | Error::VersionConflict(_))) => Err(error),
            // Only the operator hears of a refusal. An error would end the live instance, with its unsaved changes.
            Ok(None) | Err(_) => Ok(Operated { row, is_replaced: false }),
        }
    }

    /// Erases the object if `deletes` is set, and otherwise clears its alarm. Returns whether the row or the alarm
    /// existed, and the row afterwards.
    async fn change_row(
        &self,
        calls: &Calls,
        deletes: bool,
        lease: &Lease,
        id: &ObjectId,
        deadline: Instant,
    ) -> Result<(bool, Row), Error> {
        let row = self.storage.load(lease, id, deadline).await?;
        let was_there = if deletes { row.version > 0 } else { row.alarm.is_some() };
        let change = match (was_there, deletes) {
            (false, _) => Change::Keep,
            (true, true) => Change::Delete,
            (true, false) => Change::Save { state: None, alarm: Some(None) },
        };
        let commit = Commit { base: row.stamp, erases: deletes, ..Commit::new(id.clone(), row.version, change) };
        let commit = calls.prepare(commit, Draft::default(), Vec::new(), None)?;
        let stamp = if was_there || deletes { calls.commit(lease, &commit, deadline).await? } else { row.stamp };

        if !deletes {
            let left = |why: Error| format!("the alarm is gone, and its crash marks may be left ({})", why.code());
            self.storage.forget_crashes(lease, id).await.map_err(|why| Error::OutcomeUnknown(left(why)))?;
        }
        Ok((was_there, Row { stamp, ..commit.applied_to(&row) }))
    }

    /// Removes a message of `sender`, and returns whether it existed. This needs no turn: if the message is being
    /// delivered, the receiver's commit is refused once the message is gone from its partition.
    async fn drop_message(&self, lease: &Lease, sender: &ObjectId, id: MessageId) -> Result<bool, Error> {
        let is_stored = || async {
            Ok::<_, Error>(self.storage.message(lease.shard(), id).await?.is_some_and(|it| it.pair.from == *sender))
        };
        if !is_stored().await? {
            return Ok(false);
        }

        let discarded = self.storage.note(lease.shard(), id, Note::Discard).await;
        self.watches.reread(sender, |it| it.task == id);
        self.waits.wake_output(sender, id);
        // The pair's later messages can be delivered now.
        self.storage.look_for_work(lease.shard());

        match discarded.map_err(|why| Error::OutcomeUnknown(why.to_string()))? {
            false if is_stored().await? => {
                Err(Error::Unreachable(error::about(sender, lease, "the message is locked")))
            }
            was_there => Ok(was_there),
        }
    }
}
