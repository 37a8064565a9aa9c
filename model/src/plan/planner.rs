//! The planner: it keeps counts between plans, and reads again only what a commit or a report has changed.
//!
//! A move has a target, and counts there from the moment that it is planned. Targets are advice: they grant nothing and are
//! not stored. They are chosen anew when the takers change, and by a new leader.

use super::shares::Shares;
use super::{Hosts, Plan};
use crate::command::Changes;
use crate::ids::{ExecutorId, ShardEpoch, ShardId};
use crate::state::{ClusterState, Shard, ShardState};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::hash::{Hash, Hasher};

/// A plan, and the shards for which it found nobody.
#[derive(Debug)]
pub(crate) struct Placement {
    pub plan: Plan,
    /// Unassigned shards that every taker has refused, each with the taker whose turn it is to try again.
    pub refused: Vec<(ShardId, ExecutorId)>,
}

/// One shard that a plan takes from its owner.
#[derive(Debug, Clone, Copy)]
struct Move {
    shard: ShardId,
    from: ExecutorId,
    /// `None` if nobody would take it now.
    to: Option<ExecutorId>,
}

/// See the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Planner {
    shares: Shares,
    /// The executors that take no shards or refuse some, each with the shards that it has refused as a taker.
    restricted: BTreeMap<ExecutorId, Vec<ShardId>>,
    /// Which takers have refused a shard, and at which epoch.
    refusals: BTreeMap<ShardId, BTreeMap<ExecutorId, ShardEpoch>>,
    /// Shards without an owner, and where each is to go.
    targets: BTreeMap<ShardId, ExecutorId>,
    /// Shards with neither an owner nor a target.
    homeless: BTreeSet<ShardId>,
    /// Unassigned shards whose epochs are exhausted. They are in nobody's share.
    exhausted: BTreeSet<ShardId>,
    /// What the next plan must read again.
    changed_executors: BTreeSet<ExecutorId>,
    changed_shards: BTreeSet<ShardId>,
}

/// The rest follows from the state and the reports, so the model checker need not tell states apart by it.
impl Hash for Planner {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.targets.hash(state);
        self.shares.waiting().map(|id| (id, self.changed_executors.contains(&id))).collect::<BTreeSet<_>>().hash(state);
    }
}

/// Whether a shard can have another owner.
fn is_movable(row: &Shard) -> bool {
    row.epoch < ShardEpoch::MAX
}

impl Planner {
    pub fn new(state: &ClusterState) -> Self {
        Self {
            changed_executors: state.executors().map(|(id, _)| id).collect(),
            changed_shards: state.shards().filter(|(_, row)| row.state.owner().is_none()).map(|it| it.0).collect(),
            ..Self::default()
        }
    }

    /// Notes what a write changes.
    pub fn observe(&mut self, changes: &Changes) {
        let owners = changes.moves.iter().flat_map(|step| [step.from, step.to]).filter_map(|row| row.state.owner());
        self.changed_executors.extend(owners.chain(changes.executors.keys().chain(&changes.removed).copied()));
        self.changed_shards.extend(changes.shards.keys());
    }

    /// Notes that [`Hosts`] says something else about `id`.
    pub fn touch(&mut self, id: ExecutorId) {
        self.changed_executors.insert(id);
    }

    /// `id` may be able to gain shards again. Returns whether a plan has passed it over, so that another is due.
    pub fn wake(&mut self, id: ExecutorId) -> bool {
        let waits = self.shares.is_waiting(id);
        self.changed_executors.extend(waits.then_some(id));
        waits
    }

    pub fn wake_all(&mut self) {
        self.changed_executors.extend(self.shares.waiting());
    }

