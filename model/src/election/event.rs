//! The inputs and outputs of [`super::Election`].

use crate::ids::Address;
use crate::time::{Tick, Ttl};
use std::fmt;

/// Identifies one candidacy in the store. On etcd it is the id of the lease, and on PostgreSQL the start of the row
/// token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CandidacyId(pub i64);

impl fmt::Display for CandidacyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// Who is first in the queue.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Leading {
    /// Whose place it is.
    pub candidacy: CandidacyId,
    /// When the place was taken, by the store's own counter. Every write of the leadership is conditional on it.
    pub since: i64,
    /// Where it is reached over gRPC.
    pub address: Address,
}

/// The answer to a call under a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kept<T> {
    /// The lease is there.
    Held(T),
    /// The lease is gone, and the place in the queue with it.
    Gone,
}

/// What happened. `Err` means that a call failed or was not answered: nothing is known.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Event {
    /// The time that was armed has come.
    Timer,
    /// [`Effect::Join`] was answered: the new lease, and the ttl that was granted.
    Joined(Result<(CandidacyId, Ttl), String>),
    /// [`Effect::Enlist`] was answered.
    Enlisted(CandidacyId, Result<Kept<()>, String>),
    /// [`Effect::KeepAlive`] was answered, with the ttl that was granted.
    KeptAlive(CandidacyId, Result<Kept<Ttl>, String>),
    /// [`Effect::Observe`] was answered by a read that saw every write before it.
    Observed(Result<Option<Leading>, String>),
    /// [`Effect::AskLeader`] was answered.
    LeaderAnswered(CandidacyId),
    /// The leadership's actors have ended, so nothing answers, pushes or writes for it any more. The text says why.
    Ended(CandidacyId, String),
    /// The leader asks that a standby take its place.
    Yield(CandidacyId),
    /// Whether this process may stand from now on. If not, it gives up its place or its leadership, and only observes.
    MayStand(bool),
    /// [`Effect::Leave`] was answered.
    Left(CandidacyId, Result<(), String>),
    /// The process is to end.
    Stop,
}

/// What should happen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Open a lease.
    Join(Ttl),
    /// Take a place in the queue under this lease, unless it has one.
    Enlist(CandidacyId),
    /// Keep the lease alive, with one call that has a timeout.
    KeepAlive(CandidacyId),
    /// Report who is first in the queue, as soon as that differs from this value.
    Observe(Option<Leading>),
    /// Lead, until this instant at the latest. Answered by [`Event::Ended`], once, whatever happens.
    Lead(Leading, Tick),
    /// Ask the leader's actor whether it works.
    AskLeader(CandidacyId),
    /// The leadership lasts until this instant.
    Extend(Tick),
    /// From now on nothing of the leadership may answer or push.
    TakeDown(End),
    /// End the lease and the place in the queue.
    Leave(CandidacyId),
    /// Send callers to this leader. `None` if no other process is known to lead.
    Follow(Option<Address>),
    /// Wake up then. Replaces what was armed before.
    Arm(Tick),
    /// Log this.
    Note(Note),
    /// Everything is given up.
    Exit,
}

/// Why a leadership is taken down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The process is to end, or its leader yields: the write in flight may finish first.
    Asked,
    /// The leadership is lost. The text says how.
    Lost(String),
    /// The leader's actor does not answer, so nobody should wait for it to end. The text says for how long.
    Silent(String),
}

/// A call to the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// Open a lease.
    Join,
    /// Take a place.
    Enlist,
    /// Keep the lease alive.
    KeepAlive,
    /// See who is first.
    Observe,
    /// Give everything up.
    Leave,
}

impl Call {
    /// Every kind of call.
    pub const ALL: [Self; 5] = [Self::Join, Self::Enlist, Self::KeepAlive, Self::Observe, Self::Leave];

    /// As metrics and logs spell it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Enlist => "enlist",
            Self::KeepAlive => "keep_alive",
            Self::Observe => "observe",
            Self::Leave => "leave",
        }
    }
}

/// Something worth a log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Note {
    /// A call failed and will be repeated.
    Failed(Call, String),
    /// A candidacy ended before it led.
    CandidacyLost(String),
    /// A leadership has ended.
    LeadershipEnded(String),
}
