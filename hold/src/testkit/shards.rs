//! Gives the holder the shards that the test has given to the application.
//!
//! The package's testkit plays the manager, and reports each [`Stage`] of each assignment. The library's own testkit
//! then goes through the same stages, so that the holder's objects see real leases.

use super::Error;
use super::protocol::Stage;
use leasehold_actors::extension::ShardsExt;
use leasehold_objects_storage::{AnyShards, lock};
use leasehold_shards::testkit::TestShards;
use leasehold_shards::{Handler, Lease, Lost, Refusal};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The epoch and the stage of the latest assignment of each shard.
type Stages = Arc<Mutex<HashMap<u32, (u64, watch::Sender<Stage>)>>>;

/// Each callback lasts until the application has done its part.
struct Follower(Stages);

impl Follower {
    async fn await_stage(&self, lease: &Lease, least: Stage) {
        let mut stage = lock(&self.0)[&lease.shard()].1.subscribe();
        reach(&mut stage, least).await;
    }
}

impl Handler for Follower {
    type State = ();

    async fn on_assigned(&self, lease: &Lease) -> Result<(), Refusal> {
        self.await_stage(lease, Stage::Serving).await;
        Ok(())
    }

    async fn on_revoked(&self, lease: &Lease, (): ()) {
        self.await_stage(lease, Stage::Released).await;
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}
}

pub(super) struct Assignments {
    cluster: Arc<TestShards<Follower>>,
    stages: Stages,
    /// The shards that have been released since the last response.
    released: Arc<Mutex<Vec<u32>>>,
}

impl Assignments {
    pub fn new(shard_count: u32, grace: Duration) -> Self {
        let stages = Stages::default();
        let cluster = Arc::new(TestShards::with_grace(Follower(Arc::clone(&stages)), shard_count, grace));
        Self { cluster, stages, released: Arc::default() }
    }

    pub fn shards(&self) -> AnyShards {
        self.cluster.shards().membership()
    }

    /// Moves the assignment with this `epoch` to `stage`. A new epoch begins an assignment.
    pub fn note(&self, shard: u32, epoch: u64, stage: Stage) -> Result<(), Error> {
        if shard >= self.cluster.shards().shard_count() {
            return Err(Error::Invalid(format!("shard: the cluster has no shard {shard}")));
        }

        let mut stages = lock(&self.stages);
        match stages.get(&shard) {
            Some((known, sender)) if *known == epoch => sender.send_modify(|current| *current = stage.max(*current)),
            Some((known, sender)) if *known + 2 > epoch || *sender.borrow() < Stage::Released => {
                return Err(Error::Invalid(format!("epoch: {epoch} cannot follow {known}, or shard {shard} is held")));
            }
            Some(_) | None => {
                let (sender, receiver) = watch::channel(stage);
                stages.insert(shard, (epoch, sender));

                let cluster = Arc::clone(&self.cluster);
                let released = Arc::clone(&self.released);
                tokio::spawn(async move {
                    hold(&cluster, shard, epoch, receiver).await;
                    lock(&released).push(shard);
                });
            }
        }
        Ok(())
    }

    /// Whether the next response will name `shard` as released.
    pub fn is_released(&self, shard: u32) -> bool {
        lock(&self.released).contains(&shard)
    }

    pub fn take_released(&self) -> Vec<u32> {
        std::mem::take(&mut lock(&self.released))
    }
}

/// Returns when the assignment is over.
async fn hold(cluster: &TestShards<Follower>, shard: u32, epoch: u64, mut stage: watch::Receiver<Stage>) {
    tokio::select! {
        biased;
        _ = cluster.assign_above(shard, epoch.saturating_sub(1)) => {}
        () = reach(&mut stage, Stage::Leaving) => {}
    }
    reach(&mut stage, Stage::Leaving).await;

    let is_lost = tokio::select! {
        biased;
        () = reach(&mut stage, Stage::Lost) => true,
        _ = cluster.revoke(shard) => false,
    };
    if is_lost {
        cluster.lose(shard).await;
    }
}

async fn reach(stage: &mut watch::Receiver<Stage>, least: Stage) {
    // This fails only if a later assignment has replaced this one, which is then past every stage.
    stage.wait_for(|stage| *stage >= least).await.ok();
}
