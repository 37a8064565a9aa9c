//! Speeds up the search for the oldest message of a pair.
//!
//! The messages of a pair have rising numbers. Removed messages stay in the index while any snapshot is open, such as
//! that of `pg_dump`, and a search from the pair's start would step over them all. So the store remembers a *floor* for
//! each busy pair: a number below which the pair has no message.
//!
//! Only the sender's commits add messages, one after the other. So a floor stays valid as long as this process holds
//! the sender's fence. All floors are cleared whenever it acquires a shard.

use super::template::Binder;
use crate::objects::messages::Pair;
use crate::objects::{Write, Written};
use hashlink::{LinkedHashMap, LruCache};
use leasehold_model::poison::abort_or_recover;
use std::sync::{Mutex, MutexGuard};

const MAX_PAIRS: usize = 16_384;

pub(super) struct Floors(Mutex<Known>);

struct Known {
    /// The floors, by namespace and pair.
    floors: LruCache<(String, Pair), i64>,
    /// How often the floors were cleared. A write that began before a clearing must not set a floor after it.
    clearings: u64,
}

/// The pairs to which one batch sends.
pub(super) struct BatchPairs {
    pairs: LinkedHashMap<Pair, Listed>,
    /// For each send of the batch, the position of its pair in `pairs`, from 1. It is `None` for a timer.
    of_sends: Vec<Option<i32>>,
    /// [`Known::clearings`] when the batch began.
    clearings: u64,
}

/// One pair of a batch. Its numbers count from 1, as the arrays of SQL do.
struct Listed {
    /// The pair's position among those of the batch.
    number: i32,
    /// The position in the batch of the commit that sends to the pair.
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

    /// Forgets all floors. Each acquisition calls this, because another owner may have written in the meantime, or the
    /// database may have been restored.
    pub fn clear(&self) {
        let mut known = self.known();
        known.floors.clear();
        known.clearings += 1;
    }

    /// The floor of `pair`, or 0 if none is known.
    pub fn of(&self, namespace: &str, pair: &Pair) -> i64 {
        self.known().floors.peek(&(namespace.to_owned(), pair.clone())).copied().unwrap_or(0)
    }

    /// Lists the pairs to which `writes` send messages, each with its floor.
    pub fn of_batch(&self, namespace: &str, writes: &[&Write]) -> BatchPairs {
        let clearings = self.known().clearings;
        let mut batch = BatchPairs { pairs: LinkedHashMap::new(), of_sends: Vec::new(), clearings };
        let mut last_number = 0;
        for (commit, (fence, sender)) in (1..).zip(writes.iter().copied()) {
            for send in sender.effects.iter().flat_map(|it| &it.sends) {
                if send.is_timer {
                    batch.of_sends.push(None);
                    continue;
                }

                let pair = Pair { shard: fence.shard, from: sender.id.clone(), to: send.to.clone() };
                if !batch.pairs.contains_key(&pair) {
                    last_number += 1;
                    let floor = self.of(namespace, &pair);
                    batch.pairs.insert(pair.clone(), Listed { number: last_number, commit, floor });
                }
                batch.of_sends.push(Some(batch.pairs[&pair].number));
            }
        }
        batch
    }

    /// Raises the floors of the pairs whose commits were applied. `oldest` has the number of each pair's oldest message
    /// after the batch.
    pub fn raise(&self, namespace: &str, batch: BatchPairs, oldest: &[i64], answers: &[Written]) {
        let mut known = self.known();
        if known.clearings != batch.clearings {
            return;
        }

        for ((pair, Listed { commit, .. }), oldest) in batch.pairs.into_iter().zip(oldest) {
            if answers[commit as usize - 1] == Written::Applied {
                known.floors.insert((namespace.to_owned(), pair), *oldest);
            }
        }
    }
}

impl BatchPairs {
    /// Binds the parameters $45 to $49 of a write. write_effects.sql describes them.
    pub fn bind<'a, T>(&'a self, binder: Binder<'a, T>) -> Binder<'a, T> {
        binder
            .bind(self.of_sends.clone())
            .bind(Vec::from_iter(self.pairs.values().map(|it| it.commit)))
            .bind(Vec::from_iter(self.pairs.keys().map(|it| &*it.to.kind)))
            .bind(Vec::from_iter(self.pairs.keys().map(|it| &*it.to.key)))
            .bind(Vec::from_iter(self.pairs.values().map(|it| it.floor)))
    }
}
