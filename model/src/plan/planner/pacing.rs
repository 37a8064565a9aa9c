//! When a planned move begins: its target prepares the shard (P4), and it is released once the window has room (P2).

use super::{Departure, Input, Planner};
use crate::ids::{ExecutorId, ShardId};
use crate::plan::Reason;
use crate::plan::queue::{Intent, Stage};
use crate::plan::shares::Availability;
use crate::progress::Preparation;
use crate::report::span;
use crate::time::Tick;

/// After this many pauses of its target, a drain does not wait for it to prepare.
const PAUSES_BEFORE_COLD: u32 = 3;

impl Planner {
    /// How many more shards may be taken out of service in the whole cluster (R28).
    fn releases_left(&self, input: &Input<'_>) -> usize {
        let releasing = input.state.totals().releasing as usize + self.out.plan.releases.len();
        (self.rules.max_moves as usize).saturating_sub(self.departures.len().max(releasing))
    }

    /// How many more moves balancing may begin.
    pub(super) fn budget(&self, input: &Input<'_>) -> usize {
        self.releases_left(input).saturating_sub(self.queue.preparing.len())
    }

    /// How many more shards may be out of service on their way to `id`.
    fn window_room(&self, input: &Input<'_>, id: ExecutorId) -> usize {
        let released = self.shares.incoming(id).saturating_sub(self.queue.count_to(id));
        self.health.window_room(input, &self.loading, id).saturating_sub(released)
    }

    fn slots(input: &Input<'_>, id: ExecutorId) -> usize {
        input.hosts.progress(id).map_or(0, |progress| progress.preparations.slots as usize)
    }

    /// How many more moves to `id` could begin now.
    pub(super) fn room(&self, input: &Input<'_>, id: ExecutorId) -> usize {
        let queued = self.queue.count_to(id);
        match Self::slots(input, id) {
            0 => self.window_room(input, id).saturating_sub(queued),
            slots => slots.saturating_sub(queued),
        }
    }

    /// Judges a taker again, and sets its alarm. One that is held loses its queued moves.
    pub(super) fn update_availability(&mut self, input: &Input<'_>, id: ExecutorId) {
        if self.shares.availability(id).is_none_or(|it| it == Availability::Waiting) {
            return;
        }
        let (now, name) = (input.now, input.paced(id).map(|(_, name)| name));
        self.note_if_idle(id);
        let availability = if self.health.against_moves(input, &self.loading, id).is_some() {
            self.call_off_moves_to(id);
            Availability::Held
        } else if self.returning.contains(&id) || self.room(input, id) == 0 {
            Availability::Busy
        } else {
            Availability::Open
        };
        self.shares.set_availability(id, availability);
        let Some(name) = name else { return };
        let deadline = |(_, it): (_, Intent)| if let Stage::Preparing(until) = it.stage { Some(until) } else { None };
        let deadlines = self.queue.preparing_at(id).filter_map(deadline);
        let changes = self.health.changes_at(&self.loading, id, name).chain(deadlines);
        match changes.filter(|at| now < *at && *at < Tick::NEVER).min() {
            Some(at) => self.alarms.set(id, at),
            None => self.alarms.remove(&id),
        }
    }

    pub(super) fn call_off_moves_to(&mut self, id: ExecutorId) {
        let moves = Vec::from_iter(self.queue.waiting_for(id).chain(self.queue.preparing_at(id)));
        moves.iter().for_each(|(shard, _)| self.call_off(*shard));
        // The rest of an exchange would empty it.
        if moves.iter().any(|(_, intent)| intent.reason == Reason::Grouping) {
            self.call_off_all(|intent| intent.reason == Reason::Grouping);
        }
    }

    pub(super) fn is_prepared(&self, input: &Input<'_>, id: ExecutorId, shard: ShardId) -> bool {
        input.hosts.progress(id).is_some_and(|it| it.preparations.shards.get(&shard) == Some(&Preparation::Done))
    }