    /// Plans for `state`. At most `max_moves` shards that can be served are on their way at a time (R28).
    pub fn plan(&mut self, state: &ClusterState, hosts: &impl Hosts, max_moves: u32) -> Placement {
        self.catch_up(state, hosts);
        let mut releases = self.unservable(state, hosts);
        self.homeless.extend(releases.iter().map(|(shard, _)| shard));
        self.place_homeless(state, hosts);
        let budget = max_moves.saturating_sub(state.totals().releasing) as usize;
        let mut moves = self.drain(state, hosts, budget);
        moves.extend(self.balance(state, hosts, budget - moves.len()));
        self.aim(moves.iter().filter_map(|it| Some((it.shard, it.to?))).collect());
        releases.extend(moves.iter().map(|it| (it.shard, it.from)));
        releases.sort_unstable();
        // The write may fail.
        self.changed_shards.extend(releases.iter().map(|(shard, _)| shard));
        self.changed_executors.extend(releases.iter().map(|(_, from)| from));

        let is_free = |shard: &ShardId| state.shard(*shard).is_some_and(|row| row.state == ShardState::Unassigned);
        let grants = self.targets.iter().filter(|(shard, _)| is_free(shard)).map(|(shard, to)| (*shard, *to)).collect();
        let refused = self.refusals.iter().filter(|(shard, _)| self.homeless.contains(shard) && is_free(shard));
        // Each offer has a new epoch, so offers go round.
        let refused = refused.filter_map(|(shard, by)| {
            Some((*shard, *by.iter().filter(|(id, _)| hosts.may_gain(**id)).min_by_key(|(_, epoch)| **epoch)?.0))
        });
        Placement { plan: Plan { revision: state.revision, releases, grants }, refused: refused.collect() }
    }

    fn catch_up(&mut self, state: &ClusterState, hosts: &impl Hosts) {
        for shard in std::mem::take(&mut self.changed_shards) {
            let row = state.shard(shard).expect("a changed shard exists");
            if row.state == ShardState::Unassigned && !is_movable(row) {
                self.exhausted.insert(shard);
            }
            if row.state.owner().is_some() || !is_movable(row) {
                self.drop_target(shard);
                self.homeless.remove(&shard);
            } else if !self.targets.contains_key(&shard) {
                self.homeless.insert(shard);
            }
        }
        self.shares.pool =
            state.shard_count.get() - u32::try_from(self.exhausted.len()).expect("at most 65,536 shards");
        let mut takers_changed = false;
        for id in std::mem::take(&mut self.changed_executors) {
            takers_changed |= self.read_executor(state, hosts, id);
        }
        for (shard, to) in self.targets.clone() {
            if takers_changed || !self.shares.may_gain(hosts, to) {
                self.drop_target(shard);
            }
        }
    }

    fn drop_target(&mut self, shard: ShardId) {
        if let Some(to) = self.targets.remove(&shard) {
            self.shares.add_incoming(to, -1);
            self.homeless.insert(shard);
        }
    }

    /// Returns whether it has become a taker, has ceased to be one, or refuses other shards.
    fn read_executor(&mut self, state: &ClusterState, hosts: &impl Hosts, id: ExecutorId) -> bool {
        let before = (self.shares.contains(id), self.restricted.remove(&id).unwrap_or_default());
        for shard in &before.1 {
            if self.refusals.get_mut(shard).is_some_and(|by| by.remove(&id).is_some() && by.is_empty()) {
                self.refusals.remove(shard);
            }
        }
        let (row, report) = (state.executor(id), hosts.report(id));
        let unfit = report.is_some_and(|report| report.unfit.is_some());
        let Some(row) = row.filter(|row| row.takes_shards() && !hosts.is_gone(id) && !unfit) else {
            self.restricted.extend(row.map(|_| (id, Vec::new())));
            return self.shares.remove(id).is_some();
        };
        let mut refused = Vec::new();
        for (shard, refusal) in report.iter().flat_map(|report| &report.refusals) {
            self.refusals.entry(*shard).or_default().insert(id, refusal.epoch);
            refused.push(*shard);
        }
        // An offer counts as load only once it is accepted.
        let owned = &state.held_by(id).owned;
        let accepted = owned.len() - refused.iter().filter(|shard| owned.contains(**shard)).count();
        self.shares.set(id, row.weight.get(), u32::try_from(accepted).expect("at most 65,536 shards"));
        let changed = !before.0 || before.1 != refused;
        if unfit || !refused.is_empty() {
            self.restricted.insert(id, refused);
        }
        changed
    }

    fn has_refused(&self, id: ExecutorId, shard: ShardId) -> bool {
        self.refusals.get(&shard).is_some_and(|by| by.contains_key(&id))
    }

