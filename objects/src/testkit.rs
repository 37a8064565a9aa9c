//! Test code that uses objects, without a manager or a database. Rows are kept in memory; the rest is the production code.
//!
//! ```
//! use leasehold_objects::{Error, Objects, testkit::TestStore};
//! use leasehold_shards::testkit::TestShards;
//! use std::time::Duration;
//!
//! async fn expire(carts: Objects<u32>, key: String) -> Result<(), Error> {
//!     carts.open(&key, async |cart| Ok(cart.delete())).await
//! }
//!
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let hour = Duration::from_secs(3600);
//! let cluster = TestShards::new((), 1);
//! cluster.assign(0).await?;
//! let test = TestStore::start(&cluster.shards()).await;
//! let carts = test.store().objects::<u32>("cart")?;
//! carts.on_alarm(256, expire)?;
//!
//! carts.open("alice", async |cart| {
//!     cart.state = 2;
//!     cart.set_alarm(carts.now() + hour);
//!     Ok::<_, Error>(())
//! }).await?;
//! test.advance(hour).await;
//! assert_eq!(carts.read("alice").await?, 0);
//! # Ok(()) }
//! ```

use crate::cache::Bounds;
use crate::tables::row::cell_of;
use crate::tasks::Attempts;
use crate::{Bytes, Client, Database, Error, Kind, Live, Methods, Object, Remote, Store, Subscription, lock};
use leasehold_objects_calls::testkit::{Failures, TestDatabase};
use leasehold_objects_storage::KeptMessage as StoredMessage;
use leasehold_objects_storage::tables::Value as Cell;
use leasehold_persistence::objects::MemoryObjectStore;
use leasehold_shards::testkit::TestShards;
use leasehold_shards::{Handler, Shards};
use serde_json::{Value, json};
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long [`TestStore::advance`] waits for what is due at one time.
const PATIENCE: Duration = Duration::from_secs(60);

/// A [`Store`] in memory, whose rows outlast moves, with a clock that the test moves.
///
/// Calls, messages, timers, tasks and followers work within the process. A message or a timer that fails makes the test
/// panic: in [`deliver`](Self::deliver), in [`advance`](Self::advance), or at the latest when this is dropped. So does a
/// task that cannot begin, or that fails for good and has no `on_failure`.
pub struct TestStore {
    pub(crate) store: Store,
    pub(crate) rows: Arc<MemoryObjectStore>,
    database: TestDatabase,
    has_failed_commits: AtomicBool,
    is_exact: bool,
}

/// A message or a timer that its receiver has rejected. See [`TestStore::kept_messages`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeptMessage {
    /// The receiver's kind.
    pub kind: String,
    /// The receiver's key.
    pub key: String,
    /// The method's name.
    pub method: String,
    /// The rejection's code. It is `LEASEHOLD_DELETED` if the receiver was deleted after the message was sent.
    pub code: String,
    /// The rejection's text.
    pub reason: String,
}

impl TestStore {
    /// An empty store for the shards of a [`TestShards`].
    pub async fn start<H: Handler>(shards: &Shards<H>) -> Self {
        let rows = Arc::new(MemoryObjectStore::default());
        let reached = leasehold_objects_storage::Database::for_test(rows.clone());
        let store = Database { reached, cache: Bounds::default() }.start(shards).await;

        let store = store.expect("an empty store takes any cluster");
        let database = TestDatabase::new(Arc::clone(&rows), &store.cache.calls);
        Self { store, rows, database, has_failed_commits: false.into(), is_exact: false }
    }

    /// Stops the clock, so that only [`advance`](Self::advance) moves it. `advance` then stops at alarms too.
    #[must_use]
    pub fn exact_time(mut self) -> Self {
        self.store.cache.storage.stop_clock();
        self.is_exact = true;
        self
    }

    /// Creates your own tables with the statements in `ddl`, in SQLite's dialect. Without them, a commit that needs a
    /// table fails with [`Error::TableUnavailable`].
    ///
    /// # Errors
    /// As [`sql`](Self::sql).
    pub fn with_ddl(self, ddl: &str) -> Result<Self, Error> {
        self.sql(ddl, &[])?;
        Ok(self)
    }

