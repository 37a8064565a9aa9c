//! Placement while some host is unfit, refuses shards, or has not reported to this leader yet (E4).
//!
//! Quotas do not work then: an executor may be unable to fill its own. So executors are compared in pairs, and a shard moves
//! only if its owner is left with at least as much for its weight as the receiver then has. Each such move makes the loads
//! more even, so nothing moves back and forth. A cluster at rest also stays at rest while a new leader knows only part of it.

use super::{Limits, Plan};
use crate::host_report::HostReport;
use crate::ids::{ExecutorId, ShardEpoch, ShardId};
use crate::planted::{self, Bug};
use crate::state::{ClusterState, ShardState};
use std::collections::{BTreeMap, BTreeSet};

/// A plan, and the shards for which it found nobody.
#[derive(Debug)]
pub(crate) struct Placement {
    pub plan: Plan,
    /// Unassigned shards that every taker has refused, each with the taker whose turn it is to try again.
    pub refused: Vec<(ShardId, ExecutorId)>,
}

/// Plans for `state`. An executor without an entry in `reports` is fit and refuses nothing.
pub(crate) fn place(state: &ClusterState, limits: &Limits, reports: &BTreeMap<ExecutorId, &HostReport>) -> Placement {
    let mut takers = Takers::of(state, limits, reports);
    let mut plan = Plan { revision: state.revision, ..Plan::default() };
    let mut refused = Vec::new();
    let releasing = state.totals().releasing;
    let mut moves = limits.max_moves.saturating_sub(releasing);
    let mut movable = Vec::new();
    for (shard, row) in state.shards().filter(|(_, row)| row.epoch < ShardEpoch::MAX) {
        match row.state {
            ShardState::Owned(owner) => {
                let leaves = state.executor(owner).is_some_and(|row| !row.takes_shards());
                // The limit on moves protects shards that are served. It does not apply to one that cannot be.
                if reports.get(&owner).is_some_and(|report| report.rules_out(shard, row.epoch)) {
                    plan.releases.push((shard, owner));
                } else if leaves && moves > 0 && !takers.loads.is_empty() {
                    moves -= 1;
                    plan.releases.push((shard, owner));
                } else if takers.loads.contains_key(&owner) && !takers.has_refused(owner, shard) {
                    movable.push((shard, owner));
                }
            }
            ShardState::Unassigned => match takers.lightest(|id| !takers.has_refused(id, shard)) {
                Some(to) => {
                    takers.add(to, 1);
                    plan.grants.push((shard, to));
                }
                None => refused.extend(takers.next_in_turn(shard).map(|to| (shard, to))),
            },
            ShardState::Releasing { .. } => {}
        }
    }
    // While a release is under way the loads are not final.
    if releasing == 0 && plan.releases.is_empty() {
        plan.releases = takers.balance(&movable, moves);
    }
    Placement { plan, refused }
}

/// The shards that an executor has accepted, and its weight.
#[derive(Debug, Clone, Copy)]
struct Load {
    shards: u64,
    weight: u64,
}

impl Load {
    /// Shards per weight after `change`, in fixed point. 32 bits tell any two fractions of weights apart.
    const fn after(self, change: i64) -> u64 {
        (self.shards.saturating_add_signed(change) << 32) / self.weight
    }
}

/// The executors that may be given shards.
struct Takers {
    loads: BTreeMap<ExecutorId, Load>,
    /// Ordered by the load that each would have with one more shard.
    order: BTreeSet<(u64, ExecutorId)>,
    /// Which of them have refused a shard, and at which epoch.
    refusals: BTreeMap<ShardId, BTreeMap<ExecutorId, ShardEpoch>>,
}

