//! The host of a follower: the shipped agents behind a layer that refuses shards, is unfit, loads slowly or lets go late when it is told to.

use super::pace::Pace;
use super::{Orders, told};
use crate::world::{Process, World, lock};
use actix::Recipient;
use leasehold_actors::holder::host::{HostWork, ShardHost};
use leasehold_actors::holder::lease_holder::Progressed;
use leasehold_actors::holder::message::{FromHost, Recover, Sweep};
use leasehold_model::Tick;
use leasehold_model::holder::{HostEvent, WorkId};
use leasehold_model::message::Condition;
use leasehold_model::progress::{Advice, Progress};
use leasehold_model::set::Holdings;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// What the layer knows.
#[derive(Clone)]
pub struct Faults {
    pub orders: watch::Receiver<Orders>,
    pub process: Arc<Process>,
    pub world: Arc<World>,
    /// Notified when shards are assigned.
    pub gained: Arc<Notify>,
    /// `None` for a host that is dialled.
    pub pace: Option<Arc<Mutex<Pace>>>,
}

impl Faults {
    fn progress(&self) -> Option<Progress> {
        Some(lock(self.pace.as_ref()?).progress(*self.orders.borrow()))
    }

    /// Tells `holder` whenever a load or a preparation has ended.
    pub async fn report_progress(self, holder: Recipient<Progressed>) {
        let mut told = self.progress();
        loop {
            tokio::time::sleep(Duration::from_millis(20)).await;
            if std::mem::replace(&mut told, self.progress()) != told {
                holder.do_send(Progressed);
            }
        }
    }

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
        for (shard, _) in &gained.shards {
            if self.faults.pace.as_ref().is_some_and(|pace| lock(pace).assign(*shard)) {
                self.faults.world.reach("host is given a shard that it has prepared");
            }
        }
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

    fn add_progress(&self, claimed: &Holdings, progress: &mut Progress) {
        self.agents.add_progress(claimed, progress);
        let Some(own) = self.faults.progress() else { return };
        for (shard, age) in own.loading.into_iter().filter(|(shard, _)| claimed.contains(*shard)) {
            self.faults.world.reach("host loads slowly");
            progress.loading.entry(shard).or_insert(age);
        }
        // As in the library, a shard whose load fails is never reported as served.
        let orders = *self.faults.orders.borrow();
        progress
            .loading
            .extend(claimed.iter().filter(|(shard, _)| orders.refuses(*shard)).map(|(shard, _)| (shard, 0)));
        progress.preparations = own.preparations;
    }

    fn advise(&self, advice: Option<&Advice>) {
        if let Some((pace, advice)) = self.faults.pace.as_ref().zip(advice) {
            lock(pace).advise(advice);
        }
    }

    fn leaving(&self) {
        self.agents.leaving();
    }

    fn is_alive(&self) -> bool {
        self.agents.is_alive()
    }
}
