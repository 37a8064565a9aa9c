//! The start of a plan: reading again the shards and executors that have changed.

use super::{Input, Planner, Refused, is_movable};
use crate::backoff::doubled;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::queue::Stage;
use crate::plan::{By, Reason};
use crate::state::ShardState;
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest that a refusal holds back a move (P3).
const LONGEST_REFUSAL: Duration = Duration::from_secs(3600);

impl Planner {
    /// Returns the executors that were read.
    pub(super) fn catch_up(&mut self, input: &Input<'_>) -> BTreeSet<ExecutorId> {
        self.windows.forget_old(input.now);
        self.homes.forget_old(input.now);
        self.wishes.forget_old(input.now);
        for shard in std::mem::take(&mut self.changed_shards) {
            self.read_shard(input, shard);
        }
        let exhausted = u32::try_from(self.exhausted.len()).expect("at most 65,536 shards");
        self.shares.pool = input.state.shard_count.get() - exhausted;
        self.changed_executors.extend(self.alarms.due(input.now));
        let mut read = std::mem::take(&mut self.changed_executors);
        let woken: Vec<_> = read.iter().copied().filter(|id| self.shares.is_waiting(*id)).collect();
        let takers_changed = read.iter().fold(false, |changed, id| self.read_executor(input, *id) | changed)
            || woken.into_iter().any(|id| self.was_passed_over(input, id));
        if takers_changed {
            self.reconsider_queue();
        }
        for (shard, to) in self.targets.clone() {
            if !self.shares.may_gain(input.hosts, to) || (takers_changed && self.is_interchangeable(shard, to)) {
                self.drop_target(shard);
                self.changed_executors.insert(to);
            }
        }
        // Those whose moves were called off have room again.
        for id in std::mem::take(&mut self.changed_executors) {
            self.update_availability(input, id);
            read.insert(id);
        }
        read
    }

    /// Whether moves were planned without `id`, which has too few shards and can gain some again. Such moves need new targets.
    /// Otherwise a target would gain one shard and then give `id` another (L3).
    fn was_passed_over(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let under_way = !self.targets.is_empty() || self.queue.len() > 0;
        let load = self.shares.load_of(input.hosts, id).filter(|_| under_way && input.hosts.may_gain(id));
        load.is_some_and(|to| self.shares.giver(input.hosts, to, |_| true).is_some())
    }

    fn read_shard(&mut self, input: &Input<'_>, shard: ShardId) {
        let row = input.row(shard);
        let owner = row.state.owner();
        if row.state == ShardState::Unassigned && !is_movable(row) {
            self.exhausted.insert(shard);
        }
        if let Some(intent) = self.queue.get(shard).filter(|intent| owner != Some(intent.from)) {
            self.call_off(shard);
            if owner.is_none() && self.is_prepared(input, intent.to, shard) && self.shares.contains(intent.to) {
                self.aim_at_prepared(shard, intent.to);
            }
        }
        let was_not_released = owner.is_some() && self.departures.get(&shard).is_some_and(|it| owner == Some(it.from));
        // An older host never says that it serves, so a move to it ends with the grant that this plan makes.
        let arrives = input.is_free(shard) && self.targets.get(&shard).is_some_and(|to| input.paced(*to).is_none());
        if was_not_released || arrives {
            self.departures.remove(&shard);
        }
        if owner.is_some() || !is_movable(row) {
            self.changed_executors.extend(self.targets.get(&shard));
            self.drop_target(shard);
            self.homeless.remove(&shard);
        } else if !self.targets.contains_key(&shard) {
            self.homeless.insert(shard);
        }
    }

    /// The shares are others now. Moves that have cost nothing yet are planned again, and a drain that has ended is over.
    fn reconsider_queue(&mut self) {
        let stays: BTreeSet<_> =
            self.queue.iter().map(|(_, it)| it.from).filter(|id| self.shares.contains(*id)).collect();
        self.call_off_all(|intent| match intent.reason {
            Reason::Drain => intent.stage == Stage::Planned || stays.contains(&intent.from),
            Reason::Count | Reason::Load => intent.stage == Stage::Planned,
            Reason::Moved | Reason::Pinned | Reason::Home => false,
        });
    }

