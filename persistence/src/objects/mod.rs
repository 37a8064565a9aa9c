//! The store of objects: one row for each namespace, kind and key.
//!
//! A process that has lost a shard may not know it yet, and must not overwrite what the next owner writes. So the store
//! keeps a *record* for each shard, which holds the [`Fence`] of its owner. An owner first *acquires* the shard, which
//! replaces the record. Its reads and writes then carry that fence, and are refused once the record has another.
//!
//! Most calls take a batch, and answer each of its parts. `leasehold-objects` gathers the batches and decides what to
//! retry. Times are Unix milliseconds.

#[cfg(any(feature = "sqlite", feature = "postgres"))]
mod columns;
pub mod database_mark;
mod ddl;
pub mod effects;
pub mod entries;
pub mod evidence;
pub mod inbox;
pub mod inspect;
pub mod marks;
mod memory;
pub mod memos;
pub mod messages;
pub mod operations;
pub mod outputs;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "sqlite")]
mod sqlite;
mod stamp;
pub mod tables;
pub mod tasks;
pub mod whole;

pub use ddl::run_ddl;
pub use memory::{Fault, Health, MemoryObjectStore};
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
use tables::{RowError, TableChanges};
use tokio::sync::watch;

/// How long the result of a turn is kept under its idempotency key.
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
    /// Identifies the owner, by the id under which its executor is registered.
    pub writer: Arc<str>,
    /// Lets an owner fence its own earlier writes. If a write gets no answer, the owner acquires the shard again with a
    /// higher generation. After that, the unanswered write cannot be applied any more.
    pub generation: u64,
    /// The number of writes that the owner knows to be stored. The shard's record counts writes too. If its count is
    /// lower than this, the database has lost writes, and the fence is refused.
    pub writes: u64,
}

impl Fence {
    /// Whether this may replace the `recorded` fence of its shard.
    fn may_replace(&self, recorded: &Self) -> bool {
        let is_same_owner = self.epoch == recorded.epoch && self.writer == recorded.writer;
        self.epoch > recorded.epoch || (is_same_owner && self.generation >= recorded.generation)
    }

    /// The shard's record after this fence has replaced the `recorded` one.
    ///
    /// Within an epoch the count of writes is carried over, and a new generation adds one to it. The count restarts at
    /// 0 in a new epoch. It also restarts if the record is more than one generation behind this fence.
    fn replacing(&self, recorded: Option<&Self>) -> Self {
        let writes = match recorded {
            Some(record) if record.epoch == self.epoch && record.generation + 1 >= self.generation => {
                let is_new_generation = record.generation < self.generation;
                record.writes + u64::from(is_new_generation)
            }
            Some(_) | None => 0,
        };
        Self { writes, ..self.clone() }
    }

    /// Whether this may read and write under the `recorded` fence of its shard.
    fn is_confirmed_by(&self, recorded: Option<&Self>) -> bool {
        let Some(record) = recorded else { return false };
        let is_same_owner = self.shard == record.shard && self.epoch == record.epoch && self.writer == record.writer;
        is_same_owner && self.generation == record.generation && record.writes >= self.writes
    }
}

/// The answer to [`ObjectStore::acquire`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acquired {
    /// The fence is recorded. Every write under another fence has been committed, or never will be.
    Yes {
        /// The record's count of writes. A new generation adds one. The count restarts at 0 in a new epoch, or if the
        /// record was more than one generation behind the fence.
        writes: u64,
        /// The epoch that the record had before, or 0 if there was no record.
        previous_epoch: u64,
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
    /// The stamp on which the next commit is built. The owner sets it, and stores do not.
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
    /// The reader's fence.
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
    /// The value has this many bytes, which is more than the read allows.
    Larger(usize),
    /// The reader's fence is not the recorded one, or has counted more writes than the record.
    OtherFence,
}

