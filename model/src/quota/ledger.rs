//! What the store keeps of quotas: the resources, and what executors and callers hold of them.
//!
//! Amounts are kept as totals that only grow, so a report that is repeated or late does no harm. An amount is *out*
//! while it counts against the limit. When an executor vanishes, the capacity that it may have spent is *written off*,
//! and its slots may *linger*: they stay taken for as long as its work may still run.

mod reservations;

pub use reservations::ReservationCommand;
use reservations::Reservations;
pub(super) use reservations::{End, Reservation};

use super::{Catalog, CreditId, Definition, Limit, Options, ResourceName, Share, sum};
use crate::ids::{ExecutorId, ExecutorName, InvalidValue, Revision};
use crate::records::{DamagedRecord, Record, RecordChanges, RecordKey, Table};
use crate::state::ClusterState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A resource's row.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resource {
    /// The definition that counts.
    pub definition: Definition,
    /// The definition that was last applied from a manager's configuration.
    pub configured: Option<Definition>,
    /// Whether an operator has removed the resource. The row stays, so that defining the name again refills nothing.
    pub removed: bool,
    /// Counts the periods of a renewing capacity.
    pub period: u64,
    /// When that period ends, in Unix milliseconds.
    pub period_ends_ms: Option<i64>,
    /// Capacity that callers and former executors are known to have spent.
    pub spent: u64,
    /// Capacity that former executors may have spent.
    pub written_off: u64,
    /// Slots of former executors whose work may still run.
    pub lingering: Vec<Lingering>,
    /// For a rate: the tokens that a new leader's bucket starts with. A leader lowers this number before it hands out
    /// those tokens.
    pub saved_tokens: u64,
    /// What that bucket owes for use above reservations.
    #[serde(default)]
    pub debt: u64,
    /// The latest credits with their amounts, oldest first. A repeated one changes nothing.
    pub credits: Vec<(CreditId, u64)>,
}

/// Slots that stay taken after their executor was removed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lingering {
    /// The revision that removed it.
    pub since: Revision,
    /// The id of the removed executor.
    pub executor: ExecutorId,
    /// Its name.
    pub name: ExecutorName,
    /// The number of slots.
    pub slots: u64,
    /// How long the slots stay taken. A new leader waits for the whole time again, as it does with a lease.
    pub linger_ms: u64,
}

/// The row of one executor's allotment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Holding {
    /// The revision that first stored it.
    pub number: u64,
    /// Total granted.
    pub granted: u64,
    /// Total returned.
    pub returned: u64,
    /// Total spent. It is stored only along with other changes.
    pub spent: u64,
    /// The greatest share of a rate that may be in use.
    pub share: Share,
    /// The longest `linger` under which its slots may have been taken.
    pub linger_ms: u64,
}

impl Holding {
    /// What counts against the limit.
    #[must_use]
    pub const fn out(&self) -> u64 {
        self.granted.saturating_sub(self.returned)
    }

    /// What is idle or in use.
    #[must_use]
    pub const fn unspent(&self) -> u64 {
        self.out().saturating_sub(self.spent)
    }
}

impl Resource {
    /// The slots, capacity or burst; 0 once it is removed.
    #[must_use]
    pub const fn limit(&self) -> u64 {
        if self.removed { 0 } else { self.definition.limit.most_at_once() }
    }

    /// The whole of a rate; nothing once it is removed.
    #[must_use]
    pub fn whole_rate(&self) -> Share {
        match self.definition.limit {
            Limit::Rate { rate, burst } if !self.removed => Share { rate: rate.nanos_per_second(), burst },
            Limit::Rate { .. } | Limit::Concurrency { .. } | Limit::Capacity { .. } => Share::default(),
        }
    }

    /// What former executors and ended reservations still take of the limit.
    #[must_use]
    pub fn closed(&self) -> u64 {
        sum(self.lingering.iter().map(|it| it.slots).chain([self.spent, self.written_off]))
    }
}