    /// The taker that needs `shard` most, of those that have not refused it. The shard counts there from now on.
    fn choose_target(&mut self, hosts: &impl Hosts, shard: ShardId) -> Option<ExecutorId> {
        let refusers = self.refusals.get(&shard);
        let to = self.shares.receiver(hosts, |id| refusers.is_none_or(|by| !by.contains_key(&id)))?.id;
        self.shares.add_incoming(to, 1);
        Some(to)
    }

    fn has_receiver(&mut self, hosts: &impl Hosts) -> bool {
        self.shares.receiver(hosts, |_| true).is_some()
    }

    /// Notes targets that are counted already. Shards that nobody has refused are interchangeable, and are dealt out in
    /// ranges, which logs and the history write briefly.
    fn aim(&mut self, chosen: Vec<(ShardId, ExecutorId)>) {
        let (fixed, free): (Vec<_>, Vec<_>) = chosen.into_iter().partition(|it| self.refusals.contains_key(&it.0));
        let (mut shards, mut targets): (Vec<_>, Vec<_>) = free.into_iter().unzip();
        shards.sort_unstable();
        targets.sort_unstable();
        for (shard, to) in shards.into_iter().zip(targets).chain(fixed) {
            self.homeless.remove(&shard);
            self.targets.insert(shard, to);
        }
    }

    /// The shards that their owners cannot serve. The limit on moves protects shards that are served, so it does not apply.
    fn unservable(&mut self, state: &ClusterState, hosts: &impl Hosts) -> Vec<(ShardId, ExecutorId)> {
        let (mut releases, can_move) = (Vec::new(), !self.restricted.is_empty() && self.has_receiver(hosts));
        for &id in self.restricted.keys() {
            let (report, gone) = (hosts.report(id), can_move && hosts.is_gone(id));
            if !gone && report.is_none_or(|report| report.is_clear()) {
                continue;
            }
            let is_lost = |shard: &ShardId| {
                let row = state.shard(*shard).expect("an indexed shard exists");
                is_movable(row) && (gone || report.is_some_and(|report| report.rules_out(*shard, row.epoch)))
            };
            releases.extend(state.held_by(id).owned.iter().filter(is_lost).map(|shard| (shard, id)));
        }
        releases
    }

    /// Unassigned shards choose first: they are granted now, the others only once they are released.
    fn place_homeless(&mut self, state: &ClusterState, hosts: &impl Hosts) {
        if self.homeless.is_empty() || !self.has_receiver(hosts) {
            return;
        }
        let is_free = |shard: &ShardId| state.shard(*shard).is_some_and(|row| row.state == ShardState::Unassigned);
        let (free, held): (Vec<_>, Vec<_>) = self.homeless.iter().copied().partition(is_free);
        for mut shards in [free, held] {
            // Those that some takers refuse have fewer places to go.
            shards.sort_by_key(|shard| !self.refusals.contains_key(shard));
            let chosen =
                shards.into_iter().filter_map(|shard| Some((shard, self.choose_target(hosts, shard)?))).collect();
            self.aim(chosen);
        }
    }

