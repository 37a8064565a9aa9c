//! The `AgentHost` as a [`ShardHost`].

use crate::front::Draining;
use crate::message::Pulse;
use actix::{Actor, Addr, Context, Handler, Recipient};
use futures::TryFutureExt;
use leasehold_actors::holder::host::{HostGone, HostWork, ShardHost};
use leasehold_actors::holder::message::{Recover, Sweep};
use leasehold_model::Tick;
use leasehold_model::message::Condition;
use leasehold_model::progress::Progress;
use leasehold_model::set::Holdings;
use std::sync::Arc;

/// Passes what the `LeaseHolder` says to the host's mailbox.
pub struct HostLink {
    sweep: Recipient<Sweep>,
    recover: Recipient<Recover>,
    pulse: Arc<Pulse>,
    draining: Draining,
}

impl HostLink {
    /// A link to `host`, which keeps `pulse` up to date.
    #[must_use]
    pub fn new<A>(host: &Addr<A>, pulse: Arc<Pulse>, draining: Draining) -> Self
    where
        A: Actor<Context = Context<A>> + Handler<Sweep> + Handler<Recover>,
    {
        Self { sweep: host.clone().recipient(), recover: host.clone().recipient(), pulse, draining }
    }
}

// Each message is sent through a fresh clone. In actix, a fresh clone queues its first message at once, even if the
// mailbox is full. So the messages stay in order.
impl ShardHost for HostLink {
    fn recover(&self, gained: Recover) -> HostWork {
        Box::pin(self.recover.clone().send(gained).map_err(|_| HostGone))
    }

    fn sweep(&self, closed: Sweep) -> HostWork {
        let swept = self.sweep.clone().send(closed);
        let draining = self.draining.clone();
        Box::pin(async move {
            swept.await.map_err(|_| HostGone)?;
            // After its last sweep the executor deregisters, and routers could no longer collect late answers from it.
            draining.answers_collected().await;
            Ok(())
        })
    }

    fn condition(&self, now: Tick) -> Condition {
        self.pulse.condition(now)
    }

    fn add_progress(&self, claimed: &Holdings, progress: &mut Progress) {
        progress.totals = claimed.iter().map(|(shard, _)| self.pulse.calls.total(shard)).collect();
    }

    fn leaving(&self) {
        if self.draining.asked() {
            self.draining.begin();
        }
    }

    fn is_alive(&self) -> bool {
        self.sweep.connected()
    }
}
