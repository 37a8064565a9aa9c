//! Lease arithmetic for the executor and the manager.
//!
//! Each side has its own deadline for a lease, on its own clock, and the executor's must come first. So the executor
//! counts from *before* it asked, and shortens the granted time by an [`Allowance`] for clock drift. The manager counts
//! from when it grants, and never moves its deadline back. Then no delay in the network or the store can reverse the
//! order:
//!
//! ```text
//! executor   noted ─────────────── ttl × (1 − allowance) ──────────────▶ deadline
//! manager          ╲ request   granting ─────────────────── ttl ────────────────────────▶ deadline
//! ```
//!
//! No function here panics on large values: sums stop at the ends of the clock.

use crate::backoff;
use crate::ids::InvalidValue;
use crate::time::{Tick, Ttl};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

const MILLION: u32 = 1_000_000;

/// How much slower than the manager's clock an executor's may run, in parts per million: `0..=100_000`, default 1,000
/// (0.1 %).
///
/// It covers the rate errors that ntp and chrony leave while they discipline a clock (500 ppm at the most), on both
/// machines together. It does not cover a large correction in progress (chrony's `maxslewrate` allows 8 %), nor a
/// virtual machine whose clock is not disciplined at all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Allowance(u32);

impl Allowance {
    /// The greatest allowance: 10 %.
    pub const MAX_PPM: u32 = 100_000;

    /// An allowance of `ppm` parts per million.
    ///
    /// # Errors
    /// Names `lease.allowance` when above [`Allowance::MAX_PPM`].
    pub fn from_ppm(ppm: u32) -> Result<Self, InvalidValue> {
        if ppm <= Self::MAX_PPM {
            Ok(Self(ppm))
        } else {
            Err(InvalidValue::new("lease.allowance", ppm, "0 to 100000 (10 %)"))
        }
    }

    /// In parts per million.
    #[must_use]
    pub const fn as_ppm(self) -> u32 {
        self.0
    }

    /// `span × (1 − allowance)`, rounded down to a nanosecond.
    #[must_use]
    pub fn shorten(self, span: Duration) -> Duration {
        scaled(span, MILLION - self.0, MILLION)
    }
}

impl Default for Allowance {
    fn default() -> Self {
        Self(1_000)
    }
}

impl TryFrom<u32> for Allowance {
    type Error = InvalidValue;
    fn try_from(ppm: u32) -> Result<Self, InvalidValue> {
        Self::from_ppm(ppm)
    }
}

impl From<Allowance> for u32 {
    fn from(allowance: Allowance) -> u32 {
        allowance.0
    }
}

/// A random fraction in `0..1`, which spreads out events that would otherwise coincide. The caller draws it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Jitter(u16);

impl Jitter {
    /// The fraction 0.
    pub const NONE: Self = Self(0);
    /// The greatest fraction, 65,535 / 65,536.
    pub const MOST: Self = Self(u16::MAX);

    /// Any `u16` is a fraction of 65,536.
    #[must_use]
    pub const fn new(of_65536: u16) -> Self {
        Self(of_65536)
    }

    /// This fraction of `span`, rounded down to a nanosecond; always less than a `span` above zero.
    #[must_use]
    pub fn of(self, span: Duration) -> Duration {
        scaled(span, self.0.into(), 1 << 16)
    }
}

/// `span × numerator / denominator` for a fraction of at most one.
fn scaled(span: Duration, numerator: u32, denominator: u32) -> Duration {
    let nanos = span.as_nanos().min(u64::MAX.into()) * u128::from(numerator) / u128::from(denominator);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// When a lease ends on the executor's clock (R2).
///
/// `noted` is the instant that the executor read before it sent the request, and `ttl` is the answer to that request.
#[must_use]
pub fn holder_deadline(noted: Tick, ttl: Ttl, allowance: Allowance) -> Tick {
    noted.plus(allowance.shorten(ttl.as_duration()))
}

/// When a lease ends on the manager's clock, after a grant at `granting` (R5).
///
/// The result is never before the `present` deadline, so a lost answer and a shortened lease length are both harmless.
#[must_use]
pub fn granter_deadline(present: Tick, granting: Tick, ttl: Ttl) -> Tick {
    present.max(granting.plus(ttl.as_duration()))
}

/// The executor's copy of its lease. The default value means that there is no lease: its deadline is the clock's
/// origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct HolderLease {
    /// The instant that the executor read before it sent the request that was granted.
    noted: Tick,
    deadline: Tick,
}

