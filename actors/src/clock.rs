//! The clocks on which leases are measured.
//!
//! A process that *holds* a lease uses a clock that counts the time in which the machine sleeps, so its lease never ends
//! late. A process that *grants* one uses a clock that leaves that time out, so it never takes a lease back early. The
//! wall clock can jump, so it is only used for display.

use leasehold_model::Tick;
use leasehold_model::poison::abort_or_recover;
use leasehold_rpc::platform::Platform;
use rustix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Reads steady time. Ticks of two clocks are never compared.
pub trait Clock: Send + Sync + 'static {
    /// The present instant.
    fn now(&self) -> Tick;

    /// The total time that the machine has slept and that [`Clock::now`] has left out.
    fn slept(&self) -> Duration {
        Duration::ZERO
    }

    /// What the wall clock shows, in milliseconds since 1970: for people to read, never to decide by.
    fn wall_ms(&self) -> i64 {
        let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX)
    }
}

/// A clock that any part of a process can share.
pub type SharedClock = Arc<dyn Clock>;

fn tick(at: Duration) -> Tick {
    Tick(at.as_secs().saturating_mul(1_000_000_000).saturating_add(at.subsec_nanos().into()))
}

/// The clock of a process that holds a lease: the boot clock, which runs on while the machine sleeps.
#[derive(Debug, Clone, Copy, Default)]
pub struct HolderClock;

impl Clock for HolderClock {
    fn now(&self) -> Tick {
        tick(Platform::current().boot_time())
    }
}

/// The clock of a process that grants leases: CLOCK_MONOTONIC, which stands still while the machine sleeps.
#[derive(Debug, Clone, Copy, Default)]
pub struct GranterClock;

impl Clock for GranterClock {
    fn now(&self) -> Tick {
        tick(clock_gettime(ClockId::Monotonic).try_into().expect("steady clocks start at zero"))
    }

    fn slept(&self) -> Duration {
        HolderClock.now().since(self.now())
    }
}

/// The clock of an executor under `shard-manager dev`. It leaves out the time in which a debugger has stopped the process.
///
/// That is safe only because `dev` keeps the lease from lapsing for as long as the process exists.
#[derive(Debug)]
pub struct DebuggingClock {
    /// The last reading of [`HolderClock`], and what this clock showed then.
    last: Mutex<(Tick, Tick)>,
}

impl DebuggingClock {
    /// The most that the clock advances between two readings. If more time has passed, assume that a debugger had
    /// stopped the process for the excess.
    const LONGEST_STEP: Duration = Duration::from_millis(250);

    /// Creates the clock, and a thread that reads it several times in each `LONGEST_STEP` until the clock is dropped.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start() -> std::io::Result<Arc<Self>> {
        let clock = Arc::new(Self { last: Mutex::new((HolderClock.now(), HolderClock.now())) });

        let weak = Arc::downgrade(&clock);
        std::thread::Builder::new().name("clock".to_owned()).spawn(move || {
            while let Some(clock) = weak.upgrade() {
                clock.now();
                drop(clock);
                std::thread::sleep(Self::LONGEST_STEP / 5);
            }
        })?;
        Ok(clock)
    }
}

impl Clock for DebuggingClock {
    fn now(&self) -> Tick {
        let mut last = self.last.lock().unwrap_or_else(abort_or_recover);
        let (real_before, shown_before) = *last;

        let real = HolderClock.now();
        let step = real.since(real_before).min(Self::LONGEST_STEP);
        let shown = shown_before.plus(step);
        *last = (real, shown);
        shown
    }
}

/// A clock for tests: tokio's clock, which may be paused, plus the time given to [`VirtualClock::sleep_machine`].
#[derive(Debug, Clone)]
pub struct VirtualClock {
    origin: tokio::time::Instant,
    slept_ns: Arc<AtomicU64>,
    wall: WallClock,
}

/// A wall clock that a test can make jump. Its clones show the same time.
#[derive(Debug, Clone, Default)]
pub struct WallClock(Arc<AtomicI64>);

impl WallClock {
    /// Makes the clock jump by `by` milliseconds, backwards if that is negative.
    pub fn step_ms(&self, by: i64) {
        self.0.fetch_add(by, Ordering::SeqCst);
    }
}

impl VirtualClock {
    /// Starts an hour after its origin, so that a test can subtract from the present time without reaching zero.
    #[must_use]
    pub fn start() -> Self {
        let hour = Duration::from_secs(3600);
        Self {
            origin: tokio::time::Instant::now(),
            slept_ns: Arc::new(AtomicU64::new(nanos(hour))),
            wall: WallClock::default(),
        }
    }

    /// Returns this clock with `wall` as its wall clock.
    #[must_use]
    pub fn with_wall(mut self, wall: WallClock) -> Self {
        self.wall = wall;
        self
    }

    /// Simulates a sleep of the machine: this clock advances by `span`, and tokio's timers do not.
    pub fn sleep_machine(&self, span: Duration) {
        self.slept_ns.fetch_add(nanos(span), Ordering::SeqCst);
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

impl Clock for VirtualClock {
    fn now(&self) -> Tick {
        Tick(nanos(self.origin.elapsed()).saturating_add(self.slept_ns.load(Ordering::SeqCst)))
    }

    fn wall_ms(&self) -> i64 {
        // A fixed day, so that a test's output does not depend on when it runs.
        let day = 1_700_000_000_000_i64;
        let shown = day.saturating_add_unsigned(u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX));
        shown.saturating_add(self.wall.0.load(Ordering::SeqCst))
    }
}
