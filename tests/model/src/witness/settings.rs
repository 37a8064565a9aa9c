//! What managers are configured with. Lengths are in seconds.

use leasehold_model::witness::Terms;
use leasehold_model::{Address, Ttl, leader};
use std::time::Duration;

/// A lease without witnesses.
pub const PLAIN: u8 = 12;
/// The longest `witness.ride_through` of any [`Config`].
pub const LONGEST_RIDE: u8 = 36;
/// How long a former primary goes on committing.
pub const DEMOTION: u8 = 15;
/// How many witnesses there are. A list names three of them.
pub const WITNESSES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Config {
    Usual,
    Shorter,
    Longer,
    /// It shares one witness with the usual list.
    OtherList,
    Off,
}

impl Config {
    /// `witness.lease` and `witness.ride_through`.
    pub const fn lengths(self) -> Option<(u8, u8)> {
        match self {
            Self::Usual | Self::OtherList => Some((6, 30)),
            Self::Shorter => Some((4, 24)),
            Self::Longer => Some((9, LONGEST_RIDE)),
            Self::Off => None,
        }
    }

    pub fn settings(self) -> leader::Settings {
        let ttl = |length| Ttl::from_duration(seconds(length)).expect("a valid lease");
        let listed = if self == Self::OtherList { 2..5 } else { 0..3 };
        let managers = Vec::from_iter(listed.map(address)).try_into().expect("three witnesses");
        let terms = self.lengths().map(|(lease, ride)| Terms { managers, lease: ttl(lease), ride_through: ttl(ride) });
        leader::Settings {
            witnesses: terms,
            demotion_time: Some(seconds(DEMOTION)),
            ..crate::manager::settings(ttl(PLAIN))
        }
    }
}

pub fn seconds(count: u8) -> Duration {
    Duration::from_secs(count.into())
}

/// The address of the witness with this number.
pub fn address(witness: usize) -> Address {
    Address::new(format!("{witness}.witness:1")).expect("a valid address")
}

/// The number of the witness at this address.
pub fn witness_at(address: &Address) -> usize {
    address.as_str()[..1].parse().expect("only witnesses are listed")
}
