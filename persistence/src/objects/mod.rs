//! The store of objects: one row for each namespace, kind and key, guarded by a record of who owns each shard (K1, K2).
//!
//! Every call takes a batch, and answers each of its parts. `leasehold-objects` gathers the batches and decides what to retry.
//! Times are Unix milliseconds.

#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod columns;
pub mod effects;
pub mod entries;
pub mod evidence;
pub mod inbox;
pub mod inspect;
pub mod marks;
mod memory;
pub mod messages;
pub mod operations;
pub mod outputs;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "sqlite")]
mod sqlite;
mod stamp;
pub mod tasks;

pub use memory::{Fault, MemoryObjectStore};
#[cfg(feature = "postgres")]
pub use postgres::{distribute, script as postgres_script};
pub use stamp::Stamp;

use crate::cause::Cause;
use async_trait::async_trait;
use effects::Effects;
use evidence::Evidence;
use leasehold_model::timeline::Timeline;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a result is kept (K6).
pub const RESULTS_KEPT_MS: i64 = 24 * 3600 * 1000;

/// How long a load or a commit may take, unless the user says otherwise.
pub const DEFAULT_STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Names an object within a namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectId {
    /// Its kind.
    pub kind: Arc<str>,
    /// Its key.
    pub key: Arc<str>,
}

/// The right to read and write the objects of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// The shard.
    pub shard: u32,
    /// The owner's epoch, at most `i64::MAX`.
    pub epoch: u64,
    /// The owner's registration.
    pub writer: Arc<str>,
    /// The owner acquires a higher one to rule out its own writes that got no answer.
    pub generation: u64,
    /// How many writes the record must have counted. With fewer, the database has lost some (K12).
    pub writes: u64,
}

impl Fence {
    /// Whether this may replace the `recorded` fence of its shard.
    fn may_replace(&self, recorded: &Self) -> bool {
        let is_same_owner = self.epoch == recorded.epoch && self.writer == recorded.writer;
        self.epoch > recorded.epoch || (is_same_owner && self.generation >= recorded.generation)
    }

    /// The record after this was acquired. An owner's count goes on, and each new generation is one more write.
    fn replacing(&self, recorded: Option<&Self>) -> Self {
        let own = recorded.filter(|it| it.epoch == self.epoch && it.generation + 1 >= self.generation);
        Self { writes: own.map_or(0, |it| it.writes + u64::from(it.generation < self.generation)), ..self.clone() }
    }

    /// Whether this may read and write under the `recorded` fence of its shard.
    fn is_confirmed_by(&self, recorded: Option<&Self>) -> bool {
        recorded.is_some_and(|it| it.writes >= self.writes && *self == Self { writes: self.writes, ..it.clone() })
    }
}

/// The answer to [`ObjectStore::acquire`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acquired {
    /// It is recorded. Every write under another fence has been committed, or never will be.
    Yes {
        /// The record's count. It rises with each generation, and is 0 if the record was not of the generation before.
        writes: u64,
    },
    /// Another owner is recorded, under this epoch.
    Fenced(u64),
    /// A transaction has the record locked.
    Locked,
}

/// A state as it is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Encoded {
    /// JSON text, for the column `state`.
    Json(Arc<str>),
    /// Anything else, for the column `bytes`.
    Bytes(Arc<[u8]>),
}

impl Encoded {
    /// Its bytes, in either form.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Json(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }
}

/// An object. The default is one that is not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Row {
    /// Rises with each change, from 1.
    pub version: u64,
    /// Its state.
    pub state: Option<Encoded>,
    /// When its alarm is due.
    pub alarm: Option<i64>,
    /// The last number of each of its logs.
    pub logs: entries::Logs,
    /// For the next commit. The owner sets it, and stores do not.
    pub stamp: Option<Stamp>,
}

/// What a [`Read`] asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// The object's row.
    Row,
    /// The result under this idempotency key.
    Result(Arc<str>),
    /// The outcome of the call with this id.
    Outcome(Arc<str>),
}

