//! What executors and leaders ask a witness.
//!
//! A witness identifies an executor by the hash of its lease key. Asking for an extension takes the key itself, which
//! only the executor has. Asking a witness to refuse an executor takes the hash, which the managers have.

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
    /// How much longer the executor can keep its lease by extensions alone, without a leader. For `status` only.
    pub ride_through_left: Duration,
    /// The timeline of the executor's last grant. The witness remembers it.
    pub timeline: Option<Timeline>,
    /// The shards that it serves. For `status` only.
    pub serving: Vec<ShardId>,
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
    /// The leader's PostgreSQL timeline, which the witness remembers. If the witness knows a later timeline, it ignores
    /// this leader's requests to refuse executors.
    pub timeline: Option<Timeline>,
    /// Set after a failover of the store, to the executors that the store still has. The witness must refuse every
    /// other executor, unless that executor has a grant on `timeline` or a later one.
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
    /// Whether the witness is a standby manager that can see which manager has won the election.
    pub is_standby: bool,
    /// For each PostgreSQL system, the latest timeline that the witness knows.
    pub timelines: Vec<Timeline>,
    /// How far back its memory reaches.
    pub remembers_for: Duration,
    /// For how long the witness has certainly not extended the lease of any executor outside [`Poll::known`]. `None` if
    /// the poll has no such list.
    pub silence_towards_unknown: Option<Duration>,
}

/// How long a witness has certainly not extended an executor's lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Silence {
    /// The length of the silence, by the witness's clock.
    pub span: Duration,
    /// Whether the silence began with an extension. If not, the witness remembers no extension for this executor, and
    /// `span` is how far back its memory reaches.
    pub after_extension: bool,
}
