//! Gateways as members of the cluster, and the tunnels that executors hold to them.
//!
//! An executor without an open port gets its requests through a *tunnel*, a connection that it opens to a gateway.
//! Every router must therefore learn which gateway holds which tunnel.
//!
//! A gateway has a lease from the manager, and no shards. It renews the lease with *beats*, which also report the
//! tunnels that have opened (*openings*) and ended (*clean-ups*). The manager stores one record for each life of a
//! tunnelled executor, and publishes the records with the routing table. A *departure* is the moment from which no
//! gateway holds an executor's tunnel.

mod change;
mod message;
mod presence;
mod record;

pub use crate::ids::{GatewayId, TunnelNumber};
pub(crate) use change::check_key;
pub use change::{Change, MAX_GATEWAYS, MembershipId};
pub use message::{Beat, BeatAnswer, Join, Joined, MAX_NOTICES, Member, Notice, Secret, SecretHash};
pub use presence::{Presence, PresenceReport};
pub use record::{Gateway, TunnelRecord, TunnelState};

use crate::ids::Address;
use crate::ids::ShardId;
use crate::leader::millis;
use crate::message::RoutingTable;
use crate::records::Table;
use crate::time::Tick;
use serde::Serialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The `membership.*` settings of a manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Settings {
    /// How often a gateway beats: 5 s by default.
    pub heartbeat: Duration,
    /// How long a gateway stays a member without a beat: 30 s by default.
    pub liveness: Duration,
    /// How long an executor without a tunnel counts as reconnecting: 60 s by default.
    pub reconnect_grace: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_secs(5),
            liveness: Duration::from_secs(30),
            reconnect_grace: Duration::from_secs(60),
        }
    }
}

impl Settings {
    /// How long the record of a departed tunnel is kept.
    #[must_use]
    pub fn retention(&self) -> Duration {
        self.liveness.saturating_mul(10).max(self.reconnect_grace.saturating_mul(5))
    }
}

/// Converts monotonic instants to Unix time. The wall clock is read once, so setting it changes no departure's age.
#[derive(Debug, Clone, Copy, Default)]
pub struct Calendar {
    /// When the wall clock was read.
    pub origin: Tick,
    /// What it showed, in Unix milliseconds.
    pub origin_ms: i64,
}

impl Calendar {
    /// `at` in Unix milliseconds.
    #[must_use]
    pub fn unix_ms(self, at: Tick) -> i64 {
        self.origin_ms.saturating_add_unsigned(millis(at.since(self.origin)))
    }
}

/// One gateway as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct GatewayStatus {
    /// The process.
    pub id: GatewayId,
    /// Where it is dialled.
    pub address: Address,
    /// The number of executors whose newest tunnel this gateway holds.
    pub tunnels: u32,
    /// Milliseconds until the leader removes it, unless it sends a beat.
    pub lease_remaining_ms: u64,
    /// Whether it is stopping.
    pub leaving: bool,
}

/// All gateways and tunnel records of one committed state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Members {
    /// The gateways that are members.
    pub gateways: Table<Gateway>,
    /// One record per life that registered with a tunnel secret, with or without shards. It outlasts the registration.
    pub tunnels: Table<TunnelRecord>,
}

impl Members {
    /// Whether the cluster uses no tunnels.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.gateways.is_empty() && self.tunnels.is_empty()
    }
}

/// A routing table with the members of the same revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Routing {
    /// The table. A tunnelled executor's address in it is that of the gateway that holds its tunnel, or held it last.
    pub table: Arc<RoutingTable>,
    /// Empty under a manager that knows no tunnels.
    pub members: Arc<Members>,
    /// The shards that nobody may load. Their callers need not wait.
    pub parked: Arc<BTreeSet<ShardId>>,
    /// The manager's `membership.reconnect_grace`.
    pub reconnect_grace: Duration,
    /// The manager's clock when it sent this, in Unix milliseconds. Departures are dated by that clock.
    pub sent_at_ms: i64,
}

/// A table without members.
impl From<Arc<RoutingTable>> for Routing {
    fn from(table: Arc<RoutingTable>) -> Self {
        Self { table, members: Arc::default(), parked: Arc::default(), reconnect_grace: Duration::ZERO, sent_at_ms: 0 }
    }
}
