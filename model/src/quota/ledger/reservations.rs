//! The stored reservations of callers, and the only ways to change them.
//!
//! A caller reserves over HTTP and has no lease. So each of its reservations has a row of its own, and a ttl.

use super::{Ledger, Resource};
use crate::ids::Revision;
use crate::leader::millis;
use crate::quota::{Kind, NewReservation, ReservationId, ReservationKey, ResourceName, sum};
use crate::records::{DamagedRecord, Record, RecordChanges, RecordKey, Table};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A store of release 0.1.7 or earlier has this record while any reservation is open. It is no resource, although its key
/// looks like one. It is deleted with the last open reservation.
const GUARD_KEY: &str = "quota/open.reservations.need.manager.0.1.1";

/// A reservation's row. It outlives the reservation for a while, so that a repeated request gets the same answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(in crate::quota) struct Reservation {
    /// The revision that stored it.
    pub opened: u64,
    pub amount: u64,
    /// The longest ttl that was granted. A new leader waits for the whole of it again.
    pub ttl_ms: u64,
    /// The resource's period when it was opened. It counts against that period only.
    pub period: u64,
    pub end: Option<End>,
}

/// How a reservation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::quota) enum End {
    Closed { used: u64 },
    Expired,
}

impl Reservation {
    pub const fn ttl(&self) -> Duration {
        Duration::from_millis(self.ttl_ms)
    }
}

impl RecordKey for ReservationKey {
    fn to_text(&self) -> String {
        self.to_string()
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Record for Reservation {
    type Key = (ResourceName, ReservationKey);
    const TABLE: &'static str = "reservation";
    const EXCLUDES_OLDER_MANAGERS: bool = true;
}

/// A change of one resource's reservations. One that does not fit the state changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ReservationCommand {
    /// Opens each of these whose key is new, as far as the limit allows.
    Open(Vec<NewReservation>),
    /// Stores a longer ttl.
    Extend(ReservationId, Duration),
    /// Ends one with this much used.
    Close(ReservationId, u64),
    /// Ends these as used in full.
    Expire(Vec<ReservationKey>),
    /// Deletes the rows of these, which have ended.
    Forget(Vec<ReservationKey>),
}

/// The open reservations of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Totals {
    count: u64,
    /// The sum of those that were opened in the present period.
    amount: u64,
}

/// All rows, with totals that are computed and never stored.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(in crate::quota) struct Reservations {
    pub rows: Table<Reservation>,
    /// Only resources that have open reservations.
    open: BTreeMap<ResourceName, Totals>,
}

impl Reservations {
    /// Call this before the resources are loaded, because it takes the record [`GUARD_KEY`] out of `stored`.
    pub(super) fn load(stored: &mut BTreeMap<String, String>) -> Result<Self, DamagedRecord> {
        stored.remove(GUARD_KEY);
        Ok(Self { rows: Table::load(stored)?, open: BTreeMap::new() })
    }

    /// Computes the totals of rows that were just loaded.
    pub(super) fn count(&mut self, resources: &Table<Resource>) -> Result<(), DamagedRecord> {
        for (key, row) in self.rows.iter().filter(|(_, row)| row.end.is_none()) {
            let undefined = || DamagedRecord::at::<Reservation>(key, "its resource is not defined");
            let counts = resources.get(&key.0).ok_or_else(undefined)?.period == row.period;
            let totals = self.open.entry(key.0.clone()).or_default();
            totals.count += 1;
            totals.amount = sum([totals.amount, if counts { row.amount } else { 0 }]);
        }
        Ok(())
    }

    pub(super) fn add_changes(&self, before: &Self, changes: &mut RecordChanges) {
        changes.add(&before.rows, &self.rows);
        if !before.open.is_empty() && self.open.is_empty() {
            changes.delete.push(GUARD_KEY.to_owned());
        }
    }

    pub fn get(&self, name: &ResourceName, key: ReservationKey) -> Option<&Reservation> {
        self.rows.get(&(name.clone(), key))
    }

