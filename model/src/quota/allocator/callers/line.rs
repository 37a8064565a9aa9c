//! The callers that wait for one resource, in the order in which they began to wait.

use crate::deadlines::Deadlines;
use crate::leader::{RequestId, millis};
use crate::quota::{Demand, MAX_AMOUNT, NewReservation};
use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Waiter {
    pub request: RequestId,
    pub wanted: NewReservation,
    /// When its caller first asked.
    pub since: Tick,
    /// When it must be answered.
    pub until: Tick,
}

#[derive(Debug, Clone, Hash, Default)]
pub(super) struct Line {
    waiters: BTreeMap<RequestId, Waiter>,
    by_arrival: BTreeSet<(Tick, RequestId)>,
    by_amount: BTreeSet<(u64, RequestId)>,
    deadlines: Deadlines<RequestId>,
    total: u128,
}

impl Line {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    pub fn push(&mut self, waiter: Waiter) {
        self.by_arrival.insert((waiter.since, waiter.request));
        self.by_amount.insert((waiter.wanted.amount, waiter.request));
        self.deadlines.set(waiter.request, waiter.until);
        self.total += u128::from(waiter.wanted.amount);
        self.waiters.insert(waiter.request, waiter);
    }

    pub fn remove(&mut self, request: RequestId) -> Option<Waiter> {
        let waiter = self.waiters.remove(&request)?;
        self.by_arrival.remove(&(waiter.since, request));
        self.by_amount.remove(&(waiter.wanted.amount, request));
        self.deadlines.remove(&request);
        self.total -= u128::from(waiter.wanted.amount);
        Some(waiter)
    }

    fn remove_all(&mut self, requests: Vec<RequestId>) -> Vec<Waiter> {
        requests.into_iter().filter_map(|request| self.remove(request)).collect()
    }

    fn smallest(&self) -> u64 {
        self.by_amount.first().map_or(0, |(amount, _)| *amount)
    }

    pub fn demand(&self, now: Tick) -> Demand {
        self.by_arrival.first().map_or_else(Demand::default, |(since, request)| Demand {
            total: u64::try_from(self.total).unwrap_or(MAX_AMOUNT),
            first: self.waiters[request].wanted.amount,
            smallest: self.smallest(),
            waited_ms: millis(now.since(*since)),
            tokens: 0,
        })
    }

    pub fn next_deadline(&self) -> Tick {
        self.deadlines.earliest()
    }

    /// Takes out, in order, up to `most` waiters that fit into `available` together.
    pub fn take_fitting(&mut self, mut available: u64, most: usize) -> Vec<Waiter> {
        let smallest = self.smallest();
        let mut taken = Vec::new();
        for (_, request) in &self.by_arrival {
            if available < smallest || taken.len() >= most {
                break;
            }
            if let Some(rest) = available.checked_sub(self.waiters[request].wanted.amount) {
                available = rest;
                taken.push(*request);
            }
        }
        self.remove_all(taken)
    }

    /// Takes out those that want more than `amount`.
    pub fn take_above(&mut self, amount: u64) -> Vec<Waiter> {
        let above = self.by_amount.iter().rev().take_while(|(wanted, _)| *wanted > amount);
        self.remove_all(above.map(|(_, request)| *request).collect())
    }

    /// Takes out those whose time is over.
    pub fn take_due(&mut self, now: Tick) -> Vec<Waiter> {
        self.remove_all(self.deadlines.due(now).copied().collect())
    }
}
