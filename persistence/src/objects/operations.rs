//! The calls by which an owner erases an object's data, and carries out an operator's commands.

use super::evidence::Evidence;
use super::{Alarm, Error, ObjectId};
use async_trait::async_trait;
use std::sync::Arc;

/// The text that replaces an erased result or outcome. Its row stays, because the request may still be repeated, and
/// must not run twice.
///
/// The text must not change: an owner of 0.1.7 knows an erased outcome by it.
pub const ERASED_OUTCOME: &str =
    r#"{"error":{"name":"ObjectDeleted","message":"the call has run, and an operator has deleted its outcome"}}"#;

/// The prefix of an outcome's id if the call had an idempotency key.
pub const KEYED_PREFIX: &str = "key:";
/// A call or a block with an idempotency key also stores a hash of its request, as an outcome. This is the prefix of
/// that outcome's id. It cannot be confused with a call's own, because no method's name begins with `#`.
pub const ARGUMENTS_PREFIX: &str = "key:#";
/// The prefix of an outcome's id if the call had no idempotency key, and so is known by a random id.
pub const CALL_PREFIX: &str = "call:";

/// One step of the wipe that follows a commit which [erases](super::Commit::erases) an object.
#[derive(Debug, Clone)]
pub struct Erasure {
    /// The object's shard.
    pub shard: u32,
    /// The object.
    pub id: ObjectId,
    /// The id of the [memo](super::memos::Sort::Erasure) that the commit has stored.
    pub memo: Arc<str>,
    /// What stands before the first `:` in the memo ids of the messages that are kept for the object.
    pub receiver: Arc<str>,
    /// What the previous step has returned, or the default for the first step.
    pub after: Wiped,
    /// The most rows to change of each sort.
    pub limit: u32,
}

/// How far a wipe has come. Results and outcomes keep their rows, so the next step must be told where to go on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wiped {
    /// The last idempotency key of a result.
    pub(super) result: Arc<str>,
    /// The last id of an outcome.
    pub(super) outcome: Arc<str>,
}

#[cfg(any(feature = "sqlite", feature = "postgres"))]
impl Wiped {
    /// The position after a step, from the last result and the last outcome that it has found.
    pub(super) fn advanced(&self, result: Option<String>, outcome: Option<String>) -> Self {
        Self {
            result: result.map_or_else(|| self.result.clone(), Arc::from),
            outcome: outcome.map_or_else(|| self.outcome.clone(), Arc::from),
        }
    }
}

/// An alarm, and the evidence of its last failure without the traceback.
pub type AlarmStatus = (Alarm, Option<Evidence>);

/// The calls behind erasures and an operator's commands.
#[async_trait]
pub trait OperationStore {
    /// Carries out one step of a wipe. Returns where the next step goes on, or `None` if the wipe is complete.
    ///
    /// | The object's | Are |
    /// | --- | --- |
    /// | results, and outcomes of calls | replaced with [`ERASED_OUTCOME`] |
    /// | hashes of arguments, statuses of outputs, evidence of its alarm, and kept messages | removed |
    /// | receipts | kept, because a writer needs them to find out whether an unanswered commit was applied |
    ///
    /// The step that finds nothing left removes the erasure's memo, and without that memo a step changes nothing. So a
    /// step needs no fence, and does no harm if it is repeated or arrives late.
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Option<Wiped>, Error>;

    /// The alarm of each object, if it has one.
    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error>;

    /// Each shard that has a record, with its epoch, in order.
    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error>;
}
