//! What an owner asks of the store for its operators (U9).

use super::evidence::Evidence;
use super::{Alarm, Error, Fence, ObjectId};
use async_trait::async_trait;
use std::sync::Arc;

/// Replaces the outcome of a call that its caller may still repeat, so that the method does not run twice.
pub const ERASED_OUTCOME: &str =
    r#"{"error":{"name":"ObjectDeleted","message":"the call has run, and an operator has deleted its outcome"}}"#;

/// The id of an outcome begins with this if it has its caller's idempotency key.
pub const KEYED_PREFIX: &str = "key:";
/// Beside each such outcome, one with this prefix has a hash of the call's arguments. No method's name begins with `#`.
pub const ARGUMENTS_PREFIX: &str = "key:#";
/// The id of an outcome begins with this if it has the random id of one call.
pub const CALL_PREFIX: &str = "call:";

/// One step in the removal of an object's results and outcomes.
#[derive(Debug, Clone)]
pub struct Erasure {
    /// Who asks.
    pub fence: Fence,
    /// The object.
    pub id: ObjectId,
    /// What the step before has returned. Empty at first.
    pub after: Arc<str>,
    /// The most rows of each sort.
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
    /// The answer to a step that has changed up to `most` rows of each sort. `last` is the highest id of a call among them.
    pub(super) fn answer(&self, most: u64, last: Option<Arc<str>>) -> Erased {
        if most < self.limit.into() { Erased::All } else { Erased::Until(last.unwrap_or_else(|| self.after.clone())) }
    }
}

/// An alarm, and the evidence of its last failure without the traceback.
pub type AlarmStatus = (Alarm, Option<Evidence>);

/// See the module. None of these makes a table.
#[async_trait]
pub trait OperationStore {
    /// Removes results and outcomes that have idempotency keys, and gives other outcomes the text [`ERASED_OUTCOME`].
    /// Receipts stay, since a commit without an answer is looked up by them.
    ///
    /// It may be repeated. However late it arrives, it touches nothing that was stored under a later fence.
    async fn erase(&self, namespace: &str, erasure: &Erasure) -> Result<Erased, Error>;

    /// The alarm of each object, if it has one.
    async fn alarms_of(&self, namespace: &str, ids: &[&ObjectId]) -> Result<Vec<Option<AlarmStatus>>, Error>;

    /// Each shard that has a record, with its epoch, in order.
    async fn epochs(&self, namespace: &str) -> Result<Vec<(u32, u64)>, Error>;
}
