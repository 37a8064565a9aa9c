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
use crate::{Database, Store};
use leasehold_persistence::objects::{Fault, MemoryObjectStore};
use leasehold_shards::{Handler, Shards};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long [`TestStore::advance`] waits for alarms.
const PATIENCE: Duration = Duration::from_secs(60);

/// A [`Store`] in memory, whose rows outlast moves, with a clock that the test moves.
pub struct TestStore {
    pub(crate) store: Store,
    pub(crate) rows: Arc<MemoryObjectStore>,
}

impl TestStore {
    /// An empty store for the shards of a [`TestShards`](leasehold_shards::testkit::TestShards).
    pub async fn start<H: Handler>(shards: &Shards<H>) -> Self {
        let rows = Arc::new(MemoryObjectStore::default());
        let reached = leasehold_objects_storage::Database::for_test(rows.clone());
        let store = Database { reached, cache: Bounds::default() }.start(shards).await;
        Self { store: store.expect("an empty store takes any cluster"), rows }
    }

    /// What to give to the code under test.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Moves [the clock](crate::Objects::now) forward, and waits until the due alarms have run. Results expire by it too.
    ///
    /// # Panics
    /// If alarms still run after a minute.
    pub async fn advance(&self, by: Duration) {
        let (Store { shards, cache, .. }, by_ms) = (&self.store, i64::try_from(by.as_millis()).unwrap_or(i64::MAX));
        cache.storage.advance_clock(by_ms);
        self.rows.age_results(by_ms);
        for shard in 0..shards.shard_count() {
            until(|| shards.check(shard).is_err() || cache.storage.served(shard).is_some()).await;
            cache.storage.look_for_work(shard);
        }
        until(|| !cache.storage.has_due_alarms()).await;
    }

    /// Makes the next commit end as [`OutcomeUnknown`](crate::Error::OutcomeUnknown). `stored` says whether it lands.
    pub fn fail_next_commit(&self, stored: bool) {
        self.rows.fail_next_write(if stored { Fault::AnswerLost } else { Fault::Delayed }, true);
    }
}

async fn until(is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(
            Instant::now() < deadline,
            "alarms still run after {PATIENCE:?}: a callback hangs, or keeps setting one"
        );
        sleep(Duration::from_millis(1)).await;
    }
}

impl fmt::Debug for TestStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TestStore").field(&self.store).finish()
    }
}
