//! A deadline for each key, indexed both by key and by time, so that finding what is due needs no scan.

use crate::time::Tick;
use std::collections::{BTreeMap, BTreeSet};

/// A deadline for each key. Setting one, removing one and finding the earliest all take logarithmic time.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Deadlines<K> {
    by_key: BTreeMap<K, Tick>,
    by_time: BTreeSet<(Tick, K)>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Deadlines<K> {
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn get(&self, key: &K) -> Option<Tick> {
        self.by_key.get(key).copied()
    }

    pub fn set(&mut self, key: K, at: Tick) {
        self.remove(&key);
        self.by_time.insert((at, key.clone()));
        self.by_key.insert(key, at);
    }

    /// Sets the deadline, unless `key` has a later one.
    pub fn extend(&mut self, key: K, at: Tick) {
        if self.get(&key).is_none_or(|known| known < at) {
            self.set(key, at);
        }
    }

    /// Sets the deadline, unless `key` has an earlier one.
    pub fn hasten(&mut self, key: K, at: Tick) {
        if self.get(&key).is_none_or(|known| known > at) {
            self.set(key, at);
        }
    }

    pub fn remove(&mut self, key: &K) {
        if let Some(at) = self.by_key.remove(key) {
            self.by_time.remove(&(at, key.clone()));
        }
    }

    /// All deadlines with their keys, the earliest first.
    pub fn iter(&self) -> impl Iterator<Item = (Tick, &K)> {
        self.by_time.iter().map(|(at, key)| (*at, key))
    }

    /// The keys whose deadline has passed at `now`.
    pub fn due(&self, now: Tick) -> impl Iterator<Item = &K> {
        self.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| key)
    }

    /// The earliest deadline, or [`Tick::NEVER`] if there is none.
    pub fn earliest(&self) -> Tick {
        self.by_time.first().map_or(Tick::NEVER, |(at, _)| *at)
    }
}
