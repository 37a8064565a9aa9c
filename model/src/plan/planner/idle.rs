//! Work for hosts that load nothing: a suspect each, or shards that wait at a busy host.

use super::{Input, Planner};
use crate::health::Objection;
use crate::ids::{ExecutorId, ShardId};
use crate::plan::Reason;
use crate::plan::queue::{Intent, Stage};
use crate::plan::shares::Availability;
use std::cmp::Reverse;

impl Planner {
    /// Whether nothing loads at `id`, and no shard is out of service on its way there.
    fn is_idle(&self, id: ExecutorId) -> bool {
        self.loading.count(id) == 0 && self.shares.incoming(id) == self.queue.count_to(id)
    }

    /// The idle takers. The one with the fewest shards is last: it needs shards most, and its crash costs least.
    fn idle_takers(&mut self, input: &Input<'_>) -> Vec<ExecutorId> {
        let mut idle: Vec<_> = self.shares.weights().map(|(id, _)| id).filter(|id| self.is_idle(*id)).collect();
        idle.retain(|id| self.shares.may_gain(self.health.takers(input), *id));
        idle.sort_by_cached_key(|id| Reverse((input.state.held_by(*id).owned.len(), *id)));
        idle
    }

    /// Looking for idle hosts reads every taker. So it is done only if there is work, and one of them may have changed.
    pub(super) fn employ_idle(&mut self, input: &Input<'_>) {
        let waits = |shard: &ShardId| self.homeless.contains(shard) && input.is_free(*shard);
        let suspects: Vec<_> = self.health.suspects().iter().copied().filter(waits).collect();
        let relieves = self.backlogs.iter().next().is_some() && input.state.pause().is_none();
        if self.all_busy || (suspects.is_empty() && !relieves) {
            return;
        }
        let mut idle = self.idle_takers(input);
        self.place_suspects(input, suspects, &mut idle);
        self.all_busy = idle.is_empty();
        if relieves {
            self.relieve_backlogs(input, idle);
        }
    }

    pub(super) fn note_if_idle(&mut self, id: ExecutorId) {
        self.all_busy = self.all_busy && !self.is_idle(id);
    }

    /// C2: a host loads one suspect at a time. One that has ended a process alone goes where another crash would decide
    /// its case. Without such a host it is tried ever more rarely.
    fn place_suspects(&mut self, input: &Input<'_>, suspects: Vec<ShardId>, idle: &mut Vec<ExecutorId>) {
        let last_load = idle.iter().filter_map(|id| self.health.loaded_at(*id)).max();
        for shard in suspects {
            let Some(crashes) = self.health.crashes(shard).filter(|_| !idle.is_empty()).cloned() else { return };
            let is_other = |id: &ExecutorId| input.name(*id) != crashes.victim.as_ref();
            let decides = |id: &ExecutorId| is_other(id) && self.health.loaded_at(*id) >= Some(crashes.first_at);
            let deciding = (last_load >= Some(crashes.first_at)).then(|| idle.iter().rposition(decides)).flatten();
            let at = match deciding {
                _ if !crashes.alone => idle.len() - 1,
                Some(at) => at,
                None if self.health.take_offer(input.now, shard) => idle.iter().rposition(is_other).unwrap_or(0),
                None => continue,
            };
            let to = idle.remove(at);
            self.call_off_moves_to(to);
            self.homeless.remove(&shard);
            self.targets.insert(shard, to);
            self.shares.add_incoming(to, 1);
            self.shares.set_availability(to, Availability::Held);
        }
    }

    /// C5: gives each idle host a batch of the shards that wait at a busy one. Windows protect shards that are served, so
    /// they do not apply.
    fn relieve_backlogs(&mut self, input: &Input<'_>, mut idle: Vec<ExecutorId>) {
        idle.retain(|id| match self.health.against_moves(input, &self.loading, *id) {
            // A host that has crashed is needed most just then. One that refuses would only send the shards back.
            Some(Objection::Paused(..) | Objection::WindowFull) => !self.restricted.contains(id),
            objection => objection.is_none(),
        });
        let mut busy: Vec<_> = self.backlogs.iter().collect();
        busy.sort_by_cached_key(|(id, batch)| Reverse(self.loading.count(*id) / batch));
        for (from, batch) in busy {
            if idle.is_empty() {
                return;
            }
            let mut waiting = self.waiting_at(input, from, batch.div_ceil(2));
            while !waiting.is_empty()
                && let Some(to) = idle.pop()
            {
                let Some((_, name)) = input.paced(to) else { continue };
                let takes =
                    |shard: &mut ShardId| !self.has_refused(to, *shard) && !self.health.has_failed(name, *shard);
                for shard in Vec::from_iter(waiting.extract_if(.., takes).take(batch)) {
                    self.count_move(from, to);
                    self.release(shard, Intent { from, to, reason: Reason::Waiting, stage: Stage::Planned });
                }
                self.update_availability(input, to);
            }
            if waiting.is_empty() {
                self.backlogs.dismiss(from);
            }
        }
    }

    /// The loads at `id` that may go elsewhere, the last in line first. The first `running` stay. So does one that came by
    /// a move, and so a load is broken off once at most.
    fn waiting_at(&self, input: &Input<'_>, id: ExecutorId, running: usize) -> Vec<ShardId> {
        let mut line: Vec<_> =
            self.loading.at(id).filter(|(_, it)| !it.lapsed).map(|(shard, it)| (it.since, shard)).collect();
        line.sort_unstable();
        let may_go = |shard: &ShardId| {
            self.is_at_rest(input, id, *shard)
                && !self.departures.contains_key(shard)
                && !self.is_held_by_operator(input, id, *shard)
        };
        line.into_iter().skip(running).rev().map(|(_, shard)| shard).filter(may_go).collect()
    }
}
