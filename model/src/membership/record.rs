//! The stored rows, and how openings and clean-ups change a tunnel record.

use super::SecretHash;
use crate::ids::{Address, ExecutorId, ExecutorName, GatewayId, Revision, TunnelNumber};
use crate::records::{Record, RecordKey};
use crate::time::Ttl;
use serde::{Deserialize, Serialize};

/// A gateway that is a member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gateway {
    /// Where routers and other gateways dial it.
    pub address: Address,
    /// The revision at which it joined.
    pub membership: Revision,
    /// Hash of the key that it shows to managers. The hash authenticates nothing, so it may be published.
    pub key_hash: SecretHash,
    /// Hash of the credential that it shows to other gateways.
    pub peer_hash: SecretHash,
    /// The longest lease (`membership.liveness`) that it has been given. A new leader waits this long for its first
    /// beat.
    pub liveness: Ttl,
    /// It is stopping and takes no new tunnels.
    pub leaving: bool,
}

/// Where the newest tunnel of one executor life is.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TunnelRecord {
    /// The executor's name.
    pub name: ExecutorName,
    /// Hash of its tunnel secret.
    pub secret_hash: SecretHash,
    /// The highest tunnel number heard of; 0 before the first.
    pub number: TunnelNumber,
    /// What became of that tunnel.
    pub state: TunnelState,
    /// The address of the gateway that reported it last. It is kept after that gateway is removed. The gateway may
    /// still forward calls, so routers keep trying it.
    pub address: Option<Address>,
}

/// What became of an executor's newest tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TunnelState {
    /// The executor is registered, and no tunnel was heard of yet.
    Awaited,
    /// This gateway holds it.
    Held(GatewayId),
    /// No member holds it.
    Departed {
        /// Since when, in Unix milliseconds.
        since_ms: i64,
        /// True if the tunnel has ended for good. False if it departed only because its gateway was removed. That
        /// gateway may join again and report the same tunnel.
        ended: bool,
    },
}

impl RecordKey for GatewayId {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Record for Gateway {
    type Key = GatewayId;
    const TABLE: &'static str = "gateways";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl Record for TunnelRecord {
    type Key = ExecutorId;
    const TABLE: &'static str = "tunnels";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl TunnelRecord {
    /// The gateway that holds the tunnel.
    #[must_use]
    pub const fn holder(&self) -> Option<GatewayId> {
        match self.state {
            TunnelState::Held(gateway) => Some(gateway),
            TunnelState::Awaited | TunnelState::Departed { .. } => None,
        }
    }

    /// Since when no member holds a tunnel, in Unix milliseconds.
    #[must_use]
    pub const fn departed_at_ms(&self) -> Option<i64> {
        match self.state {
            TunnelState::Departed { since_ms, .. } => Some(since_ms),
            TunnelState::Awaited | TunnelState::Held(_) => None,
        }
    }

    /// Whether the opening of tunnel `number` would change this record. A newer tunnel wins. The same tunnel may be
    /// reported again if it departed only because its gateway was removed.
    #[must_use]
    pub fn accepts_opening(&self, number: TunnelNumber) -> bool {
        let orphaned = matches!(self.state, TunnelState::Departed { ended: false, .. });
        number > self.number || (number == self.number && orphaned)
    }

    /// Whether a clean-up of tunnel `number` would change this record. A clean-up may arrive before the tunnel's
    /// opening.
    #[must_use]
    pub fn accepts_clean_up(&self, number: TunnelNumber) -> bool {
        let ended = matches!(self.state, TunnelState::Departed { ended: true, .. });
        number > self.number || (number == self.number && !ended)
    }

    /// This record after tunnel `number` has departed. If that tunnel had departed already, the earlier date stays.
    pub(super) fn cleared(&self, number: TunnelNumber, at_ms: i64, ended: bool) -> Self {
        let dated = if number == self.number { self.departed_at_ms() } else { None };
        let state = TunnelState::Departed { since_ms: dated.unwrap_or(at_ms), ended };
        Self { number: number.max(self.number), state, ..self.clone() }
    }
}
