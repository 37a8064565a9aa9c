//! Measures how long a running attempt of a task has sent no heartbeat.
//!
//! An owner replaces an attempt that stays silent for the length of a lease. That silence must not be the owner's own
//! fault. So it is measured by [`Listening`], a clock that runs only while this process could receive a heartbeat.
//! Nothing here does I/O, reads a clock or awaits.

use leasehold_actors::extension::Health;
use leasehold_model::ExecutorId;
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_millis(250);
/// An attempt's requests reach the owner through the owner's application. If that application has itself sent no
/// heartbeat for this long, assume that it is stalled and passes no requests on.
const STALLED: Duration = Duration::from_millis(1500);
/// The lower and the upper bound for the estimated length of a lease. Bounds are needed because a lease is very short
/// in a test, and has no end under a debugger.
const LEASES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];
/// An attempt is replaced after this shorter silence if two things hold: the leader reports that its executor has
/// crashed, and this owner has never had a request from the attempt.
const AFTER_CRASH: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Listening {
    /// The total time during which this process was able to receive heartbeats.
    pub time: Duration,
    longest_lease: Duration,
    /// The last heartbeat of this process's own application.
    heartbeat: Option<u64>,
    heartbeat_age: Duration,
}

impl Listening {
    /// Advances the clock by one tick at most, so the time in which the process was frozen does not count.
    pub fn tick(&mut self, health: Health) {
        let is_same = health.heartbeat.is_some() && health.heartbeat == self.heartbeat;
        self.heartbeat = health.heartbeat;
        self.heartbeat_age = if is_same { self.heartbeat_age + TICK } else { Duration::ZERO };

        // A leader is needed too: without one, an attempt may not learn who owns its key.
        if health.has_leader && !health.has_failed && !health.valid_for.is_zero() && self.heartbeat_age < STALLED {
            self.time += TICK;
        }
    }

    /// Estimates the length of a lease by the longest remaining time that was seen so far.
    pub fn lease_length(&mut self, health: Health) -> Duration {
        self.longest_lease = self.longest_lease.max(health.valid_for).clamp(LEASES[0], LEASES[1]);
        self.longest_lease
    }
}

/// What an owner knows of the silence of one attempt. All times are those of [`Listening`].
#[derive(Default)]
pub(super) struct Silence {
    /// The executor that runs the attempt. `None` until the task's record has been read.
    pub executor: Option<ExecutorId>,
    since: Duration,
    was_heard: bool,
    /// Whether the leader has said that `executor` has crashed.
    pub has_crashed: bool,
}

impl Silence {
    pub fn begin(now: Duration, was_heard: bool) -> Self {
        Self { since: now, was_heard, ..Self::default() }
    }

    pub fn length(&self, now: Duration) -> Duration {
        now - self.since
    }

    /// The length of silence at which the attempt is replaced.
    pub fn limit(&self, lease: Duration) -> Duration {
        if self.has_crashed && !self.was_heard { lease.min(AFTER_CRASH) } else { lease }
    }

    /// Whether the silence is long enough to ask the leader which executors have crashed. If the shard had only moved,
    /// the attempt's first heartbeat would have reached the new owner by now.
    pub fn suggests_crash(&self, now: Duration) -> bool {
        self.executor.is_some() && !self.was_heard && !self.has_crashed && self.length(now) >= AFTER_CRASH / 2
    }

    pub fn note_crashes(&mut self, crashed: &BTreeSet<ExecutorId>) {
        self.has_crashed |= self.executor.is_some_and(|it| crashed.contains(&it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j4_three_seconds_are_enough_only_for_an_unheard_attempt_of_a_crashed_executor() {
        let ([crashed, other], lease) = ([1, 2].map(ExecutorId::from_u128), Duration::from_secs(12));
        for (executor, was_heard, expected) in
            [(Some(crashed), false, 3), (Some(crashed), true, 12), (Some(other), false, 12), (None, false, 12)]
        {
            let mut silence = Silence { executor, ..Silence::begin(Duration::ZERO, was_heard) };
            silence.note_crashes(&[crashed].into());
            assert_eq!(silence.limit(lease).as_secs(), expected, "{executor:?}, {was_heard}");
        }
    }

    #[test]
    fn j4_silence_counts_only_while_the_owner_could_hear() {
        let well = Health { valid_for: LEASES[1], has_leader: true, has_failed: false, heartbeat: None };
        for (health, expected) in [
            (well, TICK * 100),
            (Health { heartbeat: Some(7), ..well }, STALLED),
            (Health { has_leader: false, ..well }, Duration::ZERO),
            (Health { has_failed: true, ..well }, Duration::ZERO),
            (Health { valid_for: Duration::ZERO, ..well }, Duration::ZERO),
        ] {
            let mut listening = Listening::default();
            (0..100).for_each(|_| listening.tick(health));
            assert_eq!(listening.time, expected, "{health:?}");
        }
    }
}
