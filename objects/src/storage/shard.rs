//! The fence of one assignment in the store (K2, K5).

use super::Storage;
use crate::lock;
use leasehold_model::backoff::doubled;
use leasehold_persistence::objects::{Acquired, Fence};
use leasehold_shards::Lease;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The pause after so many failures in a row.
pub(super) fn pause(failures: u32) -> Duration {
    doubled(Duration::from_millis(10), failures, Duration::from_millis(500))
}

pub(super) struct Shard {
    pub lease: Lease,
    /// Whether the service has loaded the shard, so that its alarms can run.
    pub is_loaded: AtomicBool,
    /// `None` while it is being acquired.
    fence: watch::Sender<Option<Fence>>,
    /// Why the last attempt to acquire it failed.
    failure: Mutex<Option<String>>,
}

impl Shard {
    pub fn new(lease: &Lease) -> Self {
        Self {
            lease: lease.clone(),
            is_loaded: false.into(),
            fence: watch::Sender::new(None),
            failure: Mutex::default(),
        }
    }

    pub fn fence(&self) -> Option<Fence> {
        self.fence.borrow().clone()
    }

    pub async fn acquired(&self) -> Fence {
        let fence = self.fence.subscribe().wait_for(Option::is_some).await.ok().and_then(|fence| fence.clone());
        fence.expect("`self` is the sender")
    }

    pub fn failure(&self) -> String {
        lock(&self.failure).clone().unwrap_or_else(|| "the database has not answered".to_owned())
    }

    /// Nothing more is read or written under `used`. Once the next fence is acquired, no write under `used` can land.
    pub fn retire(&self, used: &Fence) {
        self.fence.send_if_modified(|fence| fence.take_if(|fence| fence == used).is_some());
    }

    /// Acquires a fence whenever there is none, until the lease is over.
    pub async fn keep_acquired(&self, storage: &Storage) {
        let lease = &self.lease;
        let keep = async {
            for generation in 1.. {
                let fence =
                    Fence { shard: lease.shard(), epoch: lease.epoch(), writer: lease.writer().into(), generation };
                if let Err(recorded) = self.acquire(storage, &fence).await {
                    return lease.fenced(recorded);
                }
                self.fence.send_replace(Some(fence));
                storage.look_for_alarms(lease.shard());
                drop(self.fence.subscribe().wait_for(Option::is_none).await);
            }
        };
        tokio::select! {
            biased;
            _ = lease.over() => {}
            () = keep => {}
        }
    }

    /// Tries for as long as the database is away, so that no shard moves for that. Fails with the epoch of another owner.
    async fn acquire(&self, storage: &Storage, fence: &Fence) -> Result<(), u64> {
        let mut failures = 0;
        *lock(&self.failure) = None;
        loop {
            let why = match storage.acquisitions.call(fence.clone(), &self.lease, storage.deadline()).await {
                Ok(Acquired::Yes) => return Ok(()),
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