/// Asks for an object, or for one of its results or outcomes.
#[derive(Debug, Clone)]
pub struct Read {
    /// Who asks.
    pub fence: Fence,
    /// The object.
    pub id: ObjectId,
    /// What is wanted of it.
    pub wanted: Wanted,
    /// The most bytes that the answer may have.
    pub max_bytes: usize,
}

/// The answer to a [`Read`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The object. A result or an outcome comes as the state of a row of version 1.
    Row(Row),
    /// It has so many bytes, which is more than was allowed.
    Larger(usize),
    /// The reader's fence is not the recorded one, or has counted more.
    OtherFence,
}

/// What a write does to the object's row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Nothing. Only a result or effects are stored.
    Keep,
    /// Raises the version, and stores what is given. A new row needs a state.
    Save {
        /// The new state.
        state: Option<Encoded>,
        /// The new alarm, or `Some(None)` to clear it. Either forgets the failures of the old one.
        alarm: Option<Option<i64>>,
    },
    /// Removes it.
    Delete,
    /// Leaves it as it is, whatever its version. The commit only adds to a task's output, and so needs no turn.
    Output,
    /// Holds its alarm back, if it has one. The version is neither checked nor raised.
    Postpone {
        /// Until when.
        until: i64,
        /// How often the alarm has failed in a row.
        failures: u32,
        /// Why. `None` keeps the last evidence.
        error: Option<Arc<Evidence>>,
    },
}

impl Change {
    /// What `row` is after this change.
    #[must_use]
    pub fn applied_to(&self, row: &Row) -> Row {
        match self {
            Self::Keep | Self::Output | Self::Postpone { .. } => row.clone(),
            Self::Delete => Row::default(),
            Self::Save { state, alarm } => Row {
                version: row.version + 1,
                state: state.clone().or_else(|| row.state.clone()),
                alarm: alarm.unwrap_or(row.alarm),
                logs: row.logs.clone(),
                stamp: None,
            },
        }
    }

    /// The state that it stores.
    #[must_use]
    pub const fn state(&self) -> Option<&Encoded> {
        if let Self::Save { state, .. } = self { state.as_ref() } else { None }
    }

    /// The evidence that it stores of a failed alarm.
    #[must_use]
    pub const fn evidence(&self) -> Option<&Arc<Evidence>> {
        if let Self::Postpone { error, .. } = self { error.as_ref() } else { None }
    }

    /// The alarm that it sets or clears.
    #[must_use]
    pub const fn alarm(&self) -> Option<Option<i64>> {
        if let Self::Save { alarm, .. } = self { *alarm } else { None }
    }
}

/// What one turn stores, all or nothing.
#[derive(Debug, Clone)]
pub struct Commit {
    /// The object.
    pub id: ObjectId,
    /// The version that the row must have; 0 if there must be none.
    pub version: u64,
    /// The stamp of the row on which it was built. Clients before 0.1.4 have none. The owner checks it, and stores do not.
    pub base: Option<Stamp>,
    /// What becomes of the row.
    pub change: Change,
    /// An idempotency key that has no result yet, and its result as JSON text.
    pub result: Option<(Arc<str>, Arc<str>)>,
    /// What else it stores. Entries and timers need a row after the change.
    pub effects: Option<Arc<Effects>>,
}

impl Commit {
    /// One that changes only the row.
    #[must_use]
    pub const fn new(id: ObjectId, version: u64, change: Change) -> Self {
        Self { id, version, base: None, change, result: None, effects: None }
    }

