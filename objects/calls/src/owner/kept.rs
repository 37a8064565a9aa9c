//! Retries and drops the messages that an object has rejected, for an operator.
//!
//! A retry runs the method at once, and does not go through the pair's queue. So the operator learns how it has ended,
//! and a message that fails stays kept.

use super::runs::Completion;
use super::{Owner, Run};
use crate::metrics::Origin;
use crate::outcome::Outcome;
use leasehold_objects_storage::{Change, Commit, Draft, Error, ObjectId};
use leasehold_persistence::objects::messages::MessageId;
use leasehold_shards::Lease;
use serde::de::IgnoredAny;
use std::sync::Arc;
use tokio::time::Instant;

/// The name under which a retry or a drop waits for an earlier one of the same message.
fn twin_id(id: MessageId) -> Arc<str> {
    format!("kept:{id}").into()
}

impl Owner {
    /// Runs the method of a kept message, even if that creates a deleted `receiver`. Returns whether the message existed.
    pub(super) async fn retry_kept(
        &self,
        lease: &Lease,
        receiver: &ObjectId,
        id: MessageId,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let _twin = self.twins.enter(receiver, &twin_id(id), deadline).await?;
        let Some((kept, args)) = self.storage.kept_message(lease, receiver, id).await? else { return Ok(false) };

        let due = if kept.is_timer { Some(kept.due) } else { None };
        let run = Run { is_message: true, due, ..Run::new(lease.clone(), receiver.clone(), kept.method.clone(), args) };
        let ticket = self.runs.open(receiver, Completion::Kept(Box::new(kept)))?;
        let (ended, _) = self.run_counted(ticket, run, Origin::Message, deadline).await?;

        let why = match serde_json::from_str::<Outcome<IgnoredAny>>(&ended?) {
            Ok(Outcome::Result(_)) => return Ok(true),
            Ok(Outcome::Rejected { code, message, .. }) => format!("its method rejects it: {code}: {message}"),
            Ok(Outcome::Error { name, message, .. }) => format!("its method fails: {name}: {message}"),
            Err(why) => return Err(Error::OutcomeUnknown(format!("outcome: {why}"))),
        };
        Err(Error::InvalidState(format!("it stays kept, because {why}")))
    }

    /// Removes a kept message, and returns whether it existed. This needs no turn, because it leaves the object as it is.
    pub(super) async fn drop_kept(
        &self,
        lease: &Lease,
        receiver: &ObjectId,
        id: MessageId,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let _twin = self.twins.enter(receiver, &twin_id(id), deadline).await?;
        let Some((kept, _)) = self.storage.kept_message(lease, receiver, id).await? else { return Ok(false) };

        // The effects have only a receipt, by which the commit is looked up if it gets no answer.
        let effects = Some(Arc::new(self.effects_of(Draft::default())?));
        let commit =
            Commit { effects, memos: kept.removal().into(), ..Commit::new(receiver.clone(), 0, Change::Output) };
        let committed = self.storage.commit(lease, &commit, self.storage.deadline()).await;

        // This also updates the note in `status`.
        self.storage.look_for_work(lease.shard());
        committed.map(|_| true)
    }
}