    /// Runs SQL on your own tables, and returns each row as an object of its columns. `text` has a `?` for each of the
    /// `parameters`. Without parameters it may have several statements.
    ///
    /// Booleans come back as 0 and 1, arrays and JSON as text, and bytes in the form of [`Bytes`].
    ///
    /// # Errors
    /// [`Error::InvalidField`] with SQLite's message.
    pub fn sql(&self, text: &str, parameters: &[Value]) -> Result<Vec<Value>, Error> {
        let parameters: serde_json::Result<Vec<_>> = parameters.iter().map(|it| cell_of(&it.to_string())).collect();
        let parameters = parameters.map_err(|why| Error::InvalidField(format!("parameters: {why}")))?;

        let plain = |(column, cell)| {
            let value = if let Cell::Bytes(bytes) = cell { json!(Bytes(bytes)) } else { json!(cell) };
            (column, value)
        };
        let rows = self.database.sql(text, &parameters)?;
        Ok(rows.into_iter().map(|row| Value::Object(row.into_iter().map(plain).collect())).collect())
    }

    /// What to give to the code under test.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Moves [the clock](crate::Objects::now) forward in steps. It stops whenever a timer or a task is due, or a task
    /// times out. At each stop it waits until the due alarms, timers, messages and tasks have run. The results that are
    /// stored under idempotency keys also expire by this clock.
    ///
    /// A stop takes some milliseconds. For thousands of them, use `#[tokio::test(start_paused = true)]`.
    ///
    /// # Panics
    /// As [`deliver`](Self::deliver), or if alarms still run after a minute. The clock then stays where it has stopped.
    pub async fn advance(&self, by: Duration) {
        self.step_through(by, Attempts::has_running).await;
    }

    /// Like [`advance`](Self::advance), but it waits only until the function of a task has begun. Use it while the test keeps
    /// a task waiting, and to reach a timeout.
    ///
    /// # Panics
    /// As [`advance`](Self::advance).
    pub async fn advance_without_waiting_for_tasks(&self, by: Duration) {
        self.step_through(by, Attempts::has_beginning_or_stopping).await;
    }

    /// Waits until every due message, timer and task has run, including any further ones that they cause. This only
    /// waits: they run whether or not it is called.
    ///
    /// # Panics
    /// If any of them has failed, or if they still run after a minute. A message fails after 30 s if the test has not
    /// assigned its receiver's shard.
    pub async fn deliver(&self) {
        self.settle(|| self.attempts(Attempts::has_running)).await;
    }

    /// Interrupts the running attempts of an object's tasks, as the stop of a process does. Their functions are dropped
    /// and begin again at once, without using up a try. Returns how many there were.
    ///
    /// # Panics
    /// If one still blocks its thread after a minute.
    pub async fn interrupt_tasks<T>(&self, kind: Kind<T>, key: &str) -> usize {
        let object = kind.object(key);
        let attempts = lock(&self.store.attempts).upgrade().unwrap_or_default();
        let running = attempts.numbers_of(&object);
        let count = self.store.cache.calls.tasks().interrupt(|it| *it == object);
        until(|| attempts.numbers_of(&object).is_disjoint(&running)).await;
        count
    }

    /// The messages and timers that were rejected in the last 30 days, the oldest first. A cluster would keep them for an
    /// operator. They do not fail the test.
    #[must_use]
    pub fn kept_messages(&self) -> Vec<KeptMessage> {
        let public = |kept: StoredMessage| {
            let to = kept.receiver();
            let StoredMessage { method, code, reason, .. } = kept;
            KeptMessage { kind: to.kind.to_string(), key: to.key.to_string(), method: method.to_string(), code, reason }
        };
        self.database.kept_messages().into_iter().map(public).collect()
    }

    fn attempts(&self, ask: fn(&Attempts) -> bool) -> bool {
        lock(&self.store.attempts).upgrade().is_some_and(|attempts| ask(&attempts))
    }

    async fn step_through(&self, by: Duration, must_wait: fn(&Attempts) -> bool) {
        let storage = &self.store.cache.storage;
        let mut left_ms = i64::try_from(by.as_millis()).unwrap_or(i64::MAX);
        loop {
            // The time is read first, because a running clock may pass a timer during the wait.
            let settled = storage.now_ms();
            self.settle(|| storage.has_due_alarms() || self.attempts(must_wait)).await;
            if left_ms == 0 {
                return;
            }

            left_ms -= self.database.move_clock(settled.saturating_add(1), left_ms, self.is_exact);
        }
    }