    /// The size of its state, result and effects.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let state = self.change.state().map_or(0, |it| it.as_bytes().len());
        state + self.result.as_ref().map_or(0, |(_, it)| it.len()) + self.effects.as_deref().map_or(0, Effects::bytes)
    }

    /// Whether it starts a task, or an attempt has called it.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        let starts = |it: &Effects| it.sends.iter().any(|send| tasks::task_of(&send.method).is_some());
        self.effects.as_deref().is_some_and(|it| !it.attempts.is_empty() || starts(it))
    }

    /// The row's version after it; 0 if there is none.
    #[must_use]
    pub const fn version_after(&self) -> u64 {
        match self.change {
            Change::Keep | Change::Output | Change::Postpone { .. } => self.version,
            Change::Save { .. } => self.version + 1,
            Change::Delete => 0,
        }
    }

    /// What `row` is after it.
    #[must_use]
    pub fn applied_to(&self, row: &Row) -> Row {
        let mut row = self.change.applied_to(row);
        row.logs.extend(self.effects.iter().flat_map(|effects| effects.logs()));
        row
    }

    /// Whether it may be applied to a row of this version.
    const fn follows(&self, version: u64) -> bool {
        self.version == version || matches!(self.change, Change::Output | Change::Postpone { .. })
    }
}

/// A commit, and who makes it.
pub type Write = (Fence, Commit);

/// The answer to a [`Write`]. All but the first mean that nothing of it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// It is durable.
    Applied,
    /// The writer's fence is not the recorded one, has counted more, or is being replaced.
    OtherFence,
    /// The row has another version, a result, an outcome or a received id is stored already, a consumed message is
    /// gone, or an attempt is over.
    Conflict,
    /// A transaction has the row locked, or a message that it removes.
    Locked,
    /// Some write of its batch needs a lock that a transaction has. The whole batch has this answer.
    BatchLocked,
    /// One of its outcomes has expired.
    Expired,
    /// The pair of the send with this index has too many messages.
    Backlog(usize),
}

impl Written {
    /// Which write of a batch with these answers is counted in its shard's record.
    #[must_use]
    pub fn counted(answers: &[Self]) -> Option<usize> {
        answers.iter().position(|answer| *answer == Self::Applied)
    }
}

/// An alarm that is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// The object's shard.
    pub shard: u32,
    /// The object's key.
    pub key: Arc<str>,
    /// The time that it is set to.
    pub at: i64,
    /// That time, or a later one if it was postponed.
    pub due: i64,
    /// How often it has failed in a row.
    pub failures: u32,
}

/// Why a whole batch failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Nothing was written, and the same may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// It may have been written, or may be yet.
    #[error("{0}")]
    Unknown(String),
    /// Nothing was written, and waiting does not help: the database refuses a value in the batch, or the settings are wrong.
    #[error("{0}")]
    Invalid(String),
}

