//! Whether an executor has a tunnel, and since when it has none.

use super::{Members, Routing, TunnelRecord};
use crate::ids::{Address, ExecutorId, ExecutorName, GatewayId};
use crate::leader::millis;
use crate::report::span;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// What is known of an executor's tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "presence", rename_all = "snake_case")]
pub enum Presence {
    /// A gateway holds its tunnel.
    Present {
        /// Which gateway.
        gateway: GatewayId,
        /// That gateway's address.
        by: Address,
    },
    /// It has had no tunnel for less than the reconnect grace.
    Reconnecting {
        /// Since when, in Unix milliseconds.
        since_ms: i64,
        /// For how long.
        for_ms: u64,
    },
    /// It has had no tunnel for the reconnect grace or longer.
    Gone {
        /// Since when, in Unix milliseconds.
        since_ms: i64,
        /// For how long.
        for_ms: u64,
    },
    /// No tunnel of it is on record. That does not mean that it is gone.
    Unknown,
}

impl fmt::Display for Presence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Present { by, .. } => write!(f, "present at {by}"),
            Self::Reconnecting { for_ms, .. } => write!(f, "reconnecting for {}", span(*for_ms)),
            Self::Gone { for_ms, .. } => write!(f, "gone for {}", span(*for_ms)),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// The presence of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PresenceReport {
    /// The executor's name.
    pub name: ExecutorName,
    /// The life that the answer is about.
    pub executor: Option<ExecutorId>,
    /// The answer.
    #[serde(flatten)]
    pub presence: Presence,
}

impl TunnelRecord {
    /// The presence of this life at `now_ms`.
    #[must_use]
    pub fn presence(&self, now_ms: i64, grace: Duration) -> Presence {
        if let Some((gateway, by)) = self.holder().zip(self.address.clone()) {
            return Presence::Present { gateway, by };
        }
        let Some(since_ms) = self.departed_at_ms() else { return Presence::Unknown };
        // The leader that dated the departure may have had a clock that was ahead.
        let for_ms = u64::try_from(now_ms.saturating_sub(since_ms)).unwrap_or(0);
        if for_ms < millis(grace) {
            Presence::Reconnecting { since_ms, for_ms }
        } else {
            Presence::Gone { since_ms, for_ms }
        }
    }

    /// Ranks the lives of one name. The life with the highest rank determines the name's presence. A life with a tunnel
    /// ranks highest. Otherwise the life whose tunnel departed last does.
    pub(crate) const fn relevance(&self) -> (bool, Option<i64>) {
        (self.holder().is_some(), self.departed_at_ms())
    }
}

impl Members {
    /// The presence of `name` at `now_ms`.
    #[must_use]
    pub fn presence(&self, name: ExecutorName, now_ms: i64, grace: Duration) -> PresenceReport {
        let life = self.tunnels.iter().filter(|(_, it)| it.name == name).max_by_key(|(_, it)| it.relevance());
        let presence = life.map_or(Presence::Unknown, |(_, record)| record.presence(now_ms, grace));
        PresenceReport { name, executor: life.map(|(id, _)| *id), presence }
    }
}

impl Routing {
    /// The presence of `name` according to this table, which was received `age` ago. The reader's wall clock is not
    /// used.
    #[must_use]
    pub fn presence(&self, name: ExecutorName, age: Duration) -> PresenceReport {
        self.members.presence(name, self.sent_at_ms.saturating_add_unsigned(millis(age)), self.reconnect_grace)
    }
}