    /// Whether another target would do as well for a shard that has no owner.
    fn is_interchangeable(&self, shard: ShardId, to: ExecutorId) -> bool {
        let reason = self.departures.get(&shard).map(|departure| departure.reason);
        !self.prepared.contains(&(to, shard)) && matches!(reason, None | Some(Reason::Drain | Reason::Count))
    }

    /// Returns whether it has become a taker, has ceased to be one, or refuses other shards.
    pub(super) fn read_executor(&mut self, input: &Input<'_>, id: ExecutorId) -> bool {
        let Input { state, hosts, .. } = *input;
        let (was_taker, refused_before) = (self.shares.contains(id), self.take_refusals(id));
        let (row, report) = (state.executor(id), hosts.report(id));
        let unfit = report.is_some_and(|report| report.unfit.is_some());
        let leaves = unfit || hosts.is_gone(id) || hosts.progress(id).is_some_and(|it| it.stopping);
        let Some(row) = row.filter(|row| row.takes_shards() && !leaves) else {
            self.restricted.extend(row.map(|_| (id, Vec::new())));
            self.forget_taker(input, id);
            return was_taker;
        };
        let refused = self.read_refusals(input, id, &refused_before);
        // An offer to a host that refuses the shard counts as load only once it is accepted.
        let owned = &state.held_by(id).owned;
        let offers = refused.iter().filter(|shard| owned.contains(**shard) && self.refuses(input.now, id, **shard));
        let kept = (owned.len() - offers.count()).saturating_sub(self.queue.count_from(id));
        self.shares.set(id, row.weight.get(), u32::try_from(kept).expect("at most 65,536 shards"));
        let changed = !was_taker || !refused_before.keys().eq(&refused);
        if unfit || !refused.is_empty() {
            self.restricted.insert(id, refused);
        }
        if self.homes.awaits(&row.name) {
            self.returning.insert(id);
        } else if !was_taker && owned.is_empty() && self.rules.by == By::Load {
            self.newcomers.insert(id);
        }
        self.review_preparations(input, id);
        self.update_availability(input, id);
        changed
    }

    fn forget_taker(&mut self, input: &Input<'_>, id: ExecutorId) {
        self.call_off_moves_to(id);
        self.shares.remove(id);
        self.windows.reset(id);
        self.alarms.remove(&id);
        self.returning.remove(&id);
        self.newcomers.remove(&id);
        if input.state.executor(id).is_none() {
            self.unsettled.remove(&id);
        }
    }

    /// Removes and returns what is noted of the refusals of `id`.
    fn take_refusals(&mut self, id: ExecutorId) -> BTreeMap<ShardId, Refused> {
        let take = |shard| {
            let by = self.refusals.get_mut(&shard)?;
            let refused = by.remove(&id)?;
            if by.is_empty() {
                self.refusals.remove(&shard);
            }
            Some((shard, refused))
        };
        self.restricted.remove(&id).unwrap_or_default().into_iter().filter_map(take).collect()
    }

    /// Notes the refusals that `id` reports. A new one expires after two leases, and each repeat after twice as long (P3).
    /// Those of an older host never expire, because no window would protect the shards that it is tried with.
    fn read_refusals(
        &mut self,
        input: &Input<'_>,
        id: ExecutorId,
        before: &BTreeMap<ShardId, Refused>,
    ) -> Vec<ShardId> {
        let mut shards = Vec::new();
        for (&shard, refusal) in input.hosts.report(id).iter().flat_map(|report| &report.refusals) {
            let (earlier, paced) = (before.get(&shard).copied(), input.paced(id));
            let refused = earlier.filter(|it| it.epoch == refusal.epoch).unwrap_or_else(|| {
                let repeats = earlier.map_or(0, |it| it.repeats.saturating_add(1));
                let lasts = doubled(self.rules.lease * 2, repeats, LONGEST_REFUSAL.max(self.rules.lease * 2));
                Refused { epoch: refusal.epoch, until: paced.map_or(Tick::NEVER, |_| input.now.plus(lasts)), repeats }
            });
            let offered =
                input.state.shard(shard).is_some_and(|it| it.epoch == refusal.epoch && it.state.owner() == Some(id));
            if let Some((_, name)) = paced.filter(|_| offered) {
                self.fail_load(input, (id, name), shard, &refusal.reason);
            }
            self.refusals.entry(shard).or_default().insert(id, refused);
            shards.push(shard);
        }
        shards
    }
}
