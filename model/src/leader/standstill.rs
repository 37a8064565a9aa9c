//! A leader that stood still: its process was stopped, its virtual machine paused, its memory swapped out.
//!
//! It cannot tell the silence of executors from its own deafness. So what came to pass for those who found no leader comes to pass
//! here (R6, R39): leases are taken as running in full from now. A deadline only ever gets later by this (S1, S5).

use super::{Effect, Leader, Note, Settings};
use crate::time::Tick;
use std::time::Duration;

impl Settings {
    /// A leader that took no step for longer than this stood still: half a lease.
    ///
    /// Its timer comes every third (R30), so none that runs is so late. And what is shorter costs nobody a lease: whoever renews
    /// after a third (R11), in an attempt of at most a sixth (R13), has half of it left.
    #[must_use]
    pub fn stands_still_after(&self) -> Duration {
        self.shortest_lease() / 2
    }
}

/// The end of a time in which the leader took no step.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub end: Tick,
    /// For how long its timer was overdue: then it stood still for certain.
    pub late: Duration,
}

impl Pause {
    /// The one rule for executors and gateways. A member that was `heard` since the leader last woke gets its `lease` in full,
    /// so as to have time to come back. One that was not has had that, and gets only the lost time: however often the leader
    /// pauses, whoever is gone is reaped within two leases of the time in which it ran (L1).
    pub fn extend(self, deadline: Tick, heard: bool, lease: Duration) -> Tick {
        let later = deadline.plus(self.late);
        if heard { later.max(self.end.plus(lease)) } else { later }
    }
}

impl Leader {
    /// First in every step, because any event may come before the timer that is late.
    pub(super) fn notice_standstill(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let last_step = std::mem::replace(&mut self.active, now);
        let (span, pause) = (now.since(last_step), Pause { end: now, late: now.since(self.armed.max(last_step)) });
        self.leases.gateways_mut().excuse(pause);
        if span <= self.settings.stands_still_after() {
            return;
        }
        let mut in_full = 0;
        for (id, _) in self.state.executors() {
            let Some(record) = self.records.get_mut(id) else { continue };
            // The time in which the leader was paused is not held against it.
            record.lagging_since = record.lagging_since.map(|_| now);
            let heard = record.heard_at.is_some_and(|at| at >= self.woke);
            in_full += usize::from(heard);
            self.leases.excuse(pause, &self.state, id, heard);
        }
        self.quotas.restart_ttls(now, &self.state);
        self.woke = now;
        out.push(Effect::Note(Note::StoodStill { span, in_full }));
    }
}
