//! Decides when a planned move begins, so that few shards are out of service at a time.
//!
//! If the target can *prepare* shards, it first loads the shard read-only while the owner still serves it. It can
//! prepare only a limited number of shards at a time, one in each of its *slots*. The owner then releases the shard,
//! once two limits allow it. The target's *window* limits how many shards may be out of service on their way to that
//! target. `max_moves` is the same kind of limit for the whole cluster.

use super::{Departure, Input, Planner};
use crate::ids::{ExecutorId, ShardId};
use crate::plan::Reason;
use crate::plan::queue::{Intent, Stage};
use crate::plan::shares::Availability;
use crate::progress::Preparation;
use crate::report::span;
use crate::time::Tick;

/// If failures have paused the moves to a target this many times, drains to that target skip preparing. Their shards
/// move *cold*: the target starts to load them only after the hand-over.
const PAUSES_BEFORE_COLD: u32 = 3;

impl Planner {
    /// How many more shards may be taken out of service in the whole cluster.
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

    /// How many shards `id` can prepare at a time.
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

    /// Works out again whether the taker `id` can be given shards, and when that may next change.
    pub(super) fn update_availability(&mut self, input: &Input<'_>, id: ExecutorId) {
        if self.shares.availability(id).is_none_or(|it| it == Availability::Waiting) {
            return;
        }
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

        self.update_alarm(input, id);
    }

    /// Sets the alarm of `id` to when an objection to it next changes, or a preparation runs out of time.
    fn update_alarm(&mut self, input: &Input<'_>, id: ExecutorId) {
        let Some((_, name)) = input.paced(id) else { return };
        let deadlines = self.queue.preparing_at(id).filter_map(|(_, intent)| match intent.stage {
            Stage::Preparing(until) => Some(until),
            Stage::Planned | Stage::Late => None,
        });
        let changes = self.health.changes_at(&self.loading, id, name).chain(deadlines);
        match changes.filter(|at| input.now < *at && *at < Tick::NEVER).min() {
            Some(at) => self.alarms.set(id, at),
            None => self.alarms.remove(&id),
        }
    }

    pub(super) fn call_off_moves_to(&mut self, id: ExecutorId) {
        let moves = Vec::from_iter(self.queue.waiting_for(id).chain(self.queue.preparing_at(id)));
        for (shard, _) in &moves {
            self.call_off(*shard);
        }

        // If `id` was part of an exchange that groups partitions, the remaining moves would take shards from it and
        // give it none. So the whole exchange is called off.
        if moves.iter().any(|(_, intent)| intent.reason == Reason::Grouping) {
            self.call_off_all(|intent| intent.reason == Reason::Grouping);
        }
    }

    pub(super) fn is_prepared(&self, input: &Input<'_>, id: ExecutorId, shard: ShardId) -> bool {
        input.hosts.progress(id).is_some_and(|it| it.preparations.shards.get(&shard) == Some(&Preparation::Done))
    }

    /// Acts on the preparations at `id` that have failed or are out of time. Their shards are still served meanwhile.
    pub(super) fn review_preparations(&mut self, input: &Input<'_>, id: ExecutorId) {
        let Some((progress, name)) = input.paced(id) else { return };
        let mut timed_out = None;
        for (shard, intent) in Vec::from_iter(self.queue.preparing_at(id)) {
            if progress.preparations.slots == 0 {
                // The host no longer prepares.
                self.queue.put(shard, Intent { stage: Stage::Planned, ..intent });
                continue;
            }

            let is_overdue = matches!(intent.stage, Stage::Preparing(until) if until <= input.now);
            match progress.preparations.shards.get(&shard) {
                Some(Preparation::Failed(why)) => {
                    // The fault may be the shard's. Marking it as newly granted makes balancing try the other shards
                    // first.
                    self.homes.note_grant(input.state.shard_count, shard, input.state.revision.next());
                    self.homes.forget(shard);
                    self.health.fail(input.now, id, name, format!("shard {shard} could not be prepared: {why}"));
                }
                Some(Preparation::Running) | None if is_overdue => {
                    if self.shares.contains(intent.from) {
                        // The owner can keep the shard, so the move fails.
                        timed_out = Some(shard);
                    } else {
                        // The owner is leaving, so the shard moves unprepared.
                        self.queue.put(shard, Intent { stage: Stage::Late, ..intent });
                        self.out.advised.insert(id);
                    }
                }
                Some(Preparation::Running | Preparation::Done) | None => {}
            }
        }

        if let Some(shard) = timed_out {
            let within = span(crate::leader::millis(self.health.time_to_prepare(input, id)));
            self.health.fail(input.now, id, name, format!("shard {shard} was not prepared within {within}"));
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

        // Release the shards that the target has prepared.
        for (shard, intent) in Vec::from_iter(self.queue.preparing_at(to)) {
            if self.is_prepared(input, to, shard) && may_release(self) {
                self.release(shard, intent);
                self.health.move_began(input, to);
            }
        }

        // Begin the waiting moves, the most urgent first, until one has no room.
        let pauses = input.name(to).and_then(|name| self.health.failures().get(name)).map_or(0, |it| it.pauses);
        loop {
            let Some((shard, intent)) = self.queue.waiting_for(to).next() else { return };
            if self.is_ahead_in_exchange(intent) {
                return;
            }

            let moves_unprepared =
                intent.stage == Stage::Late || (intent.reason == Reason::Drain && pauses >= PAUSES_BEFORE_COLD);
            if Self::slots(input, to) > 0 && !moves_unprepared {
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

    /// Finds a slot in which the target of `intent` can prepare its shard, and returns whether there is one.
    fn make_slot(&mut self, input: &Input<'_>, intent: Intent) -> bool {
        let Intent { to, reason, .. } = intent;

        // A drain prepares as many shards as it can in advance. So when a drain needs a slot, shards that are already
        // prepared do not count as using one (C6).
        let uses_slot =
            |(shard, _): &(ShardId, Intent)| reason != Reason::Drain || !self.is_prepared(input, to, *shard);
        let is_full = self.queue.preparing_at(to).filter(uses_slot).count() >= Self::slots(input, to);
        if reason.is_balancing() {
            return !is_full && self.budget(input) > 0;
        }
        if !is_full {
            return true;
        }

        // An urgent move takes the slot of a move for balance that is not prepared yet.
        let yields = |(shard, it): &(ShardId, Intent)| it.reason.is_balancing() && !self.is_prepared(input, to, *shard);
        let yielding = self.queue.preparing_at(to).find(yields);
        let Some((shard, _)) = yielding else { return false };
        self.call_off(shard);
        true
    }

    /// Adds the release of `shard` to the plan, which begins its hand-over. The shard stays counted at its target.
    pub(super) fn release(&mut self, shard: ShardId, intent: Intent) {
        let Intent { from, to, reason, stage } = intent;
        // A new leader can hear of a preparation before it hears that the owner stops, and then mistakes a drain for
        // balancing.
        let reason = if reason == Reason::Count && !self.shares.contains(from) { Reason::Drain } else { reason };

        self.queue.remove(shard);
        self.targets.insert(shard, to);
        if matches!(stage, Stage::Preparing(_)) {
            self.prepared.insert((to, shard));
        }
        self.departures.insert(shard, Departure { from, reason, late: stage == Stage::Late });
        self.out.plan.releases.push((shard, from));
    }
}
