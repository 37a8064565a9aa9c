//! Remembers for each busy pair a number below which it has no message.
//!
//! Removed messages stay in the index while any snapshot is open, such as that of `pg_dump`. A search from the pair's start
//! would pass them all. Only the sender's commits add messages, one after the other, so a floor holds as long as their fence.

use super::template::Binder;
use crate::objects::messages::Pair;
use crate::objects::{Write, Written};
use hashlink::{LinkedHashMap, LruCache};
use leasehold_model::poison::abort_or_recover;
use std::sync::{Mutex, MutexGuard};

const MAX_PAIRS: usize = 16_384;

pub(super) struct Floors(Mutex<Known>);

struct Known {
    /// By namespace and pair.
    floors: LruCache<(String, Pair), i64>,
    /// The answer to a write that began before a clearing must not be remembered.
    clearings: u64,
}

/// The pairs to which one batch sends.
pub(super) struct BatchPairs {
    pairs: LinkedHashMap<Pair, Listed>,
    /// For each send, the number of its pair. A timer has none.
    of_sends: Vec<Option<i32>>,
    clearings: u64,
}

/// Numbers count from 1, as in SQL.
struct Listed {
    number: i32,
    commit: i32,
    floor: i64,
}

impl Default for Floors {
    fn default() -> Self {
        Self(Mutex::new(Known { floors: LruCache::new(MAX_PAIRS), clearings: 0 }))
    }
}

impl Floors {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(abort_or_recover)
    }

    /// A fence was acquired, so somebody else may have written, or the database may have gone back.
    pub fn clear(&self) {
        let mut known = self.known();
        known.floors.clear();
        known.clearings += 1;
    }

    pub fn of(&self, namespace: &str, pair: &Pair) -> i64 {
        self.known().floors.peek(&(namespace.to_owned(), pair.clone())).copied().unwrap_or(0)
    }

    pub fn of_batch(&self, namespace: &str, writes: &[&Write]) -> BatchPairs {
        let mut batch =
            BatchPairs { pairs: LinkedHashMap::new(), of_sends: Vec::new(), clearings: self.known().clearings };
        let mut last = 0;
        for (commit, (fence, sender)) in (1..).zip(writes.iter().copied()) {
            for send in sender.effects.iter().flat_map(|it| &it.sends) {
                let pair = Pair { shard: fence.shard, from: sender.id.clone(), to: send.to.clone() };
                if !send.is_timer && !batch.pairs.contains_key(&pair) {
                    last += 1;
                    batch.pairs.insert(pair.clone(), Listed { number: last, commit, floor: self.of(namespace, &pair) });
                }
                batch.of_sends.push((!send.is_timer).then(|| batch.pairs[&pair].number));
            }
        }
        batch
    }

    /// `oldest` has the lowest number of each pair, as the batch has found or given it.
    pub fn raise(&self, namespace: &str, batch: BatchPairs, oldest: &[i64], answers: &[Written]) {
        let mut known = self.known();
        for ((pair, Listed { commit, .. }), oldest) in batch.pairs.into_iter().zip(oldest) {
            if known.clearings == batch.clearings && answers[commit as usize - 1] == Written::Applied {
                known.floors.insert((namespace.to_owned(), pair), *oldest);
            }
        }
    }
}

impl BatchPairs {
    /// Adds the last parameters of write_effects.sql.
    pub fn bind<'a, T>(&'a self, binder: Binder<'a, T>) -> Binder<'a, T> {
        binder
            .bind(self.of_sends.clone())
            .bind(Vec::from_iter(self.pairs.values().map(|it| it.commit)))
            .bind(Vec::from_iter(self.pairs.keys().map(|it| &*it.to.kind)))
            .bind(Vec::from_iter(self.pairs.keys().map(|it| &*it.to.key)))
            .bind(Vec::from_iter(self.pairs.values().map(|it| it.floor)))
    }
}
