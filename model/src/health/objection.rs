//! Why a host may not take a shard.

use crate::ids::ShardId;
use crate::leader::millis;
use crate::report::span;
use std::fmt;
use std::time::Duration;

/// Why a host may not take a shard. Its text follows the host's name: "orders-1 is draining".
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Objection {
    Unregistered,
    Superseded,
    Draining,
    Stopping,
    Unfit(String),
    /// It has had no tunnel for the reconnect grace.
    Gone,
    Silent,
    Deaf,
    Unreported,
    Lagging,
    NoTunnel,
    NotFound,
    /// No gateway reaches it, but it keeps its shards.
    Unreachable,
    /// No gateway reaches it, and it must give up its shards.
    Emptied,
    Unprobed,
    WasUnreachable,
    Parked,
    Refused(String),
    /// Moves to it are paused for this much longer, because of this failure.
    Paused(Duration, String),
    /// The shards that it has failed fill its window.
    WindowFull,
    Stalled,
    LoadingSuspect(ShardId),
}

/// What an objection rules out, from the mildest level to the strictest. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Bar {
    /// No shard that is being served may move to the host. It gets an unserved shard only as a last resort. It is also
    /// not told that it has *settled*, which would mean that all its shards have arrived.
    Moves,
    /// The host may gain no shard. It keeps what it has, up to its share.
    Gaining,
    /// The host must give up its shards.
    Keeping,
}

impl Objection {
    pub const fn bar(&self) -> Bar {
        match self {
            Self::Unregistered
            | Self::Superseded
            | Self::Draining
            | Self::Stopping
            | Self::Unfit(_)
            | Self::Gone
            | Self::Emptied => Bar::Keeping,
            Self::Silent
            | Self::Deaf
            | Self::Unreported
            | Self::Lagging
            | Self::NoTunnel
            | Self::NotFound
            | Self::Unreachable
            | Self::Parked => Bar::Gaining,
            Self::Refused(_)
            | Self::Paused(..)
            | Self::WindowFull
            | Self::Stalled
            | Self::Unprobed
            | Self::WasUnreachable
            | Self::LoadingSuspect(_) => Bar::Moves,
        }
    }
}

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unregistered => f.write_str("is not registered"),
            Self::Superseded => f.write_str("was superseded by a newer process"),
            Self::Draining => f.write_str("is draining"),
            Self::Stopping => f.write_str("is stopping"),
            Self::Unfit(why) => write!(f, "is unfit: {why}"),
            Self::Gone | Self::NoTunnel => f.write_str("has no tunnel"),
            Self::Silent => f.write_str("is silent"),
            Self::Deaf => f.write_str("does not hear its grants"),
            Self::Unreported => f.write_str("has not reported to this leader yet"),
            Self::Lagging => f.write_str("is lagging"),
            Self::NotFound => f.write_str("does not answer at its address"),
            Self::Unreachable | Self::Emptied => f.write_str("is unreachable from the gateways"),
            Self::Unprobed => f.write_str("has not passed a gateway's probe yet"),
            Self::WasUnreachable => f.write_str("is paused because it was unreachable"),
            Self::Parked => f.write_str("may not load a parked shard"),
            Self::Refused(why) => write!(f, "has refused the shard: {why}"),
            Self::Paused(left, why) => write!(f, "is paused for {} more: {why}", span(millis(*left))),
            Self::WindowFull => f.write_str("has failed to load a shard that nobody serves yet"),
            Self::Stalled => f.write_str("has been loading a shard for too long"),
            Self::LoadingSuspect(shard) => {
                write!(f, "is loading shard {shard}, which is suspected of ending processes")
            }
        }
    }
}
