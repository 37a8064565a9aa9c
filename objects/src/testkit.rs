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
//! let (cluster, hour) = (TestShards::new((), 1), Duration::from_secs(3600));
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
use crate::{Database, Store, lock};
use leasehold_persistence::objects::{Fault, MemoryObjectStore};
use leasehold_shards::{Handler, Shards};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long [`TestStore::advance`] waits for alarms and messages.
const PATIENCE: Duration = Duration::from_secs(60);

/// A [`Store`] in memory, whose rows outlast moves, with a clock that the test moves.
///
/// Calls, messages, timers and followers work within the process. A message or a timer that fails makes the test panic: in
/// [`deliver`](Self::deliver), in [`advance`](Self::advance), or at the latest when this is dropped.
pub struct TestStore {
    pub(crate) store: Store,
    pub(crate) rows: Arc<MemoryObjectStore>,
    /// The first message that has failed, until it is reported.
    failure: Arc<Mutex<Option<String>>>,
    has_failed_commits: AtomicBool,
}

impl TestStore {
    /// An empty store for the shards of a [`TestShards`](leasehold_shards::testkit::TestShards).
    pub async fn start<H: Handler>(shards: &Shards<H>) -> Self {
        let rows = Arc::new(MemoryObjectStore::default());
        let reached = leasehold_objects_storage::Database::for_test(rows.clone());
        let store = Database { reached, cache: Bounds::default() }.start(shards).await;
        let (mut store, failure) = (store.expect("an empty store takes any cluster"), Arc::new(Mutex::new(None)));
        let first = Arc::clone(&failure);
        store.on_failure = Some(Arc::new(move |why| _ = lock(&first).get_or_insert(why)));
        Self { store, rows, failure, has_failed_commits: false.into() }
    }

    /// What to give to the code under test.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Moves [the clock](crate::Objects::now) forward, and waits until the due alarms, timers and messages have run. Results
    /// expire by it too.
    ///
    /// # Panics
    /// As [`deliver`](Self::deliver), or if alarms still run after a minute.
    pub async fn advance(&self, by: Duration) {
        let (cache, by_ms) = (&self.store.cache, i64::try_from(by.as_millis()).unwrap_or(i64::MAX));
        cache.storage.advance_clock(by_ms);
        self.rows.age_results(by_ms);
        self.look_for_work().await;
        self.settle(|| cache.storage.has_due_alarms()).await;
    }

    /// Waits until every message and timer that is due has run, and those that they send. They also run without this.
    ///
    /// # Panics
    /// If one has failed, or if they still run after a minute. One whose receiver's shard is not assigned fails after 30 s.
    pub async fn deliver(&self) {
        self.look_for_work().await;
        self.settle(|| false).await;
    }

    async fn look_for_work(&self) {
        let Store { shards, cache, .. } = &self.store;
        for shard in 0..shards.shard_count() {
            until(|| shards.check(shard).is_err() || cache.storage.served(shard).is_some()).await;
            cache.storage.look_for_work(shard);
        }
    }

    async fn settle(&self, is_busy: impl Fn() -> bool) {
        let (Store { cache, is_serving, .. }, waiting) = (&self.store, || self.rows.waiting_messages());
        let is_due = || waiting().iter().any(|message| message.due <= cache.storage.now_ms());
        assert!(is_serving.load(Ordering::Relaxed) || !is_due(), "a message is due; call `Store::serve` first");
        until(|| !is_busy() && !cache.calls.has_due_messages() && !is_busy()).await;
        self.report_failure();
        // Its method has not run. After a commit that the test has failed, it merely waits for its next attempt.
        let failing = waiting().into_iter().find(|message| message.failures > 0);
        if let Some(message) = failing.filter(|_| !self.has_failed_commits.load(Ordering::Relaxed)) {
            panic!("a message or timer has failed: {}: {}", message.method, message.error.unwrap_or_default());
        }
    }

    fn report_failure(&self) {
        let failure = lock(&self.failure).take();
        if let Some(why) = failure {
            panic!("a message or timer has failed: {why}");
        }
    }

    /// Makes the next commit end as [`OutcomeUnknown`](crate::Error::OutcomeUnknown). `stored` says whether it lands.
    pub fn fail_next_commit(&self, stored: bool) {
        self.has_failed_commits.store(true, Ordering::Relaxed);
        self.rows.fail_next_write(if stored { Fault::AnswerLost } else { Fault::Delayed }, true);
    }
}

impl Drop for TestStore {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.report_failure();
        }
    }
}

async fn until(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(
            Instant::now() < deadline,
            "alarms or messages still run after {PATIENCE:?}: one hangs, or keeps causing another"
        );
        sleep(Duration::from_millis(1)).await;
    }
}

impl fmt::Debug for TestStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TestStore").field(&self.store).finish()
    }
}
