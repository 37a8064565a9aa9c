//! The reservations that wait for one resource, in order of arrival.

use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// The most reservations that wait for one resource in one process.
pub const MAX_WAITING: usize = 10_000;
/// How many smaller reservations may overtake the first in line.
pub const MAX_OVERTAKES: u8 = 4;

/// Names a waiting reservation of one resource. Later ones have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WaitId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Waiter {
    pub(super) id: WaitId,
    pub(super) amount: u64,
    pub(super) since: Tick,
    pub(super) overtaken: u8,
    /// It has paid its part of the debt in advance.
    pub(super) prepaid: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct Queue {
    waiters: BTreeMap<WaitId, Waiter>,
    by_amount: BTreeSet<(u64, WaitId)>,
    last_id: WaitId,
}

impl Queue {
    pub(super) fn push(&mut self, now: Tick, amount: u64) -> WaitId {
        self.last_id.0 += 1;
        let id = self.last_id;
        self.put(Waiter { id, amount, since: now, overtaken: 0, prepaid: false });
        id
    }

    /// Adds or updates a waiter. Its amount never changes.
    pub(super) fn put(&mut self, waiter: Waiter) {
        self.by_amount.insert((waiter.amount, waiter.id));
        self.waiters.insert(waiter.id, waiter);
    }

    pub(super) fn remove(&mut self, id: WaitId) -> Option<Waiter> {
        let waiter = self.waiters.remove(&id)?;
        self.by_amount.remove(&(waiter.amount, id));
        Some(waiter)
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Waiter> {
        self.waiters.values().copied()
    }

    pub(super) fn first(&self) -> Option<Waiter> {
        self.iter().next()
    }

    /// The waiter with the smallest amount. Of several with that amount, the one that arrived first.
    pub(super) fn smallest(&self) -> Option<Waiter> {
        self.by_amount.first().map(|(_, id)| self.waiters[id])
    }

    pub(super) const fn last_id(&self) -> WaitId {
        self.last_id
    }

    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }
}
