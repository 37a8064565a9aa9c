//! The operator's say in placement (P9): moves, pins, parking and the pause. All but moves are stored.

use crate::command::Outcome;
use crate::error::Refusal;
use crate::history::{Run, Transfer};
use crate::ids::{ExecutorName, InvalidValue, ShardId};
use crate::records::{Record, RecordKey};
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// The most shards that can be pinned at a time.
pub const MAX_PINS: usize = 1024;
/// The most shards whose parking is stored at a time.
pub const MAX_PARKED: usize = 1024;

/// What an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Steer {
    /// Move a shard once.
    Move(ShardId, ExecutorName),
    /// Keep a shard at a name, for this long or until it is unpinned.
    Pin(ShardId, ExecutorName, Option<Duration>),
    /// End a pin.
    Unpin(ShardId),
    /// Stop balancing.
    Pause,
    /// Balance again.
    Resume,
    /// Take a shard out of service, and give it to nobody.
    Park(ShardId),
    /// Let a parked shard be loaded again.
    Unpark(ShardId),
    /// Grant on this timeline of PostgreSQL, and give up the later ones (W11).
    AcceptTimeline(u32),
}

impl Steer {
    /// The shard that it is about, if any.
    #[must_use]
    pub const fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Move(shard, _)
            | Self::Pin(shard, ..)
            | Self::Unpin(shard)
            | Self::Park(shard)
            | Self::Unpark(shard) => Some(*shard),
            Self::Pause | Self::Resume | Self::AcceptTimeline(_) => None,
        }
    }

    /// One word for the audit line.
    #[must_use]
    pub const fn action(&self) -> &'static str {
        match self {
            Self::Move(..) => "move",
            Self::Pin(..) => "pin",
            Self::Unpin(_) => "unpin",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Park(_) => "park",
            Self::Unpark(_) => "unpark",
            Self::AcceptTimeline(_) => "accept-timeline",
        }
    }
}

impl fmt::Display for Steer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Move(shard, to) => write!(f, "shard {shard} is sent to {to}"),
            Self::Pin(shard, to, None) => write!(f, "shard {shard} is pinned to {to}"),
            Self::Pin(shard, to, Some(span)) => {
                write!(f, "shard {shard} is pinned to {to} for {}", crate::report::span(crate::leader::millis(*span)))
            }
            Self::Unpin(shard) => write!(f, "shard {shard} is unpinned"),
            Self::Pause => f.write_str("balancing is paused"),
            Self::Resume => f.write_str("balancing is resumed"),
            Self::Park(shard) => write!(f, "shard {shard} is parked"),
            Self::Unpark(shard) => write!(f, "shard {shard} is unparked"),
            Self::AcceptTimeline(number) => write!(f, "timeline {number} is accepted"),
        }
    }
}

/// A [`Steer`] as it is written.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Request {
    /// What.
    pub steer: Steer,
    /// Who asks, with the reason given.
    pub by: Option<String>,
    /// Unix milliseconds.
    pub at_ms: i64,
}

/// A shard that belongs at a name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub to: ExecutorName,
    /// Unix milliseconds.
    pub until_ms: Option<i64>,
    pub by: Option<String>,
}

impl Record for Pin {
    type Key = ShardId;
    const TABLE: &'static str = "pins";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

/// A shard that nobody may load.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Parked {
    pub by: Option<String>,
}

impl Record for Parked {
    type Key = ShardId;
    const TABLE: &'static str = "parked";
    /// An older manager keeps the record and assigns the shard. To lock it out would let one shard forbid a rollback.
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

impl RecordKey for ShardId {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }
}

/// Present while balancing is paused.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pause {
    pub by: Option<String>,
}

impl Record for Pause {
    type Key = ();
    const TABLE: &'static str = "pauses";
    const EXCLUDES_OLDER_MANAGERS: bool = false;
}

/// The key of a table with one record.
impl RecordKey for () {
    fn to_text(&self) -> String {
        "cluster".to_owned()
    }

    fn from_text(_: &str) -> Option<Self> {
        Some(())
    }
}

impl ClusterState {
    /// The shards that nobody may load.
    #[must_use]
    pub fn parked(&self) -> BTreeSet<ShardId> {
        self.records.parked.iter().map(|(shard, _)| *shard).collect()
    }