/// What a write does to the object's row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Leaves the row as it is. Only a result or effects are stored.
    Keep,
    /// Raises the version, and stores what is given. A new row needs a state.
    Save {
        /// The new state.
        state: Option<Encoded>,
        /// The new alarm, or `Some(None)` to clear it. Setting or clearing it forgets the failures of the old one.
        alarm: Option<Option<i64>>,
    },
    /// Removes the row.
    Delete,
    /// Stores another object under the key. The old one's life ends, with its entries and timers. The commit must have
    /// effects, whose receipt names the new life.
    Replace {
        /// The new state.
        state: Encoded,
        /// The new alarm.
        alarm: Option<i64>,
        /// The new version, which must be higher than the row's.
        version: u64,
    },
    /// Leaves the row as it is, whatever its version. The commit only adds to a task's output, and so needs no turn.
    Output,
    /// Pauses the object's alarm, if it has one. The version is neither checked nor raised.
    Postpone {
        /// When the pause ends.
        until: i64,
        /// How often the alarm has failed in a row.
        failures: u32,
        /// Why the alarm failed. `None` keeps the evidence of the last failure.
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
            Self::Replace { state, alarm, version } => {
                Row { version: *version, state: Some(state.clone()), alarm: *alarm, ..Row::default() }
            }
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
        match self {
            Self::Save { state, .. } => state.as_ref(),
            Self::Replace { state, .. } => Some(state),
            Self::Keep | Self::Delete | Self::Output | Self::Postpone { .. } => None,
        }
    }

    /// Whether it ends the object's [life](entries), and with that its entries, timers and tasks.
    #[must_use]
    pub const fn ends_life(&self) -> bool {
        matches!(self, Self::Delete | Self::Replace { .. })
    }

    /// The evidence that it stores of a failed alarm.
    #[must_use]
    pub const fn evidence(&self) -> Option<&Arc<Evidence>> {
        if let Self::Postpone { error, .. } = self { error.as_ref() } else { None }
    }

    /// The alarm that it sets or clears.
    #[must_use]
    pub const fn alarm(&self) -> Option<Option<i64>> {
        match self {
            Self::Save { alarm, .. } => *alarm,
            Self::Replace { alarm, .. } => Some(*alarm),
            Self::Keep | Self::Delete | Self::Output | Self::Postpone { .. } => None,
        }
    }
}

/// What one turn stores, all or nothing.
#[derive(Debug, Clone)]
pub struct Commit {
    /// The object.
    pub id: ObjectId,
    /// The version that the row must have; 0 if there must be none.
    pub version: u64,
    /// The stamp of the row on which the commit was built. The owner checks it, and stores do not. Clients before
    /// 0.1.4 send none.
    pub base: Option<Stamp>,
    /// What becomes of the row.
    pub change: Change,
    /// An idempotency key that has no result yet, and its result as JSON text.
    pub result: Option<(Arc<str>, Arc<str>)>,
    /// What else the commit stores. It may store entries and timers only if the object has a row after the change.
    pub effects: Option<Arc<Effects>>,
    /// The memos that it stores or removes.
    pub memos: Vec<memos::MemoChange>,
    /// What it stores in the user's own tables.
    pub tables: Option<Arc<TableChanges>>,
    /// Whether all other data of the object is wiped after the commit, which must leave it without a row. The owner
    /// sees to that, and stores ignore this field.
    pub erases: bool,
}

impl Commit {
    /// A commit that changes only the row.
    #[must_use]
    pub const fn new(id: ObjectId, version: u64, change: Change) -> Self {
        Self {
            id,
            version,
            base: None,
            change,
            result: None,
            effects: None,
            memos: Vec::new(),
            tables: None,
            erases: false,
        }
    }

