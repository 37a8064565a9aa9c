//! Gives work to *idle* hosts, which are those that load no shard.
//!
//! - A *suspect* is a shard that was loading during repeated crashes. Each is loaded alone on an idle host, so that
//!   another crash shows whether it is to blame.
//! - A host with a *backlog* loads its shards one after the other. Idle hosts take over some of those that still wait.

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

    /// Gives suspects and waiting shards to idle hosts.
    pub(super) fn employ_idle(&mut self, input: &Input<'_>) {
        let waits = |shard: &ShardId| self.homeless.contains(shard) && input.is_free(*shard);
        let suspects: Vec<_> = self.health.suspects().iter().copied().filter(waits).collect();
        let may_relieve = self.backlogs.iter().next().is_some() && input.state.pause().is_none();
        // Finding the idle hosts reads every taker, so it is skipped if there is no work or none can be idle.
        if self.all_busy || (suspects.is_empty() && !may_relieve) {
            return;
        }

        let mut idle = self.idle_takers(input);
        self.place_suspects(input, suspects, &mut idle);
        self.all_busy = idle.is_empty();
        if may_relieve {
            self.relieve_backlogs(input, idle);
        }
    }

    pub(super) fn note_if_idle(&mut self, id: ExecutorId) {
        self.all_busy = self.all_busy && !self.is_idle(id);
    }

    /// Gives each suspect to a different idle host, and removes that host from `idle` (C2).
    fn place_suspects(&mut self, input: &Input<'_>, suspects: Vec<ShardId>, idle: &mut Vec<ExecutorId>) {
        let last_load = idle.iter().filter_map(|id| self.health.loaded_at(*id)).max();
        for shard in suspects {
            if idle.is_empty() {
                return;
            }
            let Some(crashes) = self.health.crashes(shard).cloned() else { return };

            // Prefer a host whose crash would prove that the shard is at fault. It must differ from the shard's first
            // victim, and must have loaded another shard since the first crash.
            let is_other = |id: &ExecutorId| input.name(*id) != crashes.victim.as_ref();
            let can_decide = |id: &ExecutorId| is_other(id) && self.health.loaded_at(*id) >= Some(crashes.first_at);
            let deciding = if last_load >= Some(crashes.first_at) { idle.iter().rposition(can_decide) } else { None };

            let index = if !crashes.alone {
                // No process has crashed while it loaded only this shard, so any host will do.
                idle.len() - 1
            } else if let Some(index) = deciding {
                index
            } else if self.health.take_offer(input.now, shard) {
                // No idle host could give that proof, so the shard is tried again after growing pauses.
                idle.iter().rposition(is_other).unwrap_or(0)
            } else {
                continue;
            };

            let to = idle.remove(index);
            self.call_off_moves_to(to);
            self.homeless.remove(&shard);
            self.targets.insert(shard, to);
            self.shares.add_incoming(to, 1);
            self.shares.set_availability(to, Availability::Held);
        }
    }

    /// Gives each idle host a batch of the shards that wait at a busy one (C5).
    ///
    /// The hosts' windows do not apply: they protect shards that are served, and these are not.
    fn relieve_backlogs(&mut self, input: &Input<'_>, mut idle: Vec<ExecutorId>) {
        idle.retain(|id| match self.health.against_moves(input, &self.loading, *id) {
            // A host that is paused after a crash still helps, since that is when backlogs arise. A host that refuses
            // shards would only send them back.
            Some(Objection::Paused(..) | Objection::WindowFull) => !self.restricted.contains(id),
            objection => objection.is_none(),
        });

        // The longest backlog is relieved first.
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

    /// The shards that wait to load at `id` and may go elsewhere, the last in line first.
    ///
    /// The first `running` shards in line stay, since they are probably being loaded. A shard that came by a move stays
    /// too, so that no load is broken off twice.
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