/// Arithmetic on shares. It applies to the rate and to the burst separately, because each has its own limit.
impl Share {
    fn each(self, other: Self, op: fn(u64, u64) -> u64) -> Self {
        Self { rate: op(self.rate, other.rate), burst: op(self.burst, other.burst) }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.each(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.each(other, u64::saturating_sub)
    }

    pub(super) fn at_most(self, other: Self) -> Self {
        self.each(other, u64::min)
    }

    pub(super) fn at_least(self, other: Self) -> Self {
        self.each(other, u64::max)
    }
}

impl RecordKey for ResourceName {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Record for Resource {
    type Key = ResourceName;
    const TABLE: &'static str = "quota";
    const EXCLUDES_OLDER_MANAGERS: bool = true;
}

impl Record for Holding {
    type Key = (ResourceName, ExecutorId);
    const TABLE: &'static str = "allotment";
    const EXCLUDES_OLDER_MANAGERS: bool = true;
}

/// All stored rows of quotas.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Ledger {
    pub(super) resources: Table<Resource>,
    pub(super) holdings: Table<Holding>,
    pub(super) reservations: Reservations,
}

impl ClusterState {
    /// The stored quotas.
    #[must_use]
    pub const fn quotas(&self) -> &Ledger {
        &self.records.quotas
    }
}

impl Ledger {
    /// Every resource by name, removed ones included.
    pub fn resources(&self) -> impl Iterator<Item = (&ResourceName, &Resource)> {
        self.resources.iter()
    }

    /// One resource.
    #[must_use]
    pub fn resource(&self, name: &ResourceName) -> Option<&Resource> {
        self.resources.get(name)
    }

    /// What `executor` holds of a resource.
    #[must_use]
    pub fn holding(&self, name: &ResourceName, executor: ExecutorId) -> Option<&Holding> {
        self.holdings.get(&(name.clone(), executor))
    }

    /// What each executor holds of a resource.
    pub fn holdings<'a>(&'a self, name: &'a ResourceName) -> impl Iterator<Item = (ExecutorId, &'a Holding)> {
        let rows = self.holdings.iter_from(&(name.clone(), ExecutorId::from_u128(0)));
        rows.take_while(move |((of, _), _)| of == name).map(|((_, executor), row)| (*executor, row))
    }

    /// The slots or capacity that count against a resource's limit.
    #[must_use]
    pub fn out(&self, name: &ResourceName) -> u64 {
        let allotted = sum(self.holdings(name).map(|(_, row)| row.out()));
        sum([allotted, self.reservations.amount(name), self.resource(name).map_or(0, Resource::closed)])
    }

    /// The sum of the stored shares of a rate.
    #[must_use]
    pub fn shared(&self, name: &ResourceName) -> Share {
        self.holdings(name).fold(Share::default(), |all, (_, row)| all.plus(row.share))
    }

    pub(super) fn catalog(&self) -> Catalog {
        let rows = |removed| self.resources().filter(move |(_, row)| row.removed == removed);
        Catalog {
            resources: rows(false).map(|(name, row)| (name.clone(), row.definition)).collect(),
            removed: rows(true).map(|(name, _)| name.clone()).collect(),
        }
    }

    pub(super) fn unknown(&self, name: &ResourceName) -> InvalidValue {
        let known: Vec<&str> =
            self.resources().filter(|(_, row)| !row.removed).map(|(name, _)| name.as_str()).collect();
        let known = if known.is_empty() { "there is none".to_owned() } else { known.join(", ") };
        InvalidValue::new("resource", name, format!("a defined resource: {known}"))
    }

    pub(crate) fn load(stored: &mut BTreeMap<String, String>, state: &ClusterState) -> Result<Self, DamagedRecord> {
        let reservations = Reservations::load(stored)?;
        let mut ledger = Self { resources: Table::load(stored)?, holdings: Table::load(stored)?, reservations };
        ledger.reservations.count(&ledger.resources)?;

        for (name, row) in ledger.resources() {
            let checked = Options::from(row.definition).definition();
            checked.map_err(|invalid| DamagedRecord::at::<Resource>(name, invalid.to_string()))?;
        }

        for (key, row) in ledger.holdings.iter() {
            let faults = [
                (ledger.resource(&key.0).is_none(), "its resource is not defined"),
                (state.executor(key.1).is_none(), "its executor is not registered"),
                (sum([row.returned, row.spent]) > row.granted, "more is returned and spent than was granted"),
            ];
            if let Some((_, what)) = faults.into_iter().find(|(found, _)| *found) {
                return Err(DamagedRecord::at::<Holding>(key, what));
            }
        }
        Ok(ledger)
    }

    pub(crate) fn add_changes(&self, before: &Self, changes: &mut RecordChanges) {
        changes.add(&before.resources, &self.resources);
        changes.add(&before.holdings, &self.holdings);
        self.reservations.add_changes(&before.reservations, changes);
    }
}