    async fn look_for_work(&self) {
        let Store { shards, cache, .. } = &self.store;
        for shard in 0..shards.shard_count() {
            until(|| shards.check(shard).is_err() || cache.storage.served(shard).is_some()).await;
            cache.storage.look_for_work(shard);
        }
    }

    /// Waits until no message is due and `is_busy` is false. Then it panics if a message has failed.
    async fn settle(&self, is_busy: impl Fn() -> bool) {
        self.look_for_work().await;
        let Store { cache, is_serving, .. } = &self.store;
        let is_due = || self.rows.waiting_messages().iter().any(|message| message.due <= cache.storage.now_ms());
        assert!(is_serving.load(Ordering::Relaxed) || !is_due(), "a message is due; call `Store::serve` first");

        // The check is made twice. Between `has_due_messages` and `is_busy`, another thread may move work from what one
        // of them covers to what the other covers, and a single check would miss it.
        until(|| (0..2).all(|_| !cache.calls.has_due_messages() && !is_busy())).await;
        // After a commit that the test has failed, a message merely waits for its next attempt.
        let has_failed_commits = self.has_failed_commits.load(Ordering::Relaxed);
        self.report_failure(if has_failed_commits { Failures::OfCode } else { Failures::All });
    }

    fn report_failure(&self, wanted: Failures) {
        if let Some(failure) = self.database.take_failure(wanted) {
            panic!("{failure}");
        }
    }

    /// Makes the next commit fail with [`OutcomeUnknown`](crate::Error::OutcomeUnknown). If `stored` is set, the commit
    /// is stored nevertheless. Each further call makes one more commit fail.
    pub fn fail_next_commit(&self, stored: bool) {
        self.has_failed_commits.store(true, Ordering::Relaxed);
        self.database.fail_next_commit(stored);
    }
}

/// A [`Service`](crate::Service) in memory, with one shard and a stopped clock. It has all functions of a [`TestStore`].
/// [`Service::test`](crate::Service::test) makes it.
#[derive(Debug)]
pub struct TestService {
    // The store is dropped first, while its shard is still served.
    test: TestStore,
    cluster: TestShards<()>,
}

impl TestService {
    pub(crate) async fn start(methods: Methods) -> Result<Self, Error> {
        let cluster = TestShards::new((), 1);
        cluster.assign(0).await.expect("without a handler, no shard is refused");

        let test = TestStore::start(&cluster.shards()).await.exact_time();
        test.store.serve(methods)?;
        Ok(Self { test, cluster })
    }

    /// See [`TestStore::with_ddl`].
    ///
    /// # Errors
    /// As [`TestStore::sql`].
    pub fn with_ddl(self, ddl: &str) -> Result<Self, Error> {
        Ok(Self { test: self.test.with_ddl(ddl)?, cluster: self.cluster })
    }

    /// What to give to the routes under test.
    #[must_use]
    pub fn client(&self) -> Client {
        self.test.store.client()
    }

    /// The object `key` of the kind `T`, as [`Client::to`] gives it.
    pub fn to<T: Object>(&self, key: &str) -> T::Handle<Remote<T>> {
        self.client().to::<T>(key)
    }

    /// Connects a client to the live object `key`. Send with [`Subscription::send`], and receive with `next`.
    pub fn connect<L: Live>(&self, key: &str, peer: L::Peer) -> Subscription {
        self.client().live::<L>(key).subscribe(peer)
    }

    /// Hands the shard over and takes it again, as a rollout does. Only what is stored outlasts that.
    pub async fn move_shard(&self) {
        self.cluster.revoke(0).await;
        self.cluster.assign(0).await.expect("without a handler, no shard is refused");
    }

    /// The cluster, to lose its shard or to freeze its process.
    #[must_use]
    pub const fn cluster(&self) -> &TestShards<()> {
        &self.cluster
    }
}

impl Deref for TestService {
    type Target = TestStore;

    fn deref(&self) -> &TestStore {
        &self.test
    }
}

impl Drop for TestStore {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.report_failure(Failures::OfCode);
        }
    }
}

async fn until(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(
            Instant::now() < deadline,
            "alarms, messages or tasks still run after {PATIENCE:?}: one hangs, or keeps causing another"
        );
        sleep(Duration::from_millis(1)).await;
    }
}

impl fmt::Debug for TestStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TestStore").field(&self.store).finish()
    }
}
