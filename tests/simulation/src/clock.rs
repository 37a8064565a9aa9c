//! Simulated time, and machines' clocks that run faster or slower than it.

use crate::world::lock;
use leasehold_actors::clock::Clock;
use leasehold_model::Tick;
use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Clocks gain or lose up to so many millionths: two of them together stay within the allowance.
pub const DRIFT_PPM: i64 = 8_000;

thread_local! {
    /// The time while no simulated host runs.
    static BETWEEN: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Since the simulation began. Tokio's instants are of use only within one life of one host: each has an origin of its own.
pub fn now() -> Duration {
    BETWEEN.get().or_else(turmoil::sim_elapsed).unwrap_or_default()
}

/// Says what time it is while no host runs; `None`: hosts run.
pub fn between(time: Option<Duration>) {
    BETWEEN.set(time);
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// A machine's clock. Clones are one clock; it outlives the processes on its machine.
#[derive(Debug, Clone, Default)]
pub struct MachineClock {
    of: Arc<Timekeeping>,
    /// Whether it stands still while the machine sleeps.
    sleepless: bool,
}

#[derive(Debug, Default)]
struct Timekeeping {
    /// It gains so many millionths.
    ppm: i64,
    naps: Mutex<Naps>,
}

/// When the machine slept. Simulated time, but for what is said to be the clock's.
#[derive(Debug, Default)]
struct Naps {
    /// How long all but the last nap were, in nanoseconds of the clock.
    before: u64,
    /// The last one.
    from: Duration,
    until: Duration,
    /// What the clock is ahead for naps of which nobody else noticed anything, in its own nanoseconds.
    unnoticed: u64,
}

impl Timekeeping {
    /// Nanoseconds of this clock in `span`.
    fn counts(&self, span: Duration) -> u64 {
        let (span, ppm) = (i128::from(nanos(span)), i128::from(self.ppm));
        u64::try_from(span + span * ppm / 1_000_000).unwrap_or(u64::MAX)
    }

    /// How much of its time until `now` the machine slept through.
    fn slept(&self, naps: &Naps, now: Duration) -> u64 {
        naps.before + self.counts(now.min(naps.until)).saturating_sub(self.counts(naps.from))
    }
}

impl MachineClock {
    /// A clock that gains so many millionths.
    pub fn new(ppm: i64) -> Self {
        Self { of: Arc::new(Timekeeping { ppm, naps: Mutex::default() }), sleepless: false }
    }

    /// The same machine's clock for granters: it stands still while the machine sleeps.
    pub fn sleepless(&self) -> Self {
        Self { of: Arc::clone(&self.of), sleepless: true }
    }

    /// How long `span` of this clock is.
    pub fn lasts(&self, span: Duration) -> Duration {
        const MILLION: i128 = 1_000_000;
        let nanos = i128::from(nanos(span)) * MILLION / (MILLION + i128::from(self.of.ppm));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The machine sleeps from now until `until`, and everybody else grows older. Its processes have to be stopped as well.
    pub fn sleep(&self, until: Duration) {
        let (now, mut naps) = (now(), lock(&self.of.naps));
        naps.before = self.of.slept(&naps, now);
        (naps.from, naps.until) = (now, until.max(naps.until));
    }

    /// The machine does not sleep any longer.
    pub fn wake(&self) {
        let mut naps = lock(&self.of.naps);
        naps.until = naps.until.min(now()).max(naps.from);
    }

    /// The machine has slept for `span`. Its timers noticed nothing, as timers do not, and nobody else grew older: nothing but this clock
    /// says so.
    pub fn has_slept(&self, span: Duration) {
        lock(&self.of.naps).unnoticed += nanos(span);
    }
}

impl Clock for MachineClock {
    fn now(&self) -> Tick {
        const HOUR: u64 = 3_600_000_000_000;
        let (now, naps) = (now(), lock(&self.of.naps));
        let awake = HOUR + self.of.counts(now);
        Tick(if self.sleepless { awake - self.of.slept(&naps, now) } else { awake + naps.unnoticed })
    }

    fn slept(&self) -> Duration {
        let counting_sleep = Self { sleepless: false, ..self.clone() };
        counting_sleep.now().since(self.now())
    }

    fn wall_ms(&self) -> i64 {
        const A_DAY: i64 = 1_700_000_000_000;
        A_DAY.saturating_add_unsigned(u64::try_from(now().as_millis()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(clock: &MachineClock, millis: u64) -> u64 {
        between(Some(Duration::from_millis(millis)));
        clock.now().0 / 1_000_000 - 3_600_000
    }

    /// As CLOCK_BOOTTIME and CLOCK_MONOTONIC.
    #[test]
    fn of_two_clocks_of_a_sleeping_machine_one_runs_on_and_one_stands_still() {
        let holder = MachineClock::new(-DRIFT_PPM);
        let granter = holder.sleepless();
        assert_eq!((at(&holder, 1_000), at(&granter, 1_000)), (992, 992));
        holder.sleep(Duration::from_millis(3_000));
        assert_eq!((at(&holder, 2_000), at(&granter, 2_000)), (1_984, 992));
        // Put to sleep once more while it sleeps.
        holder.sleep(Duration::from_millis(2_500));
        assert_eq!((at(&holder, 4_000), at(&granter, 4_000)), (3_968, 1_984));
        holder.sleep(Duration::from_millis(9_000));
        assert_eq!((at(&holder, 5_000), at(&granter, 5_000)), (4_960, 1_984));
        holder.wake();
        assert_eq!((at(&holder, 6_000), at(&granter, 6_000)), (5_952, 2_976));
        holder.has_slept(Duration::from_millis(100));
        assert_eq!((at(&holder, 6_000), at(&granter, 6_000)), (6_052, 2_976));
    }
}
