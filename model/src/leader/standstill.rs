//! Extends leases after the leader's own process was paused, for example by a signal, a frozen VM or swapping.
//!
//! A paused leader hears no renewals, so on waking it would conclude that every executor is dead. Instead it acts much
//! like a new leader, and lets the leases run in full from now. That is safe, because it only makes deadlines later.

use super::{Effect, Leader, Note, Settings};
use crate::time::Tick;
use std::time::Duration;

impl Settings {
    /// A leader that has taken no step for longer than this was paused: half of the shortest lease.
    ///
    /// A running leader is never so late, because its timer fires every third of a lease. A shorter pause ends no
    /// lease. An executor renews within a third of its lease, and an attempt takes at most a sixth, so it always has
    /// half of its lease left.
    #[must_use]
    pub fn stands_still_after(&self) -> Duration {
        self.shortest_lease() / 2
    }
}

/// A time in which the leader took no step.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub end: Tick,
    /// For how long the leader's timer was overdue. For that long it was certainly paused, and not just idle.
    pub late: Duration,
}

impl Pause {
    /// The new deadline of an executor or a gateway after this pause.
    ///
    /// If the member was `heard` since the previous pause, it gets a full `lease`, so that it has time to renew.
    /// Otherwise it has already had that chance, and its deadline moves only by the time that was lost. So however
    /// often the leader pauses, a dead member is removed after the leader has run for at most two leases.
    pub fn extend(self, deadline: Tick, heard: bool, lease: Duration) -> Tick {
        let later = deadline.plus(self.late);
        if heard { later.max(self.end.plus(lease)) } else { later }
    }
}

impl Leader {
    /// Extends all leases if the leader has been paused. Runs first in every step, because after a pause any event may
    /// arrive before the overdue timer.
    pub(super) fn notice_standstill(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let last_step = std::mem::replace(&mut self.active, now);
        let span = now.since(last_step);
        let pause = Pause { end: now, late: now.since(self.armed.max(last_step)) };
        self.leases.gateways_mut().excuse(pause);
        if span <= self.settings.stands_still_after() {
            return;
        }

        let mut in_full = 0;
        for (id, _) in self.state.executors() {
            let Some(record) = self.records.get_mut(id) else { continue };
            // The pause does not count as lag of the executor.
            if record.lagging_since.is_some() {
                record.lagging_since = Some(now);
            }
            let heard = record.heard_at.is_some_and(|at| at >= self.woke);
            in_full += usize::from(heard);
            self.leases.excuse(pause, &self.state, id, heard);
        }

        self.quotas.restart_ttls(now, &self.state);
        self.woke = now;
        out.push(Effect::Note(Note::StoodStill { span, in_full }));
    }
}
