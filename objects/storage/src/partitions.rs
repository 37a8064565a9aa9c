//! Spreads shards over the partitions of the database, and keeps a failing partition from holding up the others.
//!
//! A partition is *away* while the regular checks of its shards fail or hang. A database without partitions is treated
//! as a single partition that is never away.

use crate::restores::Checks;
use crate::{Storage, StoreError};
use futures::future::{BoxFuture, join_all};
use leasehold_persistence::objects::ObjectStore;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep};

/// Once a partition has been away this long, its requests are refused at once. Waiting ones would fill the memory that
/// the requests of all partitions share.
const REFUSED_AFTER: Duration = Duration::from_secs(5);
/// The timeout for reading the recorded epochs of a partition's shards.
pub(crate) const EPOCHS_WITHIN: Duration = Duration::from_secs(2);

/// The store of each partition.
pub(crate) fn stores(store: &Arc<dyn ObjectStore>) -> &[Arc<dyn ObjectStore>] {
    if store.partitions().is_empty() { std::slice::from_ref(store) } else { store.partitions() }
}

/// Picks the value for `shard` from `all`, which has one for each partition.
pub(crate) fn of_shard<T>(all: &[T], shard: u32) -> &T {
    &all[shard as usize % all.len()]
}

pub(crate) struct Partition {
    /// `None` in a database without partitions.
    pub number: Option<u32>,
    pub store: Arc<dyn ObjectStore>,
    pub checks: Checks,
    /// Since when the partition is away.
    away_since: watch::Sender<Option<Instant>>,
    /// Wakes the sweep when an erasure has left entries and timers, so that they are removed at once.
    pub erased: Notify,
    /// Lets one step of an erasure run at a time, so that erasures leave database sessions for commits.
    pub wiping: Mutex<()>,
}

impl Partition {
    pub fn all(whole: &Arc<dyn ObjectStore>) -> Vec<Self> {
        let partition = |(store, number)| Self {
            number: (!whole.partitions().is_empty()).then_some(number),
            store,
            checks: Checks::default(),
            away_since: watch::Sender::default(),
            erased: Notify::new(),
            wiping: Mutex::default(),
        };
        stores(whole).iter().cloned().zip(0..).map(partition).collect()
    }

    pub fn is_away(&self) -> bool {
        self.away_since.borrow().is_some()
    }

    pub fn note_away(&self) {
        if self.number.is_some() && !self.is_away() {
            self.away_since.send_replace(Some(Instant::now()));
        }
    }

    /// Notes that the partition answers. Returns whether it was away.
    pub fn note_answer(&self) -> bool {
        self.away_since.send_replace(None).is_some()
    }

    /// The reason to refuse a new request at once, if the partition has been away for long.
    pub fn refusal(&self) -> Option<String> {
        let number = self.number?;
        let away = self.away_since.borrow().as_ref()?.elapsed();
        if away < REFUSED_AFTER {
            return None;
        }
        Some(format!("partition {number} of the database has been away for {} s", away.as_secs()))
    }

    /// Awaits `read`, but fails as soon as the partition is away.
    async fn until_away<T>(&self, read: BoxFuture<'_, Result<T, StoreError>>) -> Result<T, StoreError> {
        let mut away_since = self.away_since.subscribe();
        tokio::select! {
            biased;
            _ = away_since.wait_for(Option::is_some) => Err(StoreError::Unavailable("a partition is away".to_owned())),
            answer = read => answer,
        }
    }
}

impl Storage {
    pub(crate) fn partition(&self, shard: u32) -> &Partition {
        of_shard(&self.partitions, shard)
    }

    /// Whether the database has partitions.
    #[must_use]
    pub fn has_partitions(&self) -> bool {
        self.partition_of(0).is_some()
    }

    /// The partition of `shard`, if there are any.
    #[must_use]
    pub fn partition_of(&self, shard: u32) -> Option<u32> {
        self.partition(shard).number
    }

    /// Returns once the partition of `shard` has been away for some seconds.
    ///
    /// Work that waits for that partition should then free its slot for the work of other partitions.
    pub async fn outage(&self, shard: u32) {
        let partition = self.partition(shard);
        while partition.refusal().is_none() {
            drop(partition.away_since.subscribe().wait_for(Option::is_some).await);
            sleep(REFUSED_AFTER / 10).await;
        }
    }

    /// Awaits `work`, and calls `make_room` if an [outage](Self::outage) comes first.
    pub(crate) async fn through_outage<T>(
        &self,
        shard: u32,
        work: impl Future<Output = T>,
        make_room: impl FnOnce(),
    ) -> T {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            done = &mut work => return done,
            () = self.outage(shard) => make_room(),
        }
        work.await
    }

    /// The shards of this process whose partitions are not away, sorted by partition.
    pub fn reachable(&self) -> Vec<u32> {
        let mut shards = self.held();
        shards.retain(|shard| !self.partition(*shard).is_away());
        shards.sort_by_key(|shard| self.partition_of(*shard));
        shards
    }

    /// Calls `read` for each partition with its share of `items`, and joins the answers in order.
    ///
    /// `items` must be sorted by partition. `shard` gives the shard of an item.
    ///
    /// # Errors
    /// The read of any partition fails. Once that partition counts as away, its shards are not [served](Self::served),
    /// so the next read can leave them out.
    pub async fn read_partitions<'a, I, T>(
        &'a self,
        items: &'a [I],
        shard: fn(&I) -> u32,
        read: impl Fn(&'a dyn ObjectStore, &'a str, &'a [I]) -> BoxFuture<'a, Result<Vec<T>, StoreError>>,
    ) -> Result<Vec<T>, StoreError> {
        let mut reads = Vec::new();
        for items in items.chunk_by(|one, other| self.partition_of(shard(one)) == self.partition_of(shard(other))) {
            let partition = self.partition(shard(&items[0]));
            reads.push(partition.until_away(read(&*partition.store, &self.namespace, items)));
        }

        // Dropping a read would close its database session, so all reads are awaited even if one fails.
        let answers = join_all(reads).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        Ok(answers.into_iter().flatten().collect())
    }
}
