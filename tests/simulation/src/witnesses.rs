//! The seeds whose three managers are witnesses, and their settings.

use crate::cluster::{Cluster, MANAGERS};
use crate::net::address;
use crate::world::lock;
use leasehold_model::Ttl;
use leasehold_model::witness::Terms;
use std::time::Duration;

/// Seeds from this one on have witnesses. Extensions would hide faults of plain leases in the others.
pub const FIRST_SEED: u64 = 1_000_000;
/// The usual `witness.lease`.
pub const SHORT_LEASE: Duration = Duration::from_secs(2);
/// The usual `witness.ride_through`, and the longest.
pub const RIDE_THROUGH: Duration = Duration::from_secs(10);
/// `leadership.demotion_time`.
pub const DEMOTION: Duration = Duration::from_secs(4);

/// What the seeds must reach.
pub const REQUIRED: &[&str] = &[
    "log: no leader grants",
    "log: a leader grants again",
    "log: a witness did not extend the lease",
    "log: a witness did not answer",
    "log: this executor reaches the witnesses but not the leader",
    "log: this leader yields to a standby",
    "log: the store is on a later timeline",
    "log: no lease of the earlier timeline is left",
    "log: the new timeline has all commits and all managers, so nothing waits",
    "store: a former primary moved a shard",
    "riding through: in a hand-over",
    "riding through: while lengths or lists change",
    "riding through: a quota is used",
];

pub const fn in_seed(seed: u64) -> bool {
    seed >= FIRST_SEED
}

/// What managers are started with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Config {
    #[default]
    Off,
    /// No witnesses, but a demotion time.
    Plain,
    Usual,
    Shorter,
    Longer,
    /// Only the manager with this number is listed.
    Single(usize),
}

impl Config {
    pub fn demotion_time(self) -> Option<Duration> {
        if self == Self::Off { None } else { Some(DEMOTION) }
    }

    pub fn terms(self) -> Option<Terms> {
        let (listed, lengths) = match self {
            Self::Off | Self::Plain => return None,
            Self::Usual => (&MANAGERS[..], [SHORT_LEASE, RIDE_THROUGH]),
            Self::Shorter => (&MANAGERS[..], [SHORT_LEASE * 3 / 4, RIDE_THROUGH * 3 / 4]),
            Self::Longer => (&MANAGERS[..], [SHORT_LEASE * 3 / 2, RIDE_THROUGH]),
            Self::Single(at) => (&MANAGERS[at..=at], [SHORT_LEASE, RIDE_THROUGH]),
        };
        let managers = Vec::from_iter(listed.iter().map(|host| address(host))).try_into().expect("one or three");
        let [lease, ride_through] = lengths.map(|length| Ttl::from_duration(length).expect("a lease of seconds"));
        Some(Terms { managers, lease, ride_through })
    }

    /// Restarts every manager with these settings.
    pub fn roll_out(self, cluster: &mut Cluster<'_>) {
        cluster.trace.say(&format!("the managers get the witness settings {self:?}"));
        *lock(&cluster.world.witness_config) = self;
        MANAGERS.iter().for_each(|host| cluster.restart(host));
    }
}
