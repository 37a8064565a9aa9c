//! `leasehold-shards` against a manager with SQLite on a disk, over gRPC on the loopback.

use crate::admission::cost;
use crate::cluster::{Manager, cluster_name, folder};
use crate::figure::{Measured, Result};
use crate::rounds::{in_turns_sync, median};
use leasehold_actors::clock::{Clock, HolderClock};
use leasehold_model::ShardId;
use leasehold_model::steering::Steer;
use leasehold_rpc::manager::Manager as _;
use leasehold_shards::{Handler, Lease, Lost, Refusal, Shards, join};
use std::hint::black_box;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const SHARDS: u32 = 1024;
const KEYS: usize = 4096;
const ROUNDS: usize = 15;
const MOVES: usize = 200;
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two calls during a hand-over. The measured gap includes these pauses.
const CALL_PAUSE: Duration = Duration::from_micros(100);

pub struct Stateless;

impl Handler for Stateless {
    type State = ();

    async fn on_assigned(&self, _: &Lease) -> std::result::Result<(), Refusal> {
        Ok(())
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        eprintln!("  lost {lease}: {why}");
    }
}

/// Joins, and waits until the host serves `shards` shards.
pub async fn host(manager: &Manager, name: &str, shards: u32) -> Result<Shards<Stateless>> {
    let host = join(&manager.address).cluster(cluster_name()?).name(name).start(Stateless).await?;
    let loaded = async {
        while host.held().len() < shards as usize {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, loaded).await?;
    Ok(host)
}

/// `enter_ns`: hash the key, read the clock, take an entry and drop it. The baseline is the clock alone.
pub async fn enter() -> Result<Measured> {
    let folder = folder()?;
    let manager = Manager::start(&folder.path().join("manager.db"), SHARDS, Duration::ZERO).await?;
    let shards = host(&manager, "a", SHARDS).await?;
    let keys: Vec<_> = (0..KEYS).map(|number| format!("tenant-{number}")).collect();
    let enter = |number| assert!(black_box(shards.enter(&keys[number as usize % KEYS])).is_ok(), "every shard is held");
    let clock = |_| {
        black_box(HolderClock.now());
    };
    let measured = in_turns_sync(ROUNDS, || cost(enter), || cost(clock)).await?;
    shards.leave().await?;
    manager.stop().await?;
    Ok(measured)
}

/// `handover_ms`: the 99th percentile of 200 planned moves of one shard. The baseline is their median.
pub async fn handover() -> Result<Measured> {
    let folder = folder()?;
    let manager = Manager::start(&folder.path().join("manager.db"), 1, Duration::ZERO).await?;
    let mut hosts = [("a", host(&manager, "a", 1).await?), ("b", host(&manager, "b", 0).await?)];
    let mut gaps = Vec::new();
    for _ in 0..MOVES {
        let [(from_name, from), (to_name, to)] = hosts.clone();
        manager.handle.set_draining(to_name.parse()?, false, None).await?;
        let served = Instant::now();
        from.enter("key")?;
        let calling = tokio::task::spawn_blocking(move || gap_ms(&from, &to, 0, served));
        manager.handle.set_draining(from_name.parse()?, true, None).await?;
        gaps.push(calling.await??);
        hosts.reverse();
    }
    for (_, host) in hosts {
        host.leave().await?;
    }
    manager.stop().await?;
    gaps.sort_by(f64::total_cmp);
    Ok(Measured { value: gaps[MOVES * 99 / 100 - 1], baseline: median(gaps) })
}

/// A service that needs 2 s to load a shard, and has nothing to catch up.
struct Slow;

impl Handler for Slow {
    type State = ();

    async fn on_assigned(&self, lease: &Lease) -> std::result::Result<(), Refusal> {
        self.on_prepare(lease.shard()).await
    }

    async fn on_prepare(&self, _: u32) -> std::result::Result<(), Refusal> {
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    async fn on_promoted(&self, _: &Lease, (): ()) -> std::result::Result<(), Refusal> {
        Ok(())
    }

    async fn on_lost(&self, lease: &Lease, why: Lost) {
        Stateless.on_lost(lease, why).await;
    }
}

/// `warm_handover_ms`: the same for 200 prepared moves, of eight shards that take turns 250 ms apart.
pub async fn warm_handover() -> Result<Measured> {
    const AT_ONCE: u32 = 8;
    let folder = folder()?;
    let manager = Manager::start(&folder.path().join("manager.db"), AT_ONCE, Duration::ZERO).await?;
    manager.handle.steer(Steer::Pause, None).await?;
    let start =
        async |name| Result::Ok((name, join(&manager.address).cluster(cluster_name()?).name(name).start(Slow).await?));
    let hosts = [start("a").await?, start("b").await?];
    let back_and_forth = async |shard: u32| {
        let (mut hosts, mut gaps) = (hosts.clone(), Vec::new());
        sleep(Duration::from_secs(3) + Duration::from_millis(250) * shard).await;
        for _ in 0..MOVES / AT_ONCE as usize {
            let [(_, from), (to_name, to)] = hosts.clone();
            manager.handle.steer(Steer::Move(ShardId(shard), to_name.parse()?), None).await?;
            // Calls begin shortly before the switch, so that one caller runs at a time.
            sleep(Duration::from_millis(1800)).await;
            let served = Instant::now();
            from.enter_shard(shard)?;
            gaps.push(tokio::task::spawn_blocking(move || gap_ms(&from, &to, shard, served)).await??);
            hosts.reverse();
        }
        Result::Ok(gaps)
    };
    let mut gaps = futures::future::try_join_all((0..AT_ONCE).map(back_and_forth)).await?.concat();
    futures::future::try_join_all(hosts.iter().map(|(_, host)| host.leave())).await?;
    manager.stop().await?;
    gaps.sort_by(f64::total_cmp);
    Ok(Measured { value: gaps[MOVES * 99 / 100 - 1], baseline: median(gaps) })
}

/// Calls both hosts, and measures from the last call that `from` served to the first that `to` serves.
fn gap_ms<H: Handler>(from: &Shards<H>, to: &Shards<H>, shard: u32, mut served: Instant) -> Result<f64> {
    let began = served;
    while began.elapsed() < PATIENCE {
        let now = Instant::now();
        if from.enter_shard(shard).is_ok() {
            served = now;
        } else if to.enter_shard(shard).is_ok() {
            return Ok(served.elapsed().as_secs_f64() * 1e3);
        }
        std::thread::sleep(CALL_PAUSE);
    }
    Err("the shard did not move".into())
}
