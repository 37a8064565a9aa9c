//! The calls by which an owner carries out an operator's commands, such as deleting an object's stored results.

use super::evidence::Evidence;
use super::{Alarm, Error, Fence, ObjectId};
use async_trait::async_trait;
use std::sync::Arc;

/// The text that replaces an erased outcome. The outcome of a call without an idempotency key is replaced, not removed.
/// Its caller may still repeat the call, and the method must not run twice.
pub const ERASED_OUTCOME: &str =
    r#"{"error":{"name":"ObjectDeleted","message":"the call has run, and an operator has deleted its outcome"}}"#;

/// The prefix of an outcome's id if the call had an idempotency key.
pub const KEYED_PREFIX: &str = "key:";
/// A call or a block with an idempotency key also stores a hash of its request, as an outcome. This is the prefix of
/// that outcome's id. It cannot be confused with a call's own, because no method's name begins with `#`.
pub const ARGUMENTS_PREFIX: &str = "key:#";
/// The prefix of an outcome's id if the call had no idempotency key, and so is known by a random id.
pub const CALL_PREFIX: &str = "call:";

/// One step in the removal of an object's results and outcomes.
#[derive(Debug, Clone)]
pub struct Erasure {
    /// The owner's fence.
    pub fence: Fence,
    /// The object.
    pub id: ObjectId,
    /// What the previous step has returned in [`Erased::Until`]. It is empty for the first step.
    pub after: Arc<str>,
    /// The most rows to change of each sort: results, keyed outcomes, and other outcomes.
    pub limit: u32,
}

/// The answer to an [`Erasure`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Erased {
    /// Nothing is left.
    All,
    /// More may be left. The next step goes on from here.
    Until(Arc<str>),
    /// The fence is not the recorded one, so nothing was changed.
    OtherFence,
}

impl Erasure {
    /// The answer to this step. `most` is the largest number of rows that it changed of any one sort, and `last` is the
    /// highest id among the outcomes that it replaced with [`ERASED_OUTCOME`].
    pub(super) fn answer(&self, most: u64, last: Option<Arc<str>>) -> Erased {
        if most < self.limit.into() { Erased::All } else { Erased::Until(last.unwrap_or_else(|| self.after.clone())) }
    }
}

/// An alarm, and the evidence of its last failure without the traceback.
pub type AlarmStatus = (Alarm, Option<Evidence>);

/// The calls behind an operator's commands. None of them makes a table.
#[async_trait]
pub trait OperationStore {
    /// Removes results and outcomes that have idempotency keys, and gives other outcomes the text [`ERASED_OUTCOME`].
    /// Receipts are kept, because a writer needs them to find out whether an unanswered commit was applied.
    ///
    /// It may be repeated. However late it arrives, it touches nothing that was stored under a later fence.
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Erased, Error>;

    /// The alarm of each object, if it has one.
    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error>;

    /// Each shard that has a record, with its epoch, in order.
    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error>;
}