    /// The rows of one resource.
    pub fn of<'a>(&'a self, name: &'a ResourceName) -> impl Iterator<Item = (ReservationKey, &'a Reservation)> {
        let rows = self.rows.iter_from(&(name.clone(), ReservationKey(0)));
        rows.take_while(move |((of, _), _)| of == name).map(|((_, key), row)| (*key, row))
    }

    /// What the open ones take of the limit.
    pub fn amount(&self, name: &ResourceName) -> u64 {
        self.open.get(name).map_or(0, |totals| totals.amount)
    }

    pub fn begin_period(&mut self, name: &ResourceName) {
        if let Some(totals) = self.open.get_mut(name) {
            totals.amount = 0;
        }
    }
}

impl Ledger {
    /// Applies `command` in the write of revision `next`.
    pub(in crate::quota) fn change_reservations(
        &mut self,
        name: &ResourceName,
        command: &ReservationCommand,
        next: Revision,
    ) {
        let has = |id: &ReservationId| self.reservations.get(name, id.key).is_some_and(|row| row.opened == id.opened);
        match command {
            ReservationCommand::Open(wanted) => self.open_reservations(name, wanted, next),
            ReservationCommand::Extend(id, ttl) if has(id) => {
                if let Some(row) = self.open_row(name, id.key) {
                    row.ttl_ms = row.ttl_ms.max(millis(*ttl));
                }
            }
            ReservationCommand::Close(id, used) if has(id) => {
                self.end_reservation(name, id.key, End::Closed { used: *used });
            }
            ReservationCommand::Extend(..) | ReservationCommand::Close(..) => {}
            ReservationCommand::Expire(keys) => {
                for key in keys {
                    self.end_reservation(name, *key, End::Expired);
                }
            }
            ReservationCommand::Forget(keys) => {
                for key in keys {
                    if self.reservations.get(name, *key).is_some_and(|row| row.end.is_some()) {
                        self.reservations.rows.remove(&(name.clone(), *key));
                    }
                }
            }
        }
    }

    fn open_row(&mut self, name: &ResourceName, key: ReservationKey) -> Option<&mut Reservation> {
        self.reservations.rows.get_mut(&(name.clone(), key)).filter(|row| row.end.is_none())
    }

    fn open_reservations(&mut self, name: &ResourceName, wanted: &[NewReservation], next: Revision) {
        let Some(resource) = self.resource(name).filter(|row| !row.removed) else { return };
        let mut free = match resource.definition.limit.kind() {
            // The leader has taken the tokens from its bucket.
            Kind::Rate => u64::MAX,
            Kind::Concurrency | Kind::Capacity => resource.free(self.out(name)),
        };

        let period = resource.period;
        for &NewReservation { key, amount, ttl } in wanted {
            if amount > free || self.reservations.get(name, key).is_some() {
                continue;
            }
            free -= amount;

            let row = Reservation { opened: next.0, amount, ttl_ms: millis(ttl), period, end: None };
            self.reservations.rows.insert((name.clone(), key), row);
            let totals = self.reservations.open.entry(name.clone()).or_default();
            totals.count += 1;
            totals.amount = sum([totals.amount, amount]);
        }
    }

    /// Ends a reservation, unless it has ended already. Use above the reserved amount is spent too, even if the
    /// reservation belongs to an earlier period.
    fn end_reservation(&mut self, name: &ResourceName, key: ReservationKey, end: End) {
        let Some(row) = self.open_row(name, key) else { return };
        row.end = Some(end);
        let Reservation { amount, period, .. } = *row;

        let resource = self.resources.get_mut(name).expect("an open reservation has a resource");
        let counted = if period == resource.period { amount } else { 0 };
        if resource.definition.limit.kind() == Kind::Capacity {
            let used = if let End::Closed { used } = end { used } else { amount };
            resource.spent = sum([resource.spent, used.saturating_sub(amount - counted)]);
        }

        let totals = self.reservations.open.get_mut(name).expect("an open reservation is counted");
        totals.count -= 1;
        totals.amount = totals.amount.saturating_sub(counted);
        if totals.count == 0 {
            self.reservations.open.remove(name);
        }
    }
}