    /// The shards of `id` above `after` that it serves and that no plan has taken.
    fn movable<'a>(
        &'a self,
        state: &'a ClusterState,
        id: ExecutorId,
        after: Option<ShardId>,
    ) -> impl Iterator<Item = ShardId> {
        state.held_by(id).owned.above(after).filter(move |shard| {
            let taken = self.targets.contains_key(shard) || self.homeless.contains(shard);
            !taken && !self.has_refused(id, *shard) && state.shard(*shard).is_some_and(is_movable)
        })
    }

    /// Takes shards from those that leave, each from whoever has most left.
    fn drain(&mut self, state: &ClusterState, hosts: &impl Hosts, budget: usize) -> Vec<Move> {
        let leavers = self.restricted.keys().filter(|id| !self.shares.contains(**id));
        let mut leavers: BinaryHeap<_> = leavers.map(|id| (state.held_by(*id).owned.len(), *id, None)).collect();
        let mut moves = Vec::new();
        while moves.len() < budget
            && let Some((left @ 1.., from, after)) = leavers.pop()
            && self.has_receiver(hosts)
        {
            let Some(shard) = self.movable(state, from, after).next() else { continue };
            moves.push(Move { shard, from, to: self.choose_target(hosts, shard) });
            leavers.push((left - 1, from, Some(shard)));
        }
        moves
    }

    /// Moves shards between takers for as long as that makes their counts more even.
    fn balance(&mut self, state: &ClusterState, hosts: &impl Hosts, budget: usize) -> Vec<Move> {
        let (mut moves, mut taken) = (Vec::new(), BTreeSet::new());
        // For each giver, the shard up to which it has nothing left. And the receivers that refuse all that they could get.
        let (mut given_up_to, mut passed_over) = (BTreeMap::new(), BTreeSet::new());
        while moves.len() < budget
            && let Some(to) = self.shares.receiver(hosts, |id| !passed_over.contains(&id))
        {
            let refuses = self.restricted.contains_key(&to.id);
            let mut shares = std::mem::take(&mut self.shares);
            let shard_of = |from| {
                let mut shards = self.movable(state, from, given_up_to.get(&from).copied());
                shards.find(|shard| !(taken.contains(shard) || (refuses && self.has_refused(to.id, *shard))))
            };
            let found =
                shares.giver(hosts, to, |from| shard_of(from).is_some()).and_then(|it| Some((shard_of(it)?, it)));
            self.shares = shares;
            let Some((shard, from)) = found else {
                if !refuses {
                    break;
                }
                passed_over.insert(to.id);
                continue;
            };
            if !refuses {
                given_up_to.insert(from, shard);
            }
            taken.insert(shard);
            self.shares.release_one(from);
            self.shares.add_incoming(to.id, 1);
            moves.push(Move { shard, from, to: Some(to.id) });
        }
        moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, Draft, Outcome};
    use crate::host_report::HostReport;
    use crate::message::Weight;
    use crate::state::Executor;
    use crate::{Address, ClusterName, ExecutorName, LeaseKeyHash, ShardCount, Ttl};
    use std::cell::Cell;

    /// Healthy hosts that count how often the planner asks about one.
    #[derive(Default)]
    struct Counted(Cell<u32>);

    impl Hosts for Counted {
        fn may_gain(&self, _: ExecutorId) -> bool {
            self.0.update(|asked| asked + 1);
            true
        }

        fn report(&self, _: ExecutorId) -> Option<&HostReport> {
            self.0.update(|asked| asked + 1);
            None
        }

        fn is_gone(&self, _: ExecutorId) -> bool {
            false
        }

        fn all_reported(&self) -> bool {
            true
        }
    }

    fn register(number: u32) -> Command {
        let executor = Executor {
            name: ExecutorName::new(format!("host-{number}")).unwrap(),
            address: Address::new("localhost:1").unwrap(),
            zone: None,
            weight: Weight::new(100).unwrap(),
            lease_length: Ttl::from_ms(60_000).unwrap(),
            key_hash: LeaseKeyHash([0; 32]),
            draining: false,
            superseded: false,
            registered_at_ms: 0,
        };
        Command::Register { id: ExecutorId::from_u128(number.into()), executor, replaces: None }
    }

    fn commit(state: &mut ClusterState, planner: &mut Planner, commands: impl IntoIterator<Item = Command>) {
        let mut draft = Draft::on(state);
        for command in commands {
            assert_eq!(draft.apply(&command), Ok(Outcome::Changed));
        }
        let (next, changes) = draft.finish();
        planner.observe(&changes);
        *state = next;
    }

    /// How often the plan after one host has left asks about a host, in a cluster of `hosts` with six shards each.
    fn questions_after_a_leave(hosts: u32) -> u32 {
        let mut state = ClusterState::empty(ClusterName::new("test").unwrap(), ShardCount::new(hosts * 6).unwrap());
        let mut planner = Planner::new(&state);
        commit(&mut state, &mut planner, (1..=hosts).map(register));
        let first = planner.plan(&state, &Counted::default(), 64).plan;
        commit(&mut state, &mut planner, [Command::Plan(first)]);
        assert!(planner.plan(&state, &Counted::default(), 64).plan.is_empty());

        commit(&mut state, &mut planner, [Command::Deregister(ExecutorId::from_u128(1))]);
        let counted = Counted::default();
        assert_eq!(planner.plan(&state, &counted, 64).plan.grants.len(), 6);
        counted.0.get()
    }

    #[test]
    fn a_plan_reads_what_changed_and_not_the_whole_cluster() {
        assert_eq!(questions_after_a_leave(1_000), questions_after_a_leave(100));
    }
}
