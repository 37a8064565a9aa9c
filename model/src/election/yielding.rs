//! Lets a leader that executors cannot reach give way to a standby.
//!
//! The process then stays out of the election for a pause, which doubles each time that it yields.

use super::{CandidacyId, Effect, Election, End, Role, Stage};
use crate::backoff;
use crate::time::Tick;
use std::time::Duration;

/// The first pause, as a multiple of the leader's lease.
const FIRST_PAUSE_LEASES: u32 = 3;
/// The longest pause. If the process does not yield for this long after a pause has ended, the doubling starts over.
const LONGEST_PAUSE: Duration = Duration::from_secs(30 * 60);

/// How long this process stays out.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Absence {
    until: Tick,
    /// How often it has yielded lately.
    count: u32,
}

impl Absence {
    pub const NONE: Self = Self { until: Tick::ZERO, count: 0 };
}

impl Election {
    pub(super) fn give_way(&mut self, now: Tick, id: CandidacyId, out: &mut Vec<Effect>) {
        let Some(member) = self.member(id).filter(|member| member.role == Role::Leading) else { return };
        member.role = Role::TakingDown;
        out.push(Effect::TakeDown(End::Asked));

        let count = if now.since(self.absence.until) < LONGEST_PAUSE { self.absence.count } else { 0 };
        let pause = backoff::doubled(self.settings.ttl.as_duration() * FIRST_PAUSE_LEASES, count, LONGEST_PAUSE);
        self.absence = Absence { until: now.plus(pause), count: count.saturating_add(1) };
    }

    /// Delays the next candidacy during the pause after yielding. If no other process leads, the delay is only half a
    /// lease, because any leader is better than none.
    pub(super) fn stay_out(&mut self, now: Tick) {
        let another_leads = self.leader.as_ref().is_some_and(|leader| Some(leader.candidacy) != self.own);
        let until = self.absence.until;
        if let Stage::Out { retry_at } = &mut self.stage
            && now < until
        {
            *retry_at = if another_leads { until } else { until.min(now.plus(self.settings.ttl.as_duration() / 2)) };
        }
    }
}
