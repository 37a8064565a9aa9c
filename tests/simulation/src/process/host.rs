//! The host of a follower: the shipped agents behind a layer that refuses shards, is unfit or lets go late when it is told to.

use super::{Orders, told};
use crate::world::{Process, World, lock};
use actix::Recipient;
use leasehold_actors::holder::host::{HostWork, ShardHost};
use leasehold_actors::holder::message::{FromHost, Recover, Sweep};
use leasehold_model::Tick;
use leasehold_model::holder::{HostEvent, WorkId};
use leasehold_model::message::Condition;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// What the layer knows.
#[derive(Clone)]
pub struct Faults {
    pub orders: watch::Receiver<Orders>,
    pub process: Arc<Process>,
    pub world: Arc<World>,
    /// Notified when shards are assigned.
    pub gained: Arc<Notify>,
}

impl Faults {
    /// Tells `holder` what the host can serve, after each assignment and each change of orders.
    pub async fn report_to(mut self, holder: Recipient<FromHost>) {
        loop {
            let orders = *self.orders.borrow_and_update();
            holder.do_send(FromHost(if orders.unfit {
                HostEvent::Unfit("told to".to_owned())
            } else {
                HostEvent::Fit
            }));
            for (shard, epoch) in self.process.fence.held().iter() {
                holder.do_send(FromHost(if orders.refuses(shard) {
                    self.world.reach("host refuses a shard");
                    HostEvent::Refused { shard, epoch, reason: "told to".to_owned() }
                } else {
                    HostEvent::Accepted { shard, epoch }
                }));
            }
            tokio::select! {
                biased;
                Ok(()) = self.orders.changed() => {}
                () = self.gained.notified() => {}
            }
        }
    }
}

/// The layer.
pub struct FaultyHost {
    pub agents: Box<dyn ShardHost>,
    pub faults: Faults,
}

impl ShardHost for FaultyHost {
    fn recover(&self, gained: Recover) -> HostWork {
        self.faults.gained.notify_one();
        self.agents.recover(gained)
    }

    fn sweep(&self, closed: Sweep) -> HostWork {
        let Faults { orders, process, world, .. } = self.faults.clone();
        if !orders.borrow().lets_go_late {
            return self.agents.sweep(closed);
        }
        world.reach("host lets go late");
        // The late work counts as an agent, so the invariant "let go" watches it.
        let busy: Vec<_> = closed.shards.iter().map(|(shard, _)| (process.life.read(), *shard)).collect();
        busy.iter().for_each(|key| *lock(&process.agents).entry(*key).or_default() += 1);
        // Under an id that the holder does not know, the agents cannot clear a shard ahead of this layer.
        let swept = self.agents.sweep(Sweep { id: WorkId(!closed.id.0), ..closed });
        Box::pin(async move {
            swept.await?;
            told(orders, |orders| !orders.lets_go_late).await;
            busy.iter().for_each(|key| *lock(&process.agents).entry(*key).or_default() -= 1);
            Ok(())
        })
    }

    fn condition(&self, now: Tick) -> Condition {
        self.agents.condition(now)
    }

    fn is_alive(&self) -> bool {
        self.agents.is_alive()
    }
}
