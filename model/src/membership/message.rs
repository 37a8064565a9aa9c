//! What a gateway and the manager say to each other.

use crate::ids::{Address, ClusterName, ExecutorId, GatewayId, Revision, TunnelNumber};
use std::time::Duration;

/// 32 random bytes: a tunnel secret, a peer credential or a gateway's key. Made and hashed like a lease key.
pub type Secret = crate::message::LeaseKey;

/// SHA-256 of a [`Secret`].
pub type SecretHash = crate::ids::LeaseKeyHash;

/// The most notices in one beat. If a gateway has more notices, it sends another beat at once.
pub const MAX_NOTICES: usize = 1024;

/// `JoinGateway`. A gateway that is a member already gets its present membership.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Join {
    /// The cluster it means to join, if it was configured with one.
    pub cluster: Option<ClusterName>,
    /// This process.
    pub gateway: GatewayId,
    /// Where routers and other gateways dial it.
    pub address: Address,
    /// Authenticates its beats. Only managers see it, so it must differ from the peer credential.
    pub key: Secret,
    /// Hash of the credential that it shows to other gateways.
    pub peer_hash: SecretHash,
}

/// The answer to [`Join`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Joined {
    /// Names this membership: the revision that began it.
    pub membership: Revision,
    /// How often to beat.
    pub heartbeat: Duration,
}

/// Who beats or leaves.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Member {
    /// As in [`Join`].
    pub gateway: GatewayId,
    /// As in [`Joined`].
    pub membership: Revision,
    /// As in [`Join`].
    pub key: Secret,
}

/// An opening ("I hold this tunnel") or a clean-up ("this tunnel has ended").
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Notice<S = Secret> {
    /// Whose tunnel.
    pub executor: ExecutorId,
    /// Which of its tunnels.
    pub number: TunnelNumber,
    /// The secret that the executor presented when it opened the tunnel. Its hash would prove nothing here, because
    /// every gateway knows the hash.
    pub secret: S,
    /// True for a clean-up.
    pub ended: bool,
}

/// `BeatGateway`: renews a membership. It may be sent early, repeated, lost or reordered.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Beat {
    /// Who.
    pub member: Member,
    /// The gateway is stopping and takes no new tunnels. A later beat cannot take that back.
    pub leaving: bool,
    /// The openings and clean-ups that no answer has confirmed yet, at most [`MAX_NOTICES`].
    pub notices: Vec<Notice>,
}

/// The answer to [`Beat`]. It confirms every notice of the beat, except those of the executors in `unknown`. A
/// confirmed notice has been stored, or was already outdated by a newer one.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BeatAnswer {
    /// The executors whose notices were ignored, because there is no record with that secret.
    pub unknown: Vec<ExecutorId>,
    /// Routing tables of this revision or later reflect the notices.
    pub revision: Revision,
    /// How often to beat.
    pub heartbeat: Duration,
}