impl Takers {
    fn of(state: &ClusterState, limits: &Limits, reports: &BTreeMap<ExecutorId, &HostReport>) -> Self {
        let mut takers = Self { loads: BTreeMap::new(), order: BTreeSet::new(), refusals: BTreeMap::new() };
        for (id, row) in state.executors() {
            let report = reports.get(&id);
            let unfit = report.is_some_and(|report| report.unfit.is_some()) && !planted::is(Bug::GivesToUnfit);
            if unfit || !row.takes_shards() || limits.keep_only.contains(&id) {
                continue;
            }
            takers.loads.insert(id, Load { shards: 0, weight: row.weight.get().into() });
            for (shard, refusal) in report.iter().flat_map(|report| &report.refusals) {
                takers.refusals.entry(*shard).or_default().insert(id, refusal.epoch);
            }
        }
        for (shard, row) in state.shards() {
            if let Some(owner) = row.state.owner().filter(|owner| !takers.has_refused(*owner, shard)) {
                takers.loads.entry(owner).and_modify(|load| load.shards += 1);
            }
        }
        takers.order = takers.loads.iter().map(|(id, load)| (load.after(1), *id)).collect();
        takers
    }

    fn has_refused(&self, id: ExecutorId, shard: ShardId) -> bool {
        self.refusals.get(&shard).is_some_and(|by| by.contains_key(&id))
    }

    fn lightest(&self, willing: impl Fn(ExecutorId) -> bool) -> Option<ExecutorId> {
        self.order.iter().map(|(_, id)| *id).find(|id| willing(*id))
    }

    /// The taker that refused `shard` longest ago. Each offer has a new epoch, so offers go round.
    fn next_in_turn(&self, shard: ShardId) -> Option<ExecutorId> {
        self.refusals.get(&shard)?.iter().min_by_key(|(_, epoch)| **epoch).map(|(id, _)| *id)
    }

    fn add(&mut self, id: ExecutorId, change: i64) {
        let load = self.loads.get_mut(&id).expect("only takers gain and give up shards");
        self.order.remove(&(load.after(1), id));
        load.shards = load.shards.saturating_add_signed(change);
        self.order.insert((load.after(1), id));
    }

    /// Releases for balance, ascending by shard. All are of shards that the same takers have refused: such shards are
    /// interchangeable, so the loads come out the same in whatever order they become free.
    fn balance(&mut self, movable: &[(ShardId, ExecutorId)], moves: u32) -> Vec<(ShardId, ExecutorId)> {
        let mut groups: BTreeMap<BTreeSet<ExecutorId>, BTreeMap<ExecutorId, Vec<ShardId>>> = BTreeMap::new();
        for (shard, owner) in movable {
            let by = self.refusals.get(shard).filter(|_| !planted::is(Bug::BalanceIgnoresRefusals));
            let refusers = by.into_iter().flat_map(BTreeMap::keys).copied().collect();
            groups.entry(refusers).or_default().entry(*owner).or_default().push(*shard);
        }
        for (refusers, mut owned) in groups {
            let mut releases: Vec<_> = (0..moves).map_while(|_| self.move_one(&mut owned, &refusers)).collect();
            if !releases.is_empty() {
                releases.sort_unstable();
                return releases;
            }
        }
        Vec::new()
    }

    /// Takes a shard from the heaviest of the owners, if the lightest taker that wants it is light enough.
    fn move_one(
        &mut self,
        owned: &mut BTreeMap<ExecutorId, Vec<ShardId>>,
        refusers: &BTreeSet<ExecutorId>,
    ) -> Option<(ShardId, ExecutorId)> {
        let to = self.lightest(|id| !refusers.contains(&id))?;
        let owners = owned.iter_mut().filter(|(_, shards)| !shards.is_empty());
        let (from, shards) = owners.max_by_key(|(id, _)| self.loads[*id].after(-1))?;
        if self.loads[from].after(-1) < self.loads[&to].after(1) {
            return None;
        }
        self.add(*from, -1);
        self.add(to, 1);
        shards.pop().map(|shard| (shard, *from))
    }
}