    /// The size of its state, result, effects, memos and rows.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let state = self.change.state().map_or(0, |it| it.as_bytes().len());
        let result = self.result.as_ref().map_or(0, |(_, result)| result.len());
        let effects = self.effects.as_deref().map_or(0, Effects::bytes);
        let memos: usize = self.memos.iter().filter_map(|it| it.action.json()).map(str::len).sum();
        let rows = self.tables.as_ref().map_or(0, |it| it.bytes);
        state + result + effects + memos + rows
    }

    /// Whether this commit writes to the tables of [`effects`].
    #[cfg(any(feature = "sqlite", feature = "postgres"))]
    const fn needs_effect_tables(&self) -> bool {
        self.effects.is_some() || !self.memos.is_empty()
    }

    /// Whether this commit starts a task, or belongs to a call that an attempt of a task has made.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        let Some(effects) = &self.effects else { return false };
        let starts_task = effects.sends.iter().any(|send| tasks::task_of(&send.method).is_some());
        starts_task || !effects.attempts.is_empty()
    }

    /// The row's version after this commit; 0 if there is no row then.
    #[must_use]
    pub const fn version_after(&self) -> u64 {
        match self.change {
            Change::Keep | Change::Output | Change::Postpone { .. } => self.version,
            Change::Save { .. } => self.version + 1,
            Change::Replace { version, .. } => version,
            Change::Delete => 0,
        }
    }

    /// What `row` is after this commit.
    #[must_use]
    pub fn applied_to(&self, row: &Row) -> Row {
        let mut row = self.change.applied_to(row);
        row.logs.extend(self.effects.iter().flat_map(|effects| effects.logs()));
        row
    }

    /// Whether this commit may be applied to a row that has `version`.
    const fn follows(&self, version: u64) -> bool {
        self.version == version || matches!(self.change, Change::Output | Change::Postpone { .. })
    }
}

/// A commit, with the fence of the owner that makes it.
pub type Write = (Fence, Commit);

/// The answer to a [`Write`]. Unless it is `Applied`, nothing of the commit was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Written {
    /// The commit is durable.
    Applied,
    /// The writer's fence is refused. Either the shard's record has another fence, or the record has counted fewer
    /// writes than the fence, or an acquisition is replacing the record right now.
    OtherFence,
    /// The commit was built on something that has changed:
    ///
    /// - The row has another version.
    /// - Its result, one of its outcomes, or the id of a message that it receives is stored already.
    /// - A message that it consumes, or a memo that it takes, is gone.
    /// - The attempt of a task that made the call is over.
    Conflict,
    /// Another transaction has locked the object's row, or a message that the commit removes.
    Locked,
    /// Some write of the batch needs a lock that another transaction has. The whole batch gets this answer.
    BatchLocked,
    /// One of the commit's outcomes has expired.
    Expired,
    /// Too many messages already wait for the receiver of the send that has this index in [`Effects::sends`].
    Backlog(usize),
    /// The user's tables or constraints refuse some write of the batch. The whole batch gets this answer.
    Rows(Arc<RowError>),
}

impl Written {
    /// The answers to a batch of `count` writes that `error` has refused.
    fn all_refused(error: RowError, count: usize) -> Vec<Self> {
        vec![Self::Rows(Arc::new(error)); count]
    }

    /// The index of the first applied write. A batch raises the count of writes only once, in the record of that
    /// write's shard.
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
    /// When it runs: at `at`, or later if it was postponed.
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
    /// The batch may have been written, or may still be written later.
    #[error("{0}")]
    Unknown(String),
    /// Nothing was written, and waiting does not help: the database refuses a value in the batch, or the settings are
    /// wrong.
    #[error("{0}")]
    Invalid(String),
}

