//! What one host that leaves and one that joins cost a real manager, in a small cluster and in a large one.

use crate::figure::{Measured, Result};
use crate::light_fleet::LightFleet;
use crate::rounds::in_turns;
use crate::served::ServedManager;

const FEW: u32 = 1000;
const MANY: u32 = 10_000;
const SHARDS_EACH: u32 = 6;
/// The lease is so long that no periodic renewal is counted.
const SETTINGS: [&str; 2] = ["lease.duration=3600s", "limits.connections=16384"];
const CHANGES: u32 = 100;
const ROUNDS: usize = 7;

struct Cluster {
    fleet: LightFleet,
    manager: ServedManager,
}

impl Cluster {
    async fn start(hosts: u32) -> Result<Self> {
        let manager = ServedManager::start(hosts * SHARDS_EACH, &SETTINGS).await?;
        let mut fleet = LightFleet::new(&manager.grpc, hosts * SHARDS_EACH)?;
        fleet.join(hosts as usize)?;
        fleet.followed(1).await?;
        fleet.settled().await?;
        Ok(Self { fleet, manager })
    }

    /// The manager's CPU time for one change, in milliseconds. The shards are even again after the leave and after the join.
    async fn change_cost(&mut self) -> Result<f64> {
        let before = self.manager.cpu()?;
        for _ in 0..CHANGES {
            self.fleet.leave(1).await?;
            self.fleet.settled().await?;
            self.fleet.join(1)?;
            self.fleet.settled().await?;
        }
        Ok(((self.manager.cpu()? - before) / CHANGES).as_secs_f64() * 1e3)
    }
}

/// `change_cost_growth`.
pub async fn growth() -> Result<Measured> {
    let (mut large, mut small) = (Cluster::start(MANY).await?, Cluster::start(FEW).await?);
    in_turns(ROUNDS, async || large.change_cost().await, async || small.change_cost().await).await
}