/// See the module. Every call has a deadline.
#[async_trait]
pub trait ObjectStore:
    marks::MarkStore
    + entries::EntryStore
    + messages::MessageStore
    + operations::OperationStore
    + outputs::OutputStore
    + tasks::TaskStore
    + Send
    + Sync
    + 'static
{
    /// Records the shard count of `namespace` unless it has one. Returns the recorded one.
    async fn register(&self, namespace: &str, shard_count: u32) -> Result<u32, Error>;

    /// The store of each partition, if the database has partitions. A shard is in the one at `shard % len`, and all that
    /// concerns its objects must be asked there.
    fn partitions(&self) -> &[Arc<dyn ObjectStore>] {
        &[]
    }

    /// The inbox of a partition.
    ///
    /// # Errors
    /// This store is not one.
    fn inbox(&self) -> Result<&dyn inbox::InboxStore, Error> {
        Err(Error::Invalid("only a partition has an inbox".to_owned()))
    }

    /// Whether the last login failed for its password, and another does so now.
    async fn refuses_password(&self) -> bool {
        false
    }

    /// Why calls have kept failing lately, as far as that has a name. It asks nobody.
    fn causes(&self) -> Vec<Cause> {
        Vec::new()
    }

    /// The time in Unix milliseconds, if the database has a clock of its own.
    async fn now_ms(&self) -> Result<Option<i64>, Error> {
        Ok(None)
    }

    /// Connects, unless it is connected. It writes nothing.
    async fn reach(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Records fences of different shards. It may be repeated.
    async fn acquire(&self, namespace: &str, fences: &[&Fence]) -> Result<Vec<Acquired>, Error>;

    /// Reads each row together with its shard's fence.
    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error>;

    /// Writes different objects in one transaction. The first that is applied is counted in the record of its shard.
    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error>;

    /// The first `limit` keys of `kind` that come after `after`, in byte order.
    async fn keys(&self, namespace: &str, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, Error>;

    /// For each shard, so many of its alarms of `kind` that are due first, in that order.
    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error>;

    /// For each shard, so many of its alarms of `kind` that fell due last by `now`, the latest first.
    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error>;

    /// Removes up to `limit` results of any namespace that have expired by the store's clock. Returns how many.
    async fn remove_expired_results(&self, limit: u32) -> Result<u64, Error>;

    /// The same for outcomes and receipts.
    async fn remove_expired_outcomes(&self, limit: u32) -> Result<u64, Error>;

    /// Whether the tables of [`effects`] were there at an acquisition, or have been used since. If not, no shard that this
    /// store has acquired has any.
    fn has_effects(&self) -> bool;

    /// From now on, uses no server on an earlier timeline than a binding grant. Only PostgreSQL has timelines.
    fn follow(&self, _grants: watch::Receiver<Option<Timeline>>) {}

    /// The secret of `namespace` (M4), after `change`.
    async fn secret(&self, namespace: &str, change: SecretChange<'_>) -> Result<Option<String>, Error>;
}

/// What [`ObjectStore::secret`] stores.
#[derive(Clone, Copy)]
pub enum SecretChange<'a> {
    /// Nothing, and it makes no tables.
    None,
    /// This one, unless there is one.
    Create(&'a str),
    /// This one.
    Replace(&'a str),
}

/// Opens the store at `postgres://…` or `sqlite:FILE`, and creates its tables if there are none.
///
/// # Errors
/// [`Error::Invalid`] if the URL, the credentials or the tables are wrong. It quotes no password.
pub async fn open(url: &str) -> Result<Arc<dyn ObjectStore>, Error> {
    open_with_timeout(url, DEFAULT_STORE_TIMEOUT).await
}

/// As [`open`]. PostgreSQL gets up to `store_timeout` for a statement that is large or slow.
///
/// # Errors
/// As [`open`].
pub async fn open_with_timeout(url: &str, store_timeout: Duration) -> Result<Arc<dyn ObjectStore>, Error> {
    // It is of use only to a backend that may not be built in.
    let _ = store_timeout;
    match Location::of(url)? {
        #[cfg(feature = "postgres")]
        Location::Postgres => Ok(Arc::new(postgres::PostgresObjectStore::open(url, store_timeout).await?)),
        #[cfg(feature = "sqlite")]
        Location::Sqlite(path) => Ok(Arc::new(sqlite::SqliteObjectStore::open(&path).await?)),
    }
}

/// What the URL of a store names.
enum Location {
    #[cfg(feature = "postgres")]
    Postgres,
    /// With its file.
    #[cfg(feature = "sqlite")]
    Sqlite(String),
}

impl Location {
    fn of(url: &str) -> Result<Self, Error> {
        match url.split_once(':').filter(|_| !url.contains(char::is_control)) {
            #[cfg(feature = "postgres")]
            Some(("postgres" | "postgresql", _)) => Ok(Self::Postgres),
            #[cfg(feature = "sqlite")]
            Some(("sqlite", path)) if !["", ":memory:"].contains(&path.trim_start_matches('/')) => {
                Ok(Self::Sqlite(path.strip_prefix("//").unwrap_or(path).to_owned()))
            }
            #[cfg(not(feature = "postgres"))]
            Some(("postgres" | "postgresql", _)) => {
                Err(Error::Invalid("this build lacks the cargo feature `postgres`".into()))
            }
            #[cfg(not(feature = "sqlite"))]
            Some(("sqlite", _)) => Err(Error::Invalid("this build lacks the cargo feature `sqlite`".into())),
            _ => Err(Error::Invalid("expected postgres://USER@HOST/DATABASE or sqlite:FILE".to_owned())),
        }
    }
}
