//! A clock that runs only while this process could hear an attempt (J4). Nothing here does I/O, reads a clock or awaits.

use leasehold_actors::extension::Health;
use leasehold_model::ExecutorId;
use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_millis(250);
/// Requests pass the application. One whose heartbeat is this old is taken to pass none on.
const STALLED: Duration = Duration::from_millis(1500);
/// The lease of a test is very short, and that of a process under a debugger has no end.
const LEASES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];
/// The silence that is enough for an attempt of a crashed executor, if this owner has never heard it.
const AFTER_CRASH: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Listening {
    /// How long it has run.
    pub time: Duration,
    longest_lease: Duration,
    /// The application's last heartbeat, and its age.
    heartbeat: (Option<u64>, Duration),
}

impl Listening {
    /// It adds one tick at most, so a process that was frozen has not listened meanwhile.
    pub fn tick(&mut self, health: Health) {
        let is_same = health.heartbeat.is_some() && health.heartbeat == self.heartbeat.0;
        self.heartbeat = (health.heartbeat, if is_same { self.heartbeat.1 + TICK } else { Duration::ZERO });
        // Without a leader, an attempt may not learn who owns its key.
        if health.has_leader && !health.has_failed && !health.valid_for.is_zero() && self.heartbeat.1 < STALLED {
            self.time += TICK;
        }
    }

    /// The length of a lease, as far as it has been seen.
    pub fn lease_length(&mut self, health: Health) -> Duration {
        self.longest_lease = self.longest_lease.max(health.valid_for).clamp(LEASES[0], LEASES[1]);
        self.longest_lease
    }
}

/// What an owner knows of the silence of one attempt. All times are those of [`Listening`].
#[derive(Default)]
pub(super) struct Silence {
    /// Who runs the attempt, once its record has been read.
    pub executor: Option<ExecutorId>,
    since: Duration,
    was_heard: bool,
    pub has_crashed: bool,
}

impl Silence {
    pub fn begin(now: Duration, was_heard: bool) -> Self {
        Self { since: now, was_heard, ..Self::default() }
    }

    pub fn length(&self, now: Duration) -> Duration {
        now - self.since
    }

    /// The length at which the attempt is replaced.
    pub fn limit(&self, lease: Duration) -> Duration {
        if self.has_crashed && !self.was_heard { lease.min(AFTER_CRASH) } else { lease }
    }

    /// Whether to ask the leader for crashes. After an ordinary move, an attempt is heard before that.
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
