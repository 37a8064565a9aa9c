//! Keeps one shard acquired in the database, for as long as this process has its lease.
//!
//! Reads and writes need the shard's fence. When a request can no longer trust the fence, as after a write without an
//! answer, it *retires* the fence. One task then acquires the next generation, which shuts out all writes under the old
//! one.

use super::Storage;
use super::deletions::Undeleted;
use super::erasures::Wipes;
use super::marks::Histories;
use crate::lock;
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{Acquired, Error, Fence};
use leasehold_shards::Lease;
use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{SetOnce, watch};
use tokio::time::sleep;

/// The pause after so many failures in a row.
pub(super) fn pause(failures: u32) -> Duration {
    doubled(Duration::from_millis(10), failures, Duration::from_millis(500))
}

/// Repeats `attempt` until it succeeds or `lease` is over, and makes it at least once.
pub(super) async fn insist<T, E, F: Future<Output = Result<T, E>>>(
    lease: &Lease,
    attempt: impl Fn() -> F,
) -> Result<T, E> {
    let mut failures = 0;
    loop {
        let error = match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        tokio::select! {
            biased;
            _ = lease.over() => return Err(error),
            () = sleep(pause(failures)) => failures = failures.saturating_add(1),
        }
    }
}

/// The fence that was acquired last, with the writes that were counted under it.
struct Last {
    fence: Fence,
    /// Whether the fence must no longer be used. The next one is then being acquired.
    is_retired: bool,
}

pub(super) struct Shard {
    pub lease: Lease,
    /// Whether the service has loaded the shard, so that its alarms can run.
    pub is_loaded: AtomicBool,
    pub histories: Histories,
    pub wipes: watch::Sender<Wipes>,
    pub undeleted: Undeleted,
    /// Set once the holds of its keys were read, or that has failed.
    pub knows_holds: SetOnce<()>,
    /// When this process began to hold it, in Unix milliseconds.
    pub since_ms: i64,
    /// The kinds whose logs or maps were read. A commit of such a kind may depend on those entries, and not only on the
    /// object's row.
    pub kinds_with_entries: Mutex<HashSet<Arc<str>>>,
    /// The generation at which the last *fork* was noticed. A fork is an acquisition on a server that has never seen
    /// the previous generation, as can happen after a failover.
    forked_at: AtomicU64,
    /// The epoch that the shard's record had before the first acquisition.
    previous_epoch: OnceLock<u64>,
    /// The fence has generation 0 until the shard is first acquired.
    last: watch::Sender<Last>,
    /// Why the last attempt to acquire it failed.
    failure: Mutex<Option<String>>,
    /// Whether that attempt failed because the database is unavailable. Reads alone would not show every outage: a node
    /// that has lost its synchronous replica still answers them.
    pub meets_outage: AtomicBool,
}

impl Shard {
    pub fn new(lease: &Lease, since_ms: i64) -> Self {
        let fence = Fence {
            shard: lease.shard(),
            epoch: lease.epoch(),
            writer: lease.writer().into(),
            generation: 0,
            writes: 0,
        };
        let last = Last { fence, is_retired: true };
        Self {
            lease: lease.clone(),
            is_loaded: false.into(),
            histories: Histories::default(),
            wipes: watch::Sender::default(),
            undeleted: Undeleted::default(),
            knows_holds: SetOnce::new(),
            since_ms,
            kinds_with_entries: Mutex::default(),
            forked_at: 0.into(),
            previous_epoch: OnceLock::new(),
            last: watch::Sender::new(last),
            failure: Mutex::default(),
            meets_outage: false.into(),
        }
    }

    /// The present fence, or `None` while one is being acquired.
    pub fn fence(&self) -> Option<Fence> {
        let last = self.last.borrow();
        if last.is_retired { None } else { Some(last.fence.clone()) }
    }

    /// Waits until there is a fence, and returns it.
    pub async fn acquired(&self) -> Fence {
        self.acquired_after(0).await
    }

    /// Waits until there is a fence of a later generation than `generation`, and returns it.
    pub async fn acquired_after(&self, generation: u64) -> Fence {
        let is_later = |last: &Last| !last.is_retired && last.fence.generation > generation;
        self.last.subscribe().wait_for(is_later).await.expect("`self` is the sender").fence.clone()
    }