    pub(crate) fn pause(&self) -> Option<&Pause> {
        self.records.pauses.get(&())
    }

    /// The pin of `shard`, unless it has expired at `now_ms`.
    pub(crate) fn pin(&self, shard: ShardId, now_ms: i64) -> Option<&Pin> {
        self.records.pins.get(&shard).filter(|pin| pin.until_ms.is_none_or(|until| now_ms < until))
    }

    /// The pins that have not expired at `now_ms`, ascending by shard.
    pub(crate) fn pins(&self, now_ms: i64) -> impl Iterator<Item = (ShardId, &Pin)> {
        self.records.pins.iter().filter_map(move |(shard, _)| Some((*shard, self.pin(*shard, now_ms)?)))
    }

    /// Changes the pins, the parked shards or the pause. A move is only checked, and an era has a command of its own.
    pub(crate) fn steer(&mut self, Request { steer, by, at_ms }: &Request) -> Result<Outcome, Refusal> {
        let invalid = |field, value: String, accepted: String| {
            Err(Refusal::InvalidField(InvalidValue::new(field, value, accepted)))
        };
        if let Some(shard) = steer.shard() {
            self.shard_count.shard(shard.0).map_err(Refusal::InvalidField)?;
        }
        if let Steer::Move(_, to) | Steer::Pin(_, to, _) = steer
            && self.named(to).is_none()
        {
            return invalid("to", to.to_string(), "a registered executor; see `shard-manager executors`".to_owned());
        }
        let changed = match steer {
            Steer::Move(shard, _) if self.records.parked.contains_key(shard) => {
                return invalid("shard", shard.to_string(), "a shard that is not parked; unpark it first".to_owned());
            }
            Steer::Move(shard, to) => match self.pin(*shard, *at_ms).filter(|pin| pin.to != *to) {
                Some(pin) => {
                    let accepted = format!("a shard without a pin; this one is pinned to {}: unpin it first", pin.to);
                    return invalid("shard", shard.to_string(), accepted);
                }
                None => true,
            },
            Steer::Pin(shard, to, span) => {
                if self.pins(*at_ms).filter(|(other, _)| other != shard).count() >= MAX_PINS {
                    return invalid("shard", shard.to_string(), format!("at most {MAX_PINS} pins; unpin one first"));
                }
                self.drop_expired_pins(*at_ms);
                let until_ms = span.map(|span| at_ms.saturating_add_unsigned(crate::leader::millis(span)));
                self.records.pins.insert(*shard, Pin { to: to.clone(), until_ms, by: by.clone() })
            }
            Steer::Park(shard) if self.records.parked.contains_key(shard) => false,
            Steer::Park(shard) if self.records.parked.len() >= MAX_PARKED => {
                return invalid(
                    "shard",
                    shard.to_string(),
                    format!("at most {MAX_PARKED} parked shards; unpark one first"),
                );
            }
            Steer::Park(shard) => self.records.parked.insert(*shard, Parked { by: by.clone() }),
            Steer::Unpark(shard) => self.records.parked.remove(shard).is_some(),
            Steer::Unpin(shard) => self.records.pins.remove(shard).is_some(),
            Steer::Pause => self.pause().is_none() && self.records.pauses.insert((), Pause { by: by.clone() }),
            Steer::Resume => self.records.pauses.remove(&()).is_some(),
            Steer::AcceptTimeline(_) => true,
        };
        Ok(if changed { Outcome::Changed } else { Outcome::Unchanged })
    }

    fn drop_expired_pins(&mut self, now_ms: i64) {
        for (shard, _) in self.records.pins.clone().iter() {
            if self.pin(*shard, now_ms).is_none() {
                self.records.pins.remove(shard);
            }
        }
    }
}

impl Request {
    /// Its line in the history: a transfer of no shard.
    pub(crate) fn remark(&self, state: &ClusterState) -> Transfer {
        let run = |shard: ShardId| Some(Run(shard.0, shard.0, state.shard(shard)?.epoch.get()));
        let shards = Vec::from_iter(self.steer.shard().and_then(run));
        Transfer { shards, cause: self.steer.to_string(), asked_by: self.by.clone(), ..Transfer::default() }
    }
}