impl HolderLease {
    /// Applies a grant of `ttl`, which answers the request sent at `noted` (R3). Returns `false` if the grant is
    /// outdated.
    ///
    /// The grant for the latest request wins, in whatever order the answers arrive, and even if it shortens the lease.
    pub fn grant(&mut self, noted: Tick, ttl: Ttl, allowance: Allowance) -> bool {
        if noted < self.noted {
            return false;
        }

        let mut deadline = holder_deadline(noted, ttl, allowance);
        // Of two grants for the same instant, either could be from the newer manager. The earlier deadline is the safe
        // one.
        if noted == self.noted && self.deadline > noted {
            deadline = deadline.min(self.deadline);
        }
        *self = Self { noted, deadline };
        true
    }

    /// Moves the deadline to `until`, if that is later. Returns whether it is.
    pub fn extend(&mut self, until: Tick) -> bool {
        let is_later = self.deadline < until;
        self.deadline = self.deadline.max(until);
        is_later
    }

    /// From this instant on there is no lease.
    #[must_use]
    pub const fn deadline(&self) -> Tick {
        self.deadline
    }

    /// Whether work may be admitted at `now`.
    #[must_use]
    pub fn is_live(&self, now: Tick) -> bool {
        now < self.deadline()
    }
}

/// The time between two renewals in a small fleet.
pub const SHORTEST_RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
/// A large fleet sends the leader one renewal in this time, unless its leases need more.
const TIME_PER_RENEWAL: Duration = Duration::from_millis(10);

/// How often the leader asks each of so many `executors` to renew.
///
/// An outage can begin just before a renewal, so a lease is sure to outlast only its length minus this time. But each
/// renewal costs the leader a query, so a large fleet renews less often.
#[must_use]
pub fn renewal_interval(executors: usize) -> Duration {
    let executors = u32::try_from(executors).unwrap_or(u32::MAX);
    (TIME_PER_RENEWAL * executors).max(SHORTEST_RENEWAL_INTERVAL)
}

/// How long to wait before the renewal of a lease that has `left` to run (R11). That is the time that the grant has
/// `asked` for, but at most a third of `left`.
#[must_use]
pub fn renewal_wait(left: Duration, asked: Option<Duration>) -> Duration {
    let third = left / 3;
    asked.map_or(third, |asked| asked.min(third))
}

/// When to renew: after `wait`, which jitter shortens by up to a tenth.
///
/// Jitter never delays a renewal. A renewal also makes up for a lost push, and that must happen within a third of a
/// lease.
#[must_use]
pub fn renew_at(now: Tick, wait: Duration, jitter: Jitter) -> Tick {
    now.plus(wait - jitter.of(wait / 10))
}

/// When to renew after an unscheduled call: at any time within `wait`.
///
/// Whatever caused that call may have affected all executors at once. Without this spread, they would all renew at the
/// same time from then on.
#[must_use]
pub fn spread_renewal(now: Tick, wait: Duration, jitter: Jitter) -> Tick {
    now.plus(wait - jitter.of(wait))
}

/// How long one attempt to renew may take: a sixth of the lease, and at least `floor`.
#[must_use]
pub fn attempt_deadline(ttl: Ttl, floor: Duration) -> Duration {
    (ttl.as_duration() / 6).max(floor)
}

/// The pause after the first failed attempt, before jitter.
pub const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause between attempts.
pub const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// While the lease lasts, a pause is kept so short that this many pauses fit into the time that is left.
const PAUSES_THAT_FIT: u32 = 8;

