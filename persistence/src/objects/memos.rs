//! A *memo* is a row that a commit stores for its shard, and that outlives the commit's object: a message that was
//! rejected, or the record of a deletion. `leasehold-objects-storage` gives memos their ids and their meaning.
//!
//! Memos are rows of the table `outcomes`, under a kind that no object can have, and with their shard as the key. A
//! table of their own would have to be made in every partition, and by a login that may not be allowed to. A deletion
//! would then fail after an upgrade. Older builds never read these rows, and remove those that have expired.

use super::{Error, ObjectId};
use async_trait::async_trait;
use std::sync::Arc;

/// The lifetime of a memo that stays until it is removed: a thousand years.
pub const FOR_GOOD_MS: i64 = 1000 * 365 * 24 * 3600 * 1000;

/// What a memo is about. Each sort has its own ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sort {
    /// A message that was rejected, without its arguments.
    KeptMessage,
    /// The arguments of such a message.
    KeptArguments,
    /// A deletion that older messages must not undo.
    Deletion,
    /// A deletion that the clients of a document must not undo.
    DeletedDocument,
    /// An erasure whose wipe is not complete.
    Erasure,
    /// How far a user's table is filled for the shard.
    Table,
}

impl Sort {
    /// The column `kind` of its memos. No kind of object begins with `#`.
    pub(super) const fn kind(self) -> &'static str {
        match self {
            Self::KeptMessage => "#kept",
            Self::KeptArguments => "#arguments",
            Self::Deletion => "#deletion",
            Self::DeletedDocument => "#document",
            Self::Erasure => "#erasure",
            Self::Table => "#table",
        }
    }

    /// The columns `kind` and `key` of its memos in `shard`.
    pub(super) fn in_shard(self, shard: u32) -> ObjectId {
        ObjectId { kind: self.kind().into(), key: shard.to_string().into() }
    }
}

/// A stored memo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Memo {
    /// Its shard.
    pub shard: u32,
    /// Its id within its sort and shard.
    pub id: Arc<str>,
    /// Its value, as JSON text.
    pub json: Arc<str>,
}

/// What a commit does to one memo of its shard. A batch must not change one memo twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoChange {
    /// The memo's sort.
    pub sort: Sort,
    /// Its id.
    pub id: Arc<str>,
    /// What becomes of it.
    pub action: Action,
}

/// See [`MemoChange`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Adds or replaces the memo.
    Put {
        /// Its value.
        json: Arc<str>,
        /// After how long it expires.
        kept_ms: i64,
    },
    /// Adds or replaces a memo that does not expire. Its value is the commit's
    /// [`StoreTime`](super::messages::StoreTime).
    PutTime,
    /// Removes the memo. The commit fails as a conflict if it is not there.
    Take,
    /// Removes the memo if it is there.
    Remove,
}

impl Action {
    /// The value that it stores, unless the store chooses that.
    pub(super) fn json(&self) -> Option<&str> {
        if let Self::Put { json, .. } = self { Some(json) } else { None }
    }

    /// How long the memo is kept. `None` if it is removed.
    pub(super) const fn kept_ms(&self) -> Option<i64> {
        match self {
            Self::Put { kept_ms, .. } => Some(*kept_ms),
            Self::PutTime => Some(FOR_GOOD_MS),
            Self::Take | Self::Remove => None,
        }
    }
}

/// Asks for the memos of one sort in one shard, in the order of their ids.
#[derive(Debug, Clone)]
pub struct MemoRead {
    /// Their sort.
    pub sort: Sort,
    /// Their shard.
    pub shard: u32,
    /// The lowest id that is wanted.
    pub from: Arc<str>,
    /// The most memos.
    pub limit: u32,
}

/// Reads and sweeps memos. These calls need no fence, and make no table.
#[async_trait]
pub trait MemoStore {
    /// The memos that each of `reads` asks for.
    async fn memos(&self, namespace: &str, reads: &[&MemoRead]) -> Result<Vec<Vec<Memo>>, Error>;

    /// Removes each of `memos`, unless it has got another value or is locked.
    async fn remove_memos(&self, namespace: &str, sort: Sort, memos: &[Memo]) -> Result<(), Error>;
}
