//! Letting go of shards that were lost: each as soon as its own agents have stopped.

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

/// How long a shard without agents waits for others to be told with it, at first; twice as long after each notice, up to
/// [`GATHER_LONGEST`]. Idle agents stop within moments of each other, and each notice makes the executor renew and the manager write.
pub(super) const GATHER: Duration = Duration::from_millis(10);
const GATHER_LONGEST: Duration = Duration::from_millis(320);

/// A sweep under way.
pub(super) struct Sweeping {
    id: WorkId,
    /// Agents that have not stopped yet, by instance, each with its shard.
    left: HashMap<u64, ShardId>,
    /// How many of them each shard has; those without any are not in it.
    busy: BTreeMap<ShardId, usize>,
    /// Shards without agents that the `LeaseHolder` was not told of yet.
    clear: Vec<ShardId>,
    cleared: Recipient<Cleared>,
    done: oneshot::Sender<()>,
}

impl Sweeping {
    /// `instance` is no more. Returns whether that was the last one of its shard.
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
    /// Tells every agent of what was lost to end. The receiver hears when none is left, `sweep.cleared` before that of the shards that
    /// have none.
    fn sweep(&mut self, sweep: Sweep, ctx: &mut Context<Self>) -> oneshot::Receiver<()> {
        let Sweep { id, shards, grace, cleared } = sweep;
        let lost: BTreeMap<ShardId, ShardEpoch> = shards.into_iter().collect();
        let covers = |admitted: Admitted| lost.get(&admitted.shard).is_some_and(|epoch| admitted.epoch <= *epoch);
        self.held.retain(|shard, epoch| !covers(Admitted { shard: *shard, epoch: *epoch }));
        self.latched.retain(|_, (admitted, _)| !covers(*admitted));
        self.failed.forget(covers);
        self.aging.retain(|aging| !covers(aging.held));
        let (mut left, mut busy) = (HashMap::new(), BTreeMap::new());
        let (mut refused, mut touched) = (Vec::new(), Vec::new());
        for (agent, slot) in &mut self.slots {
            refused.extend(slot.parked.extract_if(.., |ask| covers(ask.admitted)));
            if covers(slot.admitted) {
                if slot.state == SlotState::Leaving {
                    self.leaving -= 1;
                }
                slot.state = SlotState::Stopping;
                // Again for one that is ending already: this grace may be shorter.
                slot.addr.do_send(Stop { grace });
                left.insert(slot.instance, slot.admitted.shard);
                *busy.entry(slot.admitted.shard).or_default() += 1;
                touched.push(agent.clone());
            }
        }
        touched.iter().for_each(|agent| self.settle(agent));
        for ask in refused {
            let refusal = self.handoff(ask.admitted.shard);
            ask.refuse(refusal);
        }
        tracing::info!(shards = lost.len(), agents = left.len(), "sweeping");
        let (done, swept) = oneshot::channel();
        if left.is_empty() {
            // Nobody listens only if the LeaseHolder went away.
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

    /// `instance` is no more: sweeps that waited for it go on.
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

    /// One notice for each sweep that has something new to tell.
    fn tell_cleared(&mut self) {
        self.telling = false;
        for sweep in self.sweeps.iter_mut().filter(|sweep| !sweep.clear.is_empty()) {
            let shards = std::mem::take(&mut sweep.clear);
            // Lost only if the LeaseHolder is gone. Its mailbox gets at most one for each sweep in GATHER.
            sweep.cleared.do_send(Cleared { id: sweep.id, shards });
        }
    }
}

impl Handler<Sweep> for AgentHost {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, sweep: Sweep, ctx: &mut Self::Context) -> Self::Result {
        let swept = self.sweep(sweep, ctx);
        Box::pin(async move {
            // Closed without a word only when the host itself ends, and its agents with it.
            let _ = swept.await;
        })
    }
}