    /// Acts on the preparations at `id` that have failed or are out of time. Neither costs any service.
    pub(super) fn review_preparations(&mut self, input: &Input<'_>, id: ExecutorId) {
        let Some((progress, name)) = input.paced(id) else { return };
        let mut timed_out = None;
        for (shard, intent) in Vec::from_iter(self.queue.preparing_at(id)) {
            let is_over = matches!(intent.stage, Stage::Preparing(until) if until <= input.now);
            match progress.preparations.shards.get(&shard) {
                _ if progress.preparations.slots == 0 => {
                    self.queue.put(shard, Intent { stage: Stage::Planned, ..intent })
                }
                Some(Preparation::Failed(why)) => {
                    // The fault may be the shard's, so balancing tries the others first.
                    self.homes.note_grant(input.state.shard_count, shard, input.state.revision.next());
                    self.homes.forget(shard);
                    self.health.fail(input.now, (id, name), format!("shard {shard} could not be prepared: {why}"));
                }
                Some(Preparation::Done) => {}
                _ if !is_over => {}
                _ if self.shares.contains(intent.from) => timed_out = Some(shard),
                _ => {
                    self.queue.put(shard, Intent { stage: Stage::Late, ..intent });
                    self.out.advised.insert(id);
                }
            }
        }
        if let Some(shard) = timed_out {
            let within = span(crate::leader::millis(self.health.time_to_prepare(input, id)));
            self.health.fail(input.now, (id, name), format!("shard {shard} was not prepared within {within}"));
            self.health.note_timeout(name);
        }
    }

    /// Begins the queued moves whose turn it is.
    pub(super) fn start_moves(&mut self, input: &Input<'_>) {
        let mut after = None;
        while let Some(to) = self.queue.next_target(after) {
            after = Some(to);
            // Preparing costs no service, so it does not wait for the limit on moves.
            let prepares = || self.queue.waiting_for(to).next().is_some() && Self::slots(input, to) > 0;
            if self.releases_left(input) == 0 && !prepares() {
                continue;
            }
            if self.shares.may_gain(self.health.takers(input), to) {
                self.start_moves_to(input, to);
                self.update_availability(input, to);
            } else {
                self.call_off_moves_to(to);
            }
        }
    }

    fn start_moves_to(&mut self, input: &Input<'_>, to: ExecutorId) {
        let may_release = |planner: &Self| {
            planner.releases_left(input) > 0 && planner.window_room(input, to) > 0 && !planner.health.awaits_answer(to)
        };
        for (shard, intent) in Vec::from_iter(self.queue.preparing_at(to)) {
            if self.is_prepared(input, to, shard) && may_release(self) {
                self.release(shard, intent);
                self.health.move_began(input, to);
            }
        }
        let pauses = input.name(to).and_then(|name| self.health.failures().get(name)).map_or(0, |it| it.pauses);
        loop {
            let Some((shard, intent)) = self.queue.waiting_for(to).next() else { return };
            if self.is_ahead_in_exchange(intent) {
                return;
            }
            let gave_up =
                intent.stage == Stage::Late || (intent.reason == Reason::Drain && pauses >= PAUSES_BEFORE_COLD);
            if Self::slots(input, to) > 0 && !gave_up {
                if !self.make_slot(input, intent) {
                    return;
                }
                let until = input.now.plus(self.health.time_to_prepare(input, to));
                self.queue.put(shard, Intent { stage: Stage::Preparing(until), ..intent });
                self.out.advised.insert(to);
            } else if may_release(self) {
                self.release(shard, intent);
                self.health.move_began(input, to);
            } else {
                return;
            }
        }
    }

    /// Whether the target of `intent` can begin to prepare. An urgent move takes the slot of one for balance.
    /// C6: all shards of a drain will come, so those that are prepared and wait for the window leave their slots to the next.
    fn make_slot(&mut self, input: &Input<'_>, Intent { to, reason, .. }: Intent) -> bool {
        let has_slot = |(shard, _): &(ShardId, Intent)| reason != Reason::Drain || !self.is_prepared(input, to, *shard);
        let is_full = self.queue.preparing_at(to).filter(has_slot).count() >= Self::slots(input, to);
        if reason.is_balancing() {
            return !is_full && self.budget(input) > 0;
        }
        let yields = |(shard, it): &(ShardId, Intent)| it.reason.is_balancing() && !self.is_prepared(input, to, *shard);
        let yielding = self.queue.preparing_at(to).find(yields).filter(|_| is_full);
        if let Some((shard, _)) = yielding {
            self.call_off(shard);
        }
        !is_full || yielding.is_some()
    }

    /// The first commit of a hand-over (R25). The shard stays counted at its target.
    pub(super) fn release(&mut self, shard: ShardId, Intent { from, to, reason, stage }: Intent) {
        let prepared = matches!(stage, Stage::Preparing(_));
        // A new leader can hear of a preparation before it hears that the owner stops.
        let reason = if reason == Reason::Count && !self.shares.contains(from) { Reason::Drain } else { reason };
        self.queue.remove(shard);
        self.targets.insert(shard, to);
        self.prepared.extend(prepared.then_some((to, shard)));
        self.departures.insert(shard, Departure { from, reason, late: stage == Stage::Late });
        self.out.plan.releases.push((shard, from));
    }
}
