//! How version 0.1.0 reserves for callers over HTTP: an executor holds the reservation in its memory.
//!
//! It is used while a gateway or a manager of that version is in the cluster. The gateway sends an invocation of
//! `leasehold.quota/NAME` with a JSON payload. The executor answers it itself: there is no such agent and no oplog.

use crate::{ExecutorId, InvalidValue};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The agent type that stands for reservations. The agent's key is the quota's name.
pub const AGENT_TYPE: &str = "leasehold.quota";

/// Names a reservation and the executor that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservationId {
    /// Who holds it, also after the shard of the quota's name has moved.
    pub executor: ExecutorId,
    /// The hash of the idempotency key.
    pub key: u128,
    /// Tells apart reservations that were made under one key at different times.
    pub serial: u64,
}

impl fmt::Display for ReservationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}", self.executor.0.as_u128(), self.key, self.serial)
    }
}

impl FromStr for ReservationId {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let mut parts = text.splitn(3, '-').map(|part| u128::from_str_radix(part, 16).ok());
        let mut read = || {
            let (executor, key) = (ExecutorId::from_u128(parts.next()??), parts.next()??);
            Some(Self { executor, key, serial: parts.next()??.try_into().ok()? })
        };
        read().ok_or_else(|| InvalidValue::new("id", text, "the id that the reservation was answered with"))
    }
}

/// The payload of the invocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReservationRequest {
    /// Reserves, once for each idempotency key.
    Open {
        /// How much; at least 1.
        amount: u64,
        /// After this time slots are free and the rest counts as spent. At most [`MAX_TTL`](crate::quota::MAX_TTL).
        ttl: Duration,
    },
    /// Ends a reservation. May be repeated.
    Close {
        /// Which.
        id: ReservationId,
        /// How much was used. Zero returns everything.
        used: u64,
    },
}

/// The payload of the answer: the state of the reservation after the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReservationState {
    /// It is held.
    Open {
        /// Its id.
        id: ReservationId,
        /// The time left.
        ttl: Duration,
    },
    /// Its holder has ended it.
    Closed {
        /// What the first report said.
        used: u64,
    },
    /// It expired, was lost with its executor's lease, or is not known.
    Gone,
}
