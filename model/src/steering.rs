//! How an operator overrides placement.
//!
//! A *move* sends a shard to an executor once, and a *pin* keeps it there. A *parked* shard gets no owner. The *pause*
//! stops balancing. Pins, parked shards and the pause are stored as records, so they survive a change of leader. Moves
//! are not.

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
    /// Keep a shard at the executor with this name, for this long or until it is unpinned.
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
    /// Allow leases to be granted on this PostgreSQL timeline, although later timelines were in use. The later
    /// timelines are abandoned.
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

/// A [`Steer`] with who asked for it, and when.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Request {
    /// What is asked for.
    pub steer: Steer,
    /// Who asks, with the reason given.
    pub by: Option<String>,
    /// When it was asked for, in Unix milliseconds.
    pub at_ms: i64,
}

/// Keeps a shard at the executor named `to`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pin {
    pub to: ExecutorName,
    /// When the pin expires, in Unix milliseconds.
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
    /// An older manager ignores the record and assigns the shard. That is accepted, so that a parked shard cannot
    /// prevent a downgrade.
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

    /// Applies a request to the pins, the parked shards or the pause.
    ///
    /// A move is only checked here, since it is not stored. An accepted timeline is stored by
    /// [`Command::SetEra`](crate::command::Command::SetEra).
    pub(crate) fn steer(&mut self, request: &Request) -> Result<Outcome, Refusal> {
        let Request { steer, by, at_ms } = request;
        if let Some(shard) = steer.shard() {
            self.shard_count.shard(shard.0).map_err(Refusal::InvalidField)?;
        }
        if let Steer::Move(_, to) | Steer::Pin(_, to, _) = steer
            && self.named(to).is_none()
        {
            let accepted = "a registered executor; see `shard-manager executors`";
            return Err(Refusal::InvalidField(InvalidValue::new("to", to, accepted)));
        }

        let changed = match steer {
            Steer::Move(shard, to) => {
                self.check_operator_move(*shard, to, *at_ms)?;
                true
            }
            Steer::Pin(shard, to, span) => {
                let until_ms = span.map(|span| at_ms.saturating_add_unsigned(crate::leader::millis(span)));
                self.add_pin(*shard, Pin { to: to.clone(), until_ms, by: by.clone() }, *at_ms)?
            }
            Steer::Park(shard) => self.add_parked(*shard, Parked { by: by.clone() })?,
            Steer::Unpark(shard) => self.records.parked.remove(shard).is_some(),
            Steer::Unpin(shard) => self.records.pins.remove(shard).is_some(),
            Steer::Pause => self.pause().is_none() && self.records.pauses.insert((), Pause { by: by.clone() }),
            Steer::Resume => self.records.pauses.remove(&()).is_some(),
            Steer::AcceptTimeline(_) => true,
        };
        Ok(if changed { Outcome::Changed } else { Outcome::Unchanged })
    }

    /// Refuses to move a shard that is parked, or pinned to another executor.
    fn check_operator_move(&self, shard: ShardId, to: &ExecutorName, now_ms: i64) -> Result<(), Refusal> {
        if self.records.parked.contains_key(&shard) {
            return Err(invalid_shard(shard, "a shard that is not parked; unpark it first"));
        }
        if let Some(pin) = self.pin(shard, now_ms)
            && pin.to != *to
        {
            let accepted = format!("a shard without a pin; this one is pinned to {}: unpin it first", pin.to);
            return Err(invalid_shard(shard, accepted));
        }
        Ok(())
    }

    /// Pins `shard`, and returns whether that changed its record.
    fn add_pin(&mut self, shard: ShardId, pin: Pin, now_ms: i64) -> Result<bool, Refusal> {
        if self.pins(now_ms).filter(|(other, _)| *other != shard).count() >= MAX_PINS {
            return Err(invalid_shard(shard, format!("at most {MAX_PINS} pins; unpin one first")));
        }
        self.drop_expired_pins(now_ms);
        Ok(self.records.pins.insert(shard, pin))
    }

    /// Parks `shard`. Returns `false` if it was parked already.
    fn add_parked(&mut self, shard: ShardId, parked: Parked) -> Result<bool, Refusal> {
        if self.records.parked.contains_key(&shard) {
            return Ok(false);
        }
        if self.records.parked.len() >= MAX_PARKED {
            return Err(invalid_shard(shard, format!("at most {MAX_PARKED} parked shards; unpark one first")));
        }
        Ok(self.records.parked.insert(shard, parked))
    }

    fn drop_expired_pins(&mut self, now_ms: i64) {
        for (shard, _) in self.records.pins.clone().iter() {
            if self.pin(*shard, now_ms).is_none() {
                self.records.pins.remove(shard);
            }
        }
    }
}

fn invalid_shard(shard: ShardId, accepted: impl Into<String>) -> Refusal {
    Refusal::InvalidField(InvalidValue::new("shard", shard, accepted))
}

impl Request {
    /// The entry that records this request in the cluster's history. It is a [`Transfer`] that has neither a former
    /// owner nor a new one.
    pub(crate) fn remark(&self, state: &ClusterState) -> Transfer {
        let run = |shard: ShardId| Some(Run(shard.0, shard.0, state.shard(shard)?.epoch.get()));
        let shards = Vec::from_iter(self.steer.shard().and_then(run));
        Transfer { shards, cause: self.steer.to_string(), asked_by: self.by.clone(), ..Transfer::default() }
    }
}
