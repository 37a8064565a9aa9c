//! The host behind a follower: it may be unfit or unable to serve a shard, and its writes may arrive at any later time.

use crate::action::Action;
use crate::protocol::Protocol;
use crate::state::{Process, State};
use leasehold_model::holder::{Effect, Event, HostEvent};
use leasehold_model::{ShardEpoch, ShardId};
use std::collections::BTreeSet;

/// What is true of a host, whatever its holder and the leader believe.
#[derive(Debug, Clone, Hash, Default)]
pub(crate) struct Host {
    unfit: bool,
    cannot: BTreeSet<ShardId>,
    /// Assignments that have ended. A write of each may still be in the network.
    pub ended: BTreeSet<(ShardId, ShardEpoch)>,
}

/// Something that happens to a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// It becomes unfit, or fit again.
    Fitness,
    /// It becomes unable to serve this shard, or able again.
    Ability(ShardId),
}

impl Host {
    pub fn can_serve(&self, shard: ShardId) -> bool {
        !self.unfit && !self.cannot.contains(&shard)
    }

    /// Notes the assignments that `effect` ends.
    pub fn watch(&mut self, protocol: &Protocol, effect: &Effect) {
        if let (true, Effect::Sweep { shards, .. }) = (protocol.scenario.followers, effect) {
            self.ended.extend(shards);
        }
    }

    /// What it says to an assignment.
    pub fn answer(&self, shard: ShardId, epoch: ShardEpoch) -> Event {
        Event::Host(if self.cannot.contains(&shard) {
            HostEvent::Refused { shard, epoch, reason: "cannot".to_owned() }
        } else {
            HostEvent::Accepted { shard, epoch }
        })
    }
}

impl Process {
    /// Applies `change` to the host. Returns what the host tells its holder.
    fn change_host(&mut self, change: Change) -> Vec<Event> {
        let host = &mut self.host;
        match change {
            Change::Fitness => {
                host.unfit = !host.unfit;
                vec![Event::Host(if host.unfit { HostEvent::Unfit("sick".to_owned()) } else { HostEvent::Fit })]
            }
            Change::Ability(shard) => {
                host.cannot = &host.cannot ^ &BTreeSet::from([shard]);
                self.fence.epochs.get(&shard).map(|epoch| host.answer(shard, *epoch)).into_iter().collect()
            }
        }
    }
}

impl State {
    pub(crate) fn host_actions(&self, out: &mut Vec<Action>) {
        for (at, _) in self.running_executors() {
            if self.budget.fitness_changes > 0 {
                out.push(Action::Host(at, Change::Fitness));
            }
            if self.budget.ability_changes > 0 {
                out.extend(self.store.state.shard_count.shards().map(|shard| Action::Host(at, Change::Ability(shard))));
            }
        }
    }

    pub(crate) fn change_host(&mut self, protocol: &Protocol, at: usize, change: Change) {
        let budget = match change {
            Change::Fitness => &mut self.budget.fitness_changes,
            Change::Ability(_) => &mut self.budget.ability_changes,
        };
        // An opening has no budget.
        *budget = budget.saturating_sub(1);
        for event in self.edit(at, |process| process.change_host(change)).unwrap_or_default() {
            self.tell(protocol, at, event);
        }
    }
}