/// How long to wait after `failures` failed attempts in a row (at least one), when the lease has `left` to run (R13).
///
/// Doubles from [`FIRST_PAUSE`] to [`LONGEST_PAUSE`]; while the lease lasts a pause takes at most an eighth of what is
/// left, so that several attempts fit. Jitter takes away up to half. The result is at least half of [`FIRST_PAUSE`], so
/// retries never become a busy loop.
#[must_use]
pub fn retry_pause(failures: u32, left: Duration, jitter: Jitter) -> Duration {
    let doubled = backoff::doubled(FIRST_PAUSE, failures.saturating_sub(1), LONGEST_PAUSE);
    let pause = if left.is_zero() { doubled } else { doubled.min(left / PAUSES_THAT_FIT).max(FIRST_PAUSE) };
    pause - jitter.of(pause / 2)
}

/// A preset for a kind of network: the length of a lease, and the least time that one call is given (the *floor*).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// 60 s, floor 10 s: across regions, or on machines that are paused now and then. The default.
    #[default]
    Wan,
    /// 12 s, floor 2 s: within one data centre.
    Lan,
    /// 3 s, floor 500 ms: one machine, tests, demonstrations.
    Fast,
}

impl Profile {
    /// How long a lease lasts.
    #[must_use]
    pub const fn duration(self) -> Duration {
        match self {
            Self::Wan => Duration::from_secs(60),
            Self::Lan => Duration::from_secs(12),
            Self::Fast => Duration::from_secs(3),
        }
    }

    /// The least time that one call is given.
    #[must_use]
    pub const fn call_deadline_floor(self) -> Duration {
        match self {
            Self::Wan => Duration::from_secs(10),
            Self::Lan => Duration::from_secs(2),
            Self::Fast => Duration::from_millis(500),
        }
    }

    /// The profile's name in a configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Wan => "wan",
            Self::Lan => "lan",
            Self::Fast => "fast",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Profile {
    type Err = InvalidValue;
    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        [Self::Wan, Self::Lan, Self::Fast]
            .into_iter()
            .find(|profile| profile.as_str() == text)
            .ok_or_else(|| InvalidValue::new("lease.profile", text, "wan, lan or fast"))
    }
}

/// A lease length, and the least time that one call is given (the *floor*). At least three such calls fit into the
/// lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTimes {
    ttl: Ttl,
    floor: Duration,
}

impl LeaseTimes {
    /// Checks that at least three calls fit into a lease.
    ///
    /// # Errors
    /// Names `lease.duration` and shows the arithmetic when it is below `3 × floor`, or not a [`Ttl`].
    pub fn new(duration: Duration, floor: Duration) -> Result<Self, InvalidValue> {
        let least = floor.saturating_mul(3);
        if duration < least {
            let accepted = format!("at least {least:?} (3 × lease.call_deadline_floor of {floor:?})");
            return Err(InvalidValue::new("lease.duration", format!("{duration:?}"), accepted));
        }
        let ttl = Ttl::from_duration(duration)
            .map_err(|_| InvalidValue::new("lease.duration", format!("{duration:?}"), "1ms to 24h"))?;
        Ok(Self { ttl, floor })
    }

    /// A warning to log at start, if fewer than six calls fit into a lease.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let wanted = self.floor.saturating_mul(6);
        let duration = self.ttl.as_duration();
        if duration >= wanted {
            return None;
        }
        Some(format!(
            "lease.duration of {duration:?} is below {wanted:?} (6 × lease.call_deadline_floor of {:?}): \
             few attempts to renew fit into a lease",
            self.floor
        ))
    }

    /// How long a lease lasts.
    #[must_use]
    pub const fn ttl(&self) -> Ttl {
        self.ttl
    }

    /// The least time that one call is given.
    #[must_use]
    pub const fn floor(&self) -> Duration {
        self.floor
    }

    /// How long after a grant the executor renews, at the latest.
    #[must_use]
    pub fn renew_after(&self, allowance: Allowance) -> Duration {
        renewal_wait(allowance.shorten(self.ttl.as_duration()), None)
    }

    /// How long one attempt to renew may take.
    #[must_use]
    pub fn attempt_deadline(&self) -> Duration {
        attempt_deadline(self.ttl, self.floor)
    }
}

impl From<Profile> for LeaseTimes {
    fn from(profile: Profile) -> Self {
        Self::new(profile.duration(), profile.call_deadline_floor()).expect("every profile fits six calls into a lease")
    }
}
