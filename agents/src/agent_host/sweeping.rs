//! Stops the agents of shards that are leaving this executor, which is called a *sweep*.
//!
//! A shard is *clear* once its own agents have stopped. The `LeaseHolder` is told then, so that it can release the shard
//! without waiting for the rest of the sweep.

use super::super::agent::Stop;
use super::{AgentHost, SlotState};
use actix::{AsyncContext, Context, Handler, Recipient, ResponseFuture};
use leasehold_actors::holder::message::{Cleared, Sweep};
use leasehold_model::fence::Admitted;
use leasehold_model::holder::WorkId;
use leasehold_model::{ShardEpoch, ShardId};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long the first clear shard waits for others, so that one notice covers them all. The wait doubles after each notice,
/// up to [`GATHER_LONGEST`]. Idle agents stop within moments of each other, and each notice costs a renewal and a write.
pub(super) const GATHER: Duration = Duration::from_millis(10);
const GATHER_LONGEST: Duration = Duration::from_millis(320);

/// A sweep under way.
pub(super) struct Sweeping {
    id: WorkId,
    /// Agents that have not stopped yet, by instance, each with its shard.
    left: HashMap<u64, ShardId>,
    /// How many of those agents each shard has. A shard without any is absent.
    busy: BTreeMap<ShardId, usize>,
    /// Shards without agents that the `LeaseHolder` was not told of yet.
    clear: Vec<ShardId>,
    cleared: Recipient<Cleared>,
    done: oneshot::Sender<()>,
}

impl Sweeping {
    /// Records that `instance` has ended. Returns whether it was the last agent of its shard.
    fn gone(&mut self, instance: u64) -> bool {
        let Some(shard) = self.left.remove(&instance) else { return false };
        let count = self.busy.get_mut(&shard).expect("a shard is counted for as long as an agent of it is left");
        *count -= 1;
        if *count > 0 {
            return false;
        }
        self.busy.remove(&shard);
        self.clear.push(shard);
        true
    }
}

impl AgentHost {
    /// Tells every agent of the lost shards to end. The returned receiver completes when all have ended.
    ///
    /// Until then, `sweep.cleared` is told of each shard that becomes clear.
    fn sweep(&mut self, sweep: Sweep, ctx: &mut Context<Self>) -> oneshot::Receiver<()> {
        let Sweep { id, shards, grace, cleared } = sweep;
        let lost: BTreeMap<ShardId, ShardEpoch> = shards.into_iter().collect();
        let covers = |admitted: Admitted| lost.get(&admitted.shard).is_some_and(|epoch| admitted.epoch <= *epoch);

        self.held.retain(|shard, epoch| !covers(Admitted { shard: *shard, epoch: *epoch }));
        self.latched.retain(|_, (admitted, _)| !covers(*admitted));
        self.failed.forget(covers);
        self.aging.retain(|aging| !covers(aging.held));

        let mut left = HashMap::new();
        let mut busy = BTreeMap::new();
        let mut refused = Vec::new();
        let mut touched = Vec::new();
        for (agent, slot) in &mut self.slots {
            refused.extend(slot.parked.extract_if(.., |ask| covers(ask.admitted)));
            if covers(slot.admitted) {
                if slot.state == SlotState::Leaving {
                    self.leaving -= 1;
                }
                slot.state = SlotState::Stopping;
                // An agent that is ending already is told again, because this grace may be shorter.
                slot.addr.do_send(Stop { grace });
                left.insert(slot.instance, slot.admitted.shard);
                *busy.entry(slot.admitted.shard).or_default() += 1;
                touched.push(agent.clone());
            }
        }

        for agent in &touched {
            self.update_activity(agent);
        }
        for ask in refused {
            let refusal = self.handoff(ask.admitted.shard);
            ask.refuse(refusal);
        }
        tracing::info!(shards = lost.len(), agents = left.len(), "sweeping");

        let (done, swept) = oneshot::channel();
        if left.is_empty() {
            // Sending fails only if the `LeaseHolder` has gone away.
            let _ = done.send(());
        } else {
            let clear: Vec<_> = lost.into_keys().filter(|shard| !busy.contains_key(shard)).collect();
            self.gather = GATHER;
            if !clear.is_empty() {
                self.tell_cleared_soon(ctx);
            }
            self.sweeps.push(Sweeping { id, left, busy, clear, cleared, done });
        }
        swept
    }

    /// Tells the sweeps that `instance` has ended, and completes those that waited only for it.
    pub(super) fn gone(&mut self, instance: u64, ctx: &mut Context<Self>) {
        let mut any_clear = false;
        for sweep in &mut self.sweeps {
            any_clear |= sweep.gone(instance);
        }
        for over in self.sweeps.extract_if(.., |sweep| sweep.left.is_empty()) {
            // The LeaseHolder may have gone away meanwhile.
            let _ = over.done.send(());
        }
        if any_clear {
            self.tell_cleared_soon(ctx);
        }
    }

    fn tell_cleared_soon(&mut self, ctx: &mut Context<Self>) {
        if !self.telling {
            self.telling = true;
            ctx.run_later(self.gather, |host, _| host.tell_cleared());
            self.gather = (self.gather * 2).min(GATHER_LONGEST);
        }
    }

    /// Sends one notice for each sweep that has newly clear shards.
    fn tell_cleared(&mut self) {
        self.telling = false;
        for sweep in self.sweeps.iter_mut().filter(|sweep| !sweep.clear.is_empty()) {
            let shards = std::mem::take(&mut sweep.clear);
            // The notice is lost only if the `LeaseHolder` is gone. Each sweep sends at most one in `GATHER`.
            sweep.cleared.do_send(Cleared { id: sweep.id, shards });
        }
    }
}

impl Handler<Sweep> for AgentHost {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, sweep: Sweep, ctx: &mut Self::Context) -> Self::Result {
        let swept = self.sweep(sweep, ctx);
        Box::pin(async move {
            // The channel closes without a message only when the host itself ends, and its agents end with it.
            let _ = swept.await;
        })
    }
}