    /// Notes that the shard's record in the database has counted a write under the fence `used`.
    pub fn count_write(&self, used: &Fence) {
        self.last.send_if_modified(|last| {
            // A later generation got its count from the database, which included this write.
            if last.fence.generation == used.generation {
                last.fence.writes += 1;
            }
            // Nobody waits for the count, so nobody is woken.
            false
        });
    }

    /// The generation that was acquired last, or 1 while the first is being acquired.
    pub fn generation(&self) -> u64 {
        self.last.borrow().fence.generation.max(1)
    }

    /// Whether a fork was noticed after `generation`. If so, the database may have commits that this owner has never
    /// seen. If not, it may still have lost commits, but it has gained none.
    pub fn has_forked_since(&self, generation: u64) -> bool {
        self.forked_at.load(Ordering::Acquire) > generation
    }

    /// The epoch of the last owner that may have written before this one. Ask only once there has been a fence.
    ///
    /// If the answer to the first acquisition was lost, this is the own epoch.
    pub fn previous_epoch(&self) -> u64 {
        *self.previous_epoch.get().expect("the first acquisition sets it")
    }

    pub fn has_counted_writes(&self) -> bool {
        self.last.borrow().fence.writes > 0
    }

    pub fn failure(&self) -> String {
        lock(&self.failure).clone().unwrap_or_else(|| "the database has not answered".to_owned())
    }

    /// Gives up the fence `used`, unless it is replaced already. Once the next is acquired, no write under `used` can
    /// land.
    pub fn retire(&self, used: &Fence) {
        self.last.send_if_modified(|last| {
            if last.fence.generation != used.generation || last.is_retired {
                return false;
            }
            last.is_retired = true;
            true
        });
    }

    /// Acquires a fence whenever there is none, until the lease is over.
    pub async fn keep_acquired(&self, storage: &Storage) {
        let lease = &self.lease;
        let keep = async {
            for generation in 1.. {
                let fence = Fence { generation, ..self.last.borrow().fence.clone() };
                let writes = match self.acquire(storage, &fence).await {
                    Ok(writes) => writes,
                    Err(recorded) => return lease.fenced(recorded),
                };

                // Each new generation raises the record's count. So a count of 0 shows a server that has never seen the
                // previous generation, and a count that has not risen shows that the database has lost writes.
                if writes == 0 {
                    self.forked_at.store(generation, Ordering::Release);
                }
                let before = self.last.send_replace(Last { fence: Fence { writes, ..fence }, is_retired: false });
                if generation > 1 && writes <= before.fence.writes {
                    storage.partition(lease.shard()).checks.notice();
                }

                storage.look_for_work(lease.shard());
                drop(self.last.subscribe().wait_for(|last| last.is_retired).await);
            }
        };
        tokio::select! {
            biased;
            _ = lease.over() => {}
            () = keep => {}
        }
    }

    /// Writes `fence` into the shard's record. Returns the record's count of writes, or fails with the epoch of another
    /// owner.
    ///
    /// It tries for as long as the database is away, so that an outage moves no shard.
    async fn acquire(&self, storage: &Storage, fence: &Fence) -> Result<u64, u64> {
        let mut failures = 0;
        *lock(&self.failure) = None;
        loop {
            let acquire = async {
                storage.acquisitions.call(fence.shard, fence.clone(), Some(&self.lease), storage.deadline()).await
            };
            let answer = match &storage.mark_guard {
                Some(guard) => guard.acquire(acquire).await,
                None => acquire.await,
            };
            let is_outage = matches!(answer, Err(Error::Unavailable(_) | Error::Unknown(_)));
            self.meets_outage.store(is_outage, Ordering::Release);

            let why = match answer {
                Ok(Acquired::Yes { writes, previous_epoch }) => {
                    self.previous_epoch.get_or_init(|| previous_epoch);
                    return Ok(writes);
                }
                Ok(Acquired::Fenced(recorded)) => return Err(recorded),
                Ok(Acquired::Locked) => "an earlier transaction on this shard has not ended".to_owned(),
                Err(error) => error.to_string(),
            };
            *lock(&self.failure) = Some(why);
            sleep(pause(failures)).await;
            failures = failures.saturating_add(1);
        }
    }
}
