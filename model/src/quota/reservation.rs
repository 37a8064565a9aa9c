//! Reservations of callers that hold no lease: what a gateway asks the leader, and what it is told.

use super::ResourceName;
use crate::ids::InvalidValue;
use serde::{Serialize, Serializer};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The longest time that one request reserves for.
pub const MAX_TTL: Duration = Duration::from_hours(24);
/// The longest time that one request waits at the leader. A caller with more time asks again.
pub const MAX_PATIENCE: Duration = Duration::from_secs(2);

/// The hash of a caller's idempotency key. A resource has at most one reservation for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReservationKey(pub u128);

impl ReservationKey {
    /// Hashes `idempotency_key`.
    #[must_use]
    pub fn of(idempotency_key: &str) -> Self {
        Self(xxhash_rust::xxh3::xxh3_128(idempotency_key.as_bytes()))
    }
}

impl fmt::Display for ReservationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ReservationKey {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        match u128::from_str_radix(text, 16) {
            Ok(key) if text.len() == 32 => Ok(Self(key)),
            Ok(_) | Err(_) => Err(InvalidValue::new("key", text, "32 hexadecimal digits")),
        }
    }
}

/// Names one reservation of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ReservationId {
    /// What it was made under.
    pub key: ReservationKey,
    /// The revision that stored it. It tells apart reservations that were made under one key at different times.
    pub opened: u64,
}

impl fmt::Display for ReservationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}", self.key, self.opened)
    }
}

impl FromStr for ReservationId {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let invalid = || InvalidValue::new("id", text, "the id that the reservation was answered with");
        let (key, opened) = text.split_once('-').ok_or_else(invalid)?;
        let key = key.parse().ok().ok_or_else(invalid)?;
        let opened = u64::from_str_radix(opened, 16).ok().ok_or_else(invalid)?;
        Ok(Self { key, opened })
    }
}

impl Serialize for ReservationId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// What a caller wants to reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct NewReservation {
    /// Makes the request safe to repeat.
    pub key: ReservationKey,
    /// At least 1.
    pub amount: u64,
    /// After this time the reservation expires: slots become free, and other units count as spent. At most [`MAX_TTL`].
    pub ttl: Duration,
}

/// A request about one reservation. Each can be repeated safely.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReservationRequest {
    /// The resource that the reservation is of.
    pub resource: ResourceName,
    /// What to do.
    pub action: ReservationAction,
}

/// What to do with a reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReservationAction {
    /// Reserves, or waits in line.
    Open {
        /// What is wanted.
        wanted: NewReservation,
        /// For how long earlier requests have waited for it. This keeps its place in line, also at a new leader.
        waited: Duration,
        /// For how long this request may wait. At most [`MAX_PATIENCE`].
        patience: Duration,
    },
    /// Keeps it open for at least this long from now.
    Extend(ReservationId, Duration),
    /// Ends it with this much used. Zero returns everything.
    Close(ReservationId, u64),
}

/// A reservation after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReservationState {
    /// It is held.
    Open {
        /// Its id.
        id: ReservationId,
        /// What it holds.
        amount: u64,
        /// The time left.
        ttl: Duration,
    },
    /// Its caller has ended it.
    Closed {
        /// How much was used, according to the first request that closed it.
        used: u64,
    },
    /// It has expired, or is not known.
    Gone,
}
