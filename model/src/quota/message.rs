//! What executors and the leader tell each other about quotas.
//!
//! An executor applies a [`QuotaGrant`] only if it comes from the manager that the executor follows, and has a higher
//! `seq` than all earlier grants from that manager. The executor must apply it before any renewal reports that `seq` as
//! heard. Reports and grants list only the resources that the executor has asked for, so a resource that it does not
//! use costs it nothing.
//!
//! A renewal never waits for a write. If more must be stored or taken back first, the answer is [`Supply::Pending`],
//! and a hint to renew at once follows.

use super::account::QuotaError;
use super::{Definition, ResourceName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// What a renewal or `Deregister` says about quotas. An executor that supports quotas sends one with each, even if
/// empty.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct QuotaReport {
    /// Never falls within one life, and rises whenever `usage` differs. The leader ignores a report below the one it
    /// has.
    pub number: u64,
    /// The [`QuotaGrant::catalog_version`] of the catalog that the executor has; 0 for none.
    pub catalog_version: u64,
    /// Each resource of which it has an allotment, or wants one. In `Deregister`, a missing entry means nothing was
    /// spent.
    pub usage: BTreeMap<ResourceName, Usage>,
}

/// One executor's use of one resource.
///
/// Slots and capacity: the totals belong to the allotment `number`, and `granted - returned - spent - in_use` is idle.
/// Rates: `number`, `granted` and `in_use` are 0, and the totals start at zero whenever another manager is followed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Usage {
    /// The [`Allotment::number`] that was heard last; 0 for none.
    pub number: u64,
    /// The greatest [`Allotment::granted`] that the executor has received. If it has used more than that, the excess is
    /// added.
    pub granted: u64,
    /// The total given back for good. For a rate, it counts the whole tokens that did not fit into the bucket, and in
    /// `Deregister` also those left in it.
    pub returned: u64,
    /// Total spent by reservations that have ended. Rates: total admitted. Slots: 0.
    pub spent: u64,
    /// Held by open reservations now. In `Deregister`, such capacity counts as spent and such slots linger.
    pub in_use: u64,
    /// Rates: total of units refused, or given up on, for lack of tokens.
    pub refused: u64,
    /// Rates: use above reservations that is not paid yet. The leader takes it over when the executor leaves.
    pub debt: u64,
    /// What waits now. In reject mode a reservation waits too, until the leader says [`Supply::Exhausted`].
    pub demand: Demand,
}

/// The reservations that wait at one executor. Their amounts include any payment towards a debt. All 0 when none waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Demand {
    /// Their sum.
    pub total: u64,
    /// The amount of the first in line.
    pub first: u64,
    /// The smallest amount. The leader serves it when a capacity has too little left for `first`.
    pub smallest: u64,
    /// How long the first has waited. From this, the leader can tell that the line does not advance.
    pub waited_ms: u64,
    /// Rates: whole tokens in the executor's bucket. The leader adds only what is missing.
    pub tokens: u64,
}

/// What the answer to a registration or renewal says about quotas. It counts while the lease lasts.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct QuotaGrant {
    /// A hash of the catalog, never 0.
    pub catalog_version: u64,
    /// The catalog, unless the executor has reported this version.
    pub catalog: Option<Arc<Catalog>>,
    /// Each resource that the executor holds or has reported. A missing entry means [`Allotment::default`]: nothing.
    pub allotments: BTreeMap<ResourceName, Allotment>,
}

/// All resources of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Catalog {
    /// Those that can be reserved.
    pub resources: BTreeMap<ResourceName, Definition>,
    /// Those that an operator removed. They refuse reservations. Their totals are still kept and reported, because an
    /// operator may define them again.
    pub removed: BTreeSet<ResourceName>,
}

impl Catalog {
    /// The error for a name that is not defined. It suggests the most similar name that is.
    pub(super) fn unknown(&self, name: &str) -> QuotaError {
        let nearest = self.resources.keys().min_by_key(|known| strsim::osa_distance(known.as_str(), name));
        QuotaError::Unknown { resource: name.to_owned(), nearest: nearest.map(ResourceName::to_string) }
    }
}

/// An executor's part of one resource.
///
/// It is applied in this order: take `granted` or `tokens`; serve waiting reservations with them; then obey `keep`,
/// `return_idle` and the share's burst. So whatever is granted is used at least once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Allotment {
    /// Slots and capacity: the revision that first stored this allotment; 0 while there is none. A new registration and
    /// a new period each get a new number. When the number changes, all totals start again at zero, and reservations
    /// made under the old number no longer count.
    pub number: u64,
    /// Slots and capacity: the total granted. The executor keeps the greater of this and the total that it already has.
    pub granted: u64,
    /// Slots and capacity: hold at most this much, idle or in use. The rest is returned as soon as it is idle, ahead of
    /// waiting reservations. Each return is reported by a renewal at once.
    pub keep: Option<u64>,
    /// Slots and capacity: another executor waits. Until a grant says otherwise, return whatever is or becomes idle and
    /// cannot serve a waiting reservation right then.
    pub return_idle: bool,
    /// Renewing capacity: the time left in the period, counted from before the request was sent. After it nothing is
    /// reserved until a grant brings more time or another number.
    pub period_left: Option<Duration>,
    /// Rates: the executor's own bucket. It starts empty, and raising its burst adds no tokens.
    pub share: Share,
    /// Rates: tokens from the leader's bucket, added once, and only if this grant's lease is still running. Waiting
    /// reservations may use them at once, even above the share's burst or without a share.
    pub tokens: u64,
    /// The leader waits to hear that this was applied: renew again at once.
    pub confirm: bool,
    /// What the reported reservations can expect if they still wait after this.
    pub supply: Supply,
    /// How much of [`Limit::most_at_once`](super::Limit::most_at_once) is used in the cluster, as far as the leader
    /// knows. Only set with [`Supply::Exhausted`].
    pub used: u64,
    /// Capacity: how much of `used` is reserved and not spent, so that it may come back.
    pub returnable: u64,
}

/// A part of a rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Share {
    /// Billionths of a unit per second.
    pub rate: u64,
    /// The most whole tokens that the executor may save up.
    pub burst: u64,
}

/// The leader's answer to a [`Demand`]. Whatever it says, a hint or a regular renewal may bring more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Supply {
    /// Nothing waited, or this grant serves some of it. If a reservation cannot be served, renew early.
    #[default]
    Open,
    /// The leader is storing more, or asking others to return it. Refuse nothing; a hint follows.
    Pending {
        /// Renew after this long if something still waits, in case the hint was lost.
        ask_again: Duration,
    },
    /// Nothing is left. In reject mode, refuse the reported reservations that still wait and are above `available`.
    ///
    /// Rates: do not renew early before `retry_after`. Until then serve from the share, and wait or refuse locally.
    ///
    /// Slots and capacity in wait mode: the executor is in line and will get a hint. Renew early only when `first` or
    /// `smallest` of the demand changes, also to 0. In reject mode each new reservation may ask again.
    Exhausted {
        /// The largest reservation that could be served now. With a capacity, a reservation of up to this size may
        /// overtake larger ones that cannot be served.
        available: u64,
        /// When to ask again: always set for a rate, and the end of the period for a renewing capacity.
        retry_after: Option<Duration>,
    },
}
