//! Drains an executor that is asked to stop, so that its shards move without a gap in service.
//!
//! The process keeps serving each shard until the leader takes it. When all shards have moved, or the drain cannot go
//! on, the process leaves with whatever it still has.

use super::Holder;
use super::event::{Effect, Exit, Note};
use super::leaving::Manner;
use crate::time::Tick;
use std::time::Duration;

/// A drain ends when no manager has answered a call for this long.
const PATIENCE: Duration = Duration::from_secs(1);

/// The drain of a process that was asked to stop.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Stopping {
    /// When the time for the drain ends.
    until: Tick,
    /// Whether a manager has answered since it began.
    answered: bool,
    /// How many shards it began with.
    shards: usize,
}

pub(super) fn asked_to_stop() -> Exit {
    Exit { code: 0, why: "asked to stop".to_owned() }
}

impl Holder {
    /// Whether it was asked to stop, and wants to be drained first.
    #[must_use]
    pub const fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    pub(super) fn shutdown(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if self.is_leaving() || self.is_stopping() {
            return self.exit(Exit { code: 1, why: "asked a second time to stop".to_owned() }, out);
        }
        if self.settings.stop_drain.is_zero() || self.failures > 0 || !self.can_drain() {
            return self.stop_in_order(now, out);
        }

        self.stopping = Some(Stopping {
            until: now.plus(self.settings.stop_drain),
            answered: false,
            shards: self.shards.at_host().count(),
        });
        self.await_answer(now, out);
        self.call_at_once(now, out);
    }

    /// Leaves, and renews the lease while running invocations finish, because their grace may be longer than the lease.
    fn stop_in_order(&mut self, now: Tick, out: &mut Vec<Effect>) {
        self.leave(now, asked_to_stop(), Manner::in_order(self.settings.handoff_grace), out);
    }

    /// Whether there are shards to drain, the leader supports drains, and another executor can take them.
    fn can_drain(&self) -> bool {
        self.live && self.advice.as_ref().is_some_and(|advice| !advice.no_taker) && !self.shards.is_empty()
    }

    /// The drain that is under way. It is over once the executor has begun to leave.
    fn running_drain(&self) -> Option<Stopping> {
        if self.is_leaving() { None } else { self.stopping }
    }

    /// Limits how long a drain waits for the answer to the call that is being made.
    pub(super) fn await_answer(&mut self, now: Tick, out: &mut Vec<Effect>) {
        if let Some(Stopping { until, .. }) = self.running_drain() {
            self.wait_until(until.min(now.plus(PATIENCE)).min(self.leave_until), out);
        }
    }

    /// Records that a manager has answered. This lifts the short limit of `await_answer`, so the drain may run until
    /// its own deadline.
    pub(super) fn continue_drain(&mut self, out: &mut Vec<Effect>) {
        if let Some(stopping) = self.running_drain() {
            self.stopping = Some(Stopping { answered: true, ..stopping });
            self.wait_until(stopping.until, out);
        }
    }

    /// Leaves if the drain is complete, out of time, or unable to go on.
    pub(super) fn end_drain_if_over(&mut self, now: Tick, out: &mut Vec<Effect>) {
        let Some(Stopping { answered, until, shards }) = self.running_drain() else { return };

        let left = if now >= until { self.shards.at_host().count() } else { 0 };
        if left > 0 {
            // The estimate assumes that the rest would have moved at the same pace.
            let needed = if left < shards {
                let moved = shards - left;
                Some(self.settings.stop_drain.mul_f64(shards as f64 / moved as f64))
            } else {
                None
            };
            out.push(Effect::Note(Note::DrainCutShort { left, needed }));
        }

        if now >= self.leave_until || !self.can_drain() || (self.failures > 0 && !answered) {
            self.stop_in_order(now, out);
        }
    }
}
