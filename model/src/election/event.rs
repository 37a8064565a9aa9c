//! The inputs and outputs of [`super::Election`].

use crate::ids::Address;
use crate::time::{Tick, Ttl};
use std::fmt;

/// Identifies one candidacy in the store. On etcd it is the id of the lease, and on PostgreSQL it is the first part of
/// the token in the leader's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CandidacyId(pub i64);

impl fmt::Display for CandidacyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

/// The candidacy that is first in the queue, and therefore leads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Leading {
    /// The id of that candidacy.
    pub candidacy: CandidacyId,
    /// On etcd, the revision at which the place was taken. Every write of the leadership is conditional on it. On
    /// PostgreSQL it is always 0, because `candidacy` alone identifies the leadership there.
    pub since: i64,
    /// Where it is reached over gRPC.
    pub address: Address,
}

/// The answer to a call to the store that needs the candidacy's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kept<T> {
    /// The lease is there.
    Held(T),
    /// The lease is gone, and the place in the queue with it.
    Gone,
}

/// An input of the election. `Err` means that a call failed or was not answered, so its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Event {
    /// The timer that `Effect::Arm` has set has fired.
    Timer,
    /// [`Effect::Join`] was answered: the new lease, and the ttl that was granted.
    Joined(Result<(CandidacyId, Ttl), String>),
    /// [`Effect::Enlist`] was answered.
    Enlisted(CandidacyId, Result<Kept<()>, String>),
    /// [`Effect::KeepAlive`] was answered, with the ttl that was granted.
    KeptAlive(CandidacyId, Result<Kept<Ttl>, String>),
    /// [`Effect::Observe`] was answered. The read must be linearizable: it has seen every earlier write.
    Observed(Result<Option<Leading>, String>),
    /// [`Effect::AskLeader`] was answered.
    LeaderAnswered(CandidacyId),
    /// The leadership's actors have ended, so nothing answers, pushes or writes for it any more. The text says why.
    Ended(CandidacyId, String),
    /// The leader asks that a standby take its place.
    Yield(CandidacyId),
    /// Whether this process may be a candidate from now on. If not, it gives up its place or its leadership, and only
    /// observes.
    MayStand(bool),
    /// [`Effect::Leave`] was answered.
    Left(CandidacyId, Result<(), String>),
    /// The process is to end.
    Stop,
}

/// An action that the election asks its caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Open a lease.
    Join(Ttl),
    /// Take a place in the queue under this candidacy's lease, unless the candidacy has a place already.
    Enlist(CandidacyId),
    /// Keep the lease alive, with one call that has a timeout.
    KeepAlive(CandidacyId),
    /// Report who is first in the queue, as soon as that differs from this value.
    Observe(Option<Leading>),
    /// Start to lead, until this instant unless `Extend` moves it. The caller must send exactly one [`Event::Ended`]
    /// when the leadership has ended, no matter how.
    Lead(Leading, Tick),
    /// Check that the leader's actor still responds. Its reply is `Event::LeaderAnswered`.
    AskLeader(CandidacyId),
    /// The leadership lasts until this instant.
    Extend(Tick),
    /// Stop leading. From now on, the leadership's actors must not answer requests or push shard sets.
    TakeDown(End),
    /// End the lease and the place in the queue.
    Leave(CandidacyId),
    /// Send callers to this leader. `None` if no other process is known to lead.
    Follow(Option<Address>),
    /// Send `Event::Timer` at this instant. This replaces any earlier timer.
    Arm(Tick),
    /// Log this.
    Note(Note),
    /// The election has stopped after `Event::Stop`, so the process may exit.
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
    /// End the lease and the place in the queue.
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
