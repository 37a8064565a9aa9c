//! Witnesses: managers that extend short leases while no leader grants.
//!
//! Short leases make a takeover fast, but would stop every executor soon after the leader or the store fails. Witnesses
//! bridge that time. A witness remembers when it last extended each executor's lease, and needs no store.
//!
//! An executor whose lease is still live extends it with the answers of a majority of the witnesses. The leader ends a
//! lease only when a majority has not extended it for the length of a whole lease. Any two majorities share a witness,
//! so the leader never ends a lease that the executor still counts on.
//!
//! This module has the witness and what all three sides share. The executor's side is in [`crate::holder`], and the
//! leader's in [`crate::leader`].

mod memory;
mod message;
mod riding;
mod stored;

pub use memory::{MAX_SYSTEMS, Witness};
pub use message::{ExtensionAnswer, ExtensionRequest, MAX_POLLED, Poll, PollAnswer, Silence};
pub use riding::RidingThrough;
pub use stored::WitnessedLease;

use crate::ids::{Address, InvalidValue};
use crate::time::Ttl;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The longest lease that witnesses extend.
pub const MAX_LEASE: Duration = Duration::from_secs(10 * 60);

/// The addresses of one, three or five managers, sorted. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<Address>", into = "Vec<Address>")]
pub struct List(Arc<[Address]>);

impl List {
    /// The addresses.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.0
    }

    /// How many of them are a majority.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.0.len() / 2 + 1
    }
}

impl TryFrom<Vec<Address>> for List {
    type Error = InvalidValue;

    fn try_from(mut addresses: Vec<Address>) -> Result<Self, InvalidValue> {
        let invalid = |found: String| Err(InvalidValue::new("managers", found, "1, 3 or 5 different addresses"));
        addresses.sort_unstable();
        match addresses.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => invalid(format!("{} twice", pair[0])),
            None if matches!(addresses.len(), 1 | 3 | 5) => Ok(Self(addresses.into())),
            None => invalid(format!("{} addresses", addresses.len())),
        }
    }
}

impl From<List> for Vec<Address> {
    fn from(list: List) -> Self {
        list.0.to_vec()
    }
}

/// Who may extend a lease, and for how long.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Terms {
    /// The witnesses.
    pub managers: List,
    /// The length of a grant, and of an extension.
    pub lease: Ttl,
    /// How long an executor can *ride through*: keep its lease by extensions alone. No extension ends later than this
    /// long after the leader's last grant.
    pub ride_through: Ttl,
}

/// What a grant says about witnesses.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub enum Witnessing {
    /// Nobody may extend this lease.
    #[default]
    Off,
    /// Witnesses may extend it.
    On(Terms),
}
