//! What executors and leaders ask a witness.
//!
//! A witness knows an executor by the hash of its lease key. So only the executor can ask for an extension, and only a
//! manager can have it refused.

use crate::ids::{Address, LeaseKeyHash, ShardId};
use crate::message::LeaseKey;
use crate::time::Ttl;
use crate::timeline::Timeline;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The most executors in one poll.
pub const MAX_POLLED: usize = 32_768;

/// `ExtendLease`: an executor asks one witness.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ExtensionRequest {
    /// The witness, as the grant names it.
    pub witness: Address,
    /// The executor's secret.
    pub lease_key: LeaseKey,
    /// The length of an extension. For `status` only.
    pub lease: Ttl,
    /// How much longer the executor can ride through. For `status` only.
    pub ride_through_left: Duration,
    /// The timeline of the executor's last grant. The witness remembers it.
    pub timeline: Option<Timeline>,
    /// The shards that it serves. `None` from an older executor. For `status` only.
    pub serving: Option<Vec<ShardId>>,
}

/// A witness's answer to an executor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ExtensionAnswer {
    /// Whether the answer counts towards a majority.
    pub extended: bool,
    /// Whether the witness knows of a leader, so that a renewal is worth trying.
    pub has_leader: bool,
}

/// `PollWitness`: the leader asks one witness about executors that have not renewed.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Poll {
    /// The witness, as grants name it.
    pub witness: Address,
    /// The executors that the leader asks about.
    pub executors: Vec<LeaseKeyHash>,
    /// The executors whose leases the witness must not extend.
    pub refuse: Vec<LeaseKeyHash>,
    /// How long the witness must refuse them.
    pub refuse_for: Ttl,
    /// The leader's timeline, which the witness remembers. A witness that knows a later one refuses nobody for this
    /// leader.
    pub timeline: Option<Timeline>,
    /// After a failover: the executors in the store. The witness is to refuse all others, unless they have a grant on
    /// `timeline`.
    pub known: Option<Arc<BTreeSet<LeaseKeyHash>>>,
}

impl Poll {
    /// A poll that asks about nobody and changes nothing.
    #[must_use]
    pub const fn empty(witness: Address, refuse_for: Ttl) -> Self {
        Self { witness, executors: Vec::new(), refuse: Vec::new(), refuse_for, timeline: None, known: None }
    }
}

/// A witness's answer to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PollAnswer {
    /// One for each of [`Poll::executors`].
    pub silences: Vec<Silence>,
    /// Whether the witness is a standby that sees the election.
    pub is_standby: bool,
    /// The latest timeline that it has noted of each system.
    pub timelines: Vec<Timeline>,
    /// How far back its memory reaches. `None` from an older witness, which notes no timeline.
    pub remembers_for: Option<Duration>,
    /// With [`Poll::known`]: how long it has certainly extended no other executor. `None` from an older witness.
    pub silence_towards_unknown: Option<Duration>,
}

/// How long a witness has certainly not extended an executor's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Silence {
    /// On the witness's clock.
    pub span: Duration,
    /// Whether an extension came before it. Otherwise the witness remembers nothing earlier.
    pub after_extension: bool,
}