/// A database of objects, as the module describes it. Every call has a deadline.
#[async_trait]
pub trait ObjectStore:
    marks::MarkStore
    + database_mark::DatabaseMarkStore
    + entries::EntryStore
    + memos::MemoStore
    + messages::MessageStore
    + operations::OperationStore
    + outputs::OutputStore
    + tables::TableStore
    + tasks::TaskStore
    + whole::StageStore
    + Send
    + Sync
    + 'static
{
    /// Records the shard count of `namespace` unless it has one. Returns the recorded one.
    async fn register(&self, namespace: &str, shard_count: u32) -> Result<u32, Error>;

    /// The store of each partition, if the database has partitions. A shard is in the partition `shard % len`, and
    /// every call about its objects must go to that store.
    fn partitions(&self) -> &[Arc<dyn ObjectStore>] {
        &[]
    }

    /// The inbox of a partition.
    ///
    /// # Errors
    /// [`Error::Invalid`] if this store is not a partition.
    fn inbox(&self) -> Result<&dyn inbox::InboxStore, Error> {
        Err(Error::Invalid("only a partition has an inbox".to_owned()))
    }

    /// Whether the database refused the password at the last login, and refuses it again when this call tries it.
    async fn refuses_password(&self) -> bool {
        false
    }

    /// The known causes, such as a full disk, that have kept calls failing lately. This does not query the database.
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

    /// Adds the column for the time of an object's last change, if an older build has made the table. It does nothing
    /// while a long transaction uses the table, so call it again from time to time. Call it on the whole store.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the column is missing, and this login may not add it. Commits then store no time.
    async fn record_change_times(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Records each fence as that of its shard's owner. The shards must differ. Repeating the call does no harm.
    async fn acquire(&self, namespace: &str, fences: &[&Fence]) -> Result<Vec<Acquired>, Error>;

    /// Reads each row together with its shard's fence.
    async fn read(&self, namespace: &str, reads: &[&Read]) -> Result<Vec<Found>, Error>;

    /// Applies all writes in one transaction. Each write must be for a different object. The first write that is
    /// applied is counted in its shard's record.
    async fn write(&self, namespace: &str, writes: &[&Write]) -> Result<Vec<Written>, Error>;

    /// The first `limit` kinds that have objects, in byte order. It costs one index lookup for each kind.
    async fn kinds(&self, namespace: &str, limit: u32) -> Result<Vec<Arc<str>>, Error>;

    /// The first `limit` keys of `kind` that come after `after`, in byte order.
    async fn keys(&self, namespace: &str, kind: &str, after: &str, limit: u32) -> Result<Vec<Arc<str>>, Error>;

    /// The earliest alarms of `kind`, shard by shard, in the order in which they are due.
    ///
    /// Each element of `shards` is a shard and the most alarms to return for it.
    async fn alarms(&self, namespace: &str, kind: &str, shards: &[(u32, u32)]) -> Result<Vec<Alarm>, Error>;

    /// As [`Self::alarms`], but returns only alarms that are due by `now`, the latest first.
    async fn latest_alarms(
        &self,
        namespace: &str,
        kind: &str,
        shards: &[(u32, u32)],
        now: i64,
    ) -> Result<Vec<Alarm>, Error>;

    /// Removes up to `limit` results of any namespace that have expired by the store's clock. Returns how many.
    async fn remove_expired_results(&self, limit: u32) -> Result<u64, Error>;

    /// Removes up to `limit` expired outcomes and receipts of any namespace. Returns how many.
    async fn remove_expired_outcomes(&self, limit: u32) -> Result<u64, Error>;

    /// Whether this store has seen the tables of [`effects`]. It looks for them at each acquisition, so `false` means
    /// that no shard which it has acquired has entries, messages or outcomes.
    fn has_effects(&self) -> bool;

    /// Looks for those tables now. A store reads no memos until it has seen them.
    async fn find_effects(&self) -> Result<bool, Error> {
        Ok(self.has_effects())
    }

    /// Makes the store follow the PostgreSQL timeline that the grants of leases require. From now on it refuses a
    /// server on an earlier timeline, because a failover has replaced that server. Only PostgreSQL has timelines.
    fn follow(&self, _grants: watch::Receiver<Option<Timeline>>) {}

    /// Applies `change` to the secret that authenticates calls in `namespace`, and returns the secret.
    async fn secret(&self, namespace: &str, change: SecretChange<'_>) -> Result<Option<String>, Error>;
}

/// What [`ObjectStore::secret`] stores.
#[derive(Clone, Copy)]
pub enum SecretChange<'a> {
    /// Stores nothing, and makes no tables.
    None,
    /// Stores this secret, unless the namespace has one.
    Create(&'a str),
    /// Stores this secret in any case.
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
    // Only PostgreSQL uses the timeout, and a build may lack that backend.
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
    /// The path of the file.
    #[cfg(feature = "sqlite")]
    Sqlite(String),
}

impl Location {
    fn of(url: &str) -> Result<Self, Error> {
        let scheme_and_rest = if url.contains(char::is_control) { None } else { url.split_once(':') };
        match scheme_and_rest {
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
