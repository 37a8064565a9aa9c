//! A clock that runs only while this process could hear an attempt (J4). Nothing here does I/O, reads a clock or awaits.

use leasehold_actors::extension::Health;
use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_millis(250);
/// Requests pass the application. One whose heartbeat is this old is taken to pass none on.
const STALLED: Duration = Duration::from_millis(1500);
/// The lease of a test is very short, and that of a process under a debugger has no end.
const LEASES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(60)];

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

#[cfg(test)]
mod tests {
    use super::*;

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
